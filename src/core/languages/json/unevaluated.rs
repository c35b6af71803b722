//! Warns about `unevaluatedProperties` and `unevaluatedItems`, which Confluent's registry ignores.

use super::advice::LEFT_OVER;
use super::comparison::{Comparison, Step};
use super::model::{ANYTHING, Criterion, Id, Node, Schema, Type, UNEVALUATED, address};
use ringlog_base::{Seen, SortedMap};

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Part<'a> {
    Property(&'a str),
    Pattern(&'a str),
    Item(usize),
    Contained,
    Rest,
}

/// The parts of an object or an array that a schema evaluates, each with the branches that do it. A branch counts only for
/// the values that fit it. `None` stands for no branch, so it counts for all.
type Parts<'a> = SortedMap<Part<'a>, Vec<Option<Schema<'a>>>>;

impl<'a> Comparison<'a> {
    /// The keywords are harmless if the writer is as strict about the rest, and the reader evaluates all that the writer does.
    pub(super) fn unevaluated(&mut self, reader: Schema<'a>, rests: [Id; 2], writer: Schema<'a>) {
        self.descend(Step::Stay, reader.evaluated(), writer.evaluated());
        for (index, of) in [Type::Object, Type::Array].into_iter().enumerate() {
            let rest = reader.at(rests[index]);
            if rest.is_anything() {
                continue;
            }
            let ours = self.parts(reader.evaluated(), of);
            let mut theirs = self.parts(writer.evaluated(), of);
            let written = match writer.node {
                Node::Unevaluated(_, rests) => Some(rests[index]),
                Node::Typed(typed) if typed.of == of && theirs.remove(&Part::Rest).is_some() => {
                    Some(typed.rest)
                }
                _ => None,
            };
            if !written.is_some_and(|id| {
                self.fits(rest, writer.at(id)) && self.evaluates_all(&ours, &theirs, writer)
            }) {
                self.warn(&LEFT_OVER).about(UNEVALUATED[index]);
            }
        }
    }

    fn evaluates_all(&mut self, ours: &Parts<'a>, theirs: &Parts<'a>, writer: Schema<'a>) -> bool {
        theirs.iter().all(|(part, written)| {
            let Some(read) = ours.get(part) else { return false };
            written.iter().enumerate().all(|(index, written)| {
                // The branch at the same position is the likeliest.
                let mut branches = read.get(index).into_iter().chain(read);
                branches.any(|read| read.is_none_or(|read| self.fits(read, written.unwrap_or(writer))))
            })
        })
    }

    fn parts(&mut self, schema: Schema<'a>, of: Type) -> Parts<'a> {
        let mut parts = Parts::default();
        let mut seen = Seen::with_capacity(1);
        let mut open = vec![(schema, None)];
        while let Some((schema, branch)) = open.pop() {
            let key = (address(schema.node), branch.map(|it: Schema<'_>| address(it.node)));
            if !self.spend(1 + schema.size()) || !seen.is_first(key) {
                continue;
            }
            let mut add = |part| parts.entry(part).or_default().push(branch);
            let as_branch = |id: &Id| (schema.at(*id), Some(schema.at(*id)));
            match schema.node {
                Node::Typed(typed) if typed.of == of => {
                    typed.properties.keys().for_each(|name| add(Part::Property(name)));
                    typed.patterns.keys().for_each(|pattern| add(Part::Pattern(pattern)));
                    (0..typed.prefix.len()).for_each(|index| add(Part::Item(index)));
                    if typed.contains.is_some() {
                        add(Part::Contained);
                    }
                    if typed.has_rest {
                        add(Part::Rest);
                    }
                    open.extend(typed.dependent_schemas.values().map(as_branch));
                }
                Node::Combined(Criterion::All, ids) => {
                    open.extend(ids.iter().map(|id| (schema.at(*id), branch)))
                }
                Node::Combined(_, ids) => open.extend(ids.iter().map(as_branch)),
                Node::Conditional(ids) => open.extend(ids.iter().map(as_branch)),
                Node::Unevaluated(inner, rests) => {
                    if rests[usize::from(of == Type::Array)] != ANYTHING {
                        add(Part::Rest);
                    }
                    open.push((schema.at(*inner), branch));
                }
                _ => {}
            }
        }
        parts
    }
}
