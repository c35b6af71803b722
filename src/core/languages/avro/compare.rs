//! Decides whether a reader's schema can read all that a writer's schema allows, by the rules of Java's
//! `SchemaCompatibility`.
//!
//! Each pair of types is examined once, and counts as compatible until a fault breaks it. A broken pair breaks those that
//! need it, except that a reader's union first tries its other branches. So cycles need no care.

use super::model::{Field, Id, Kind, Name, Schema, Word};
use ringlog_base::LookupMap;

pub(super) enum Fault {
    Type,
    Branch,
    Name,
    Size,
    /// The writer's symbols that the reader lacks.
    Symbols(Vec<Word>),
    /// The others name a place among the reader's fields. Their words are the reader's.
    MissingField(usize),
    /// The field's name and aliases match two of the writer's fields.
    TwoSources(usize, Word, Word),
    /// A warning: the field's alias matches a writer's field that another field reads too.
    SharedSource(usize, Word),
    /// A warning: the values are read as another logical type, or with another scale.
    Logical,
}

impl Fault {
    pub(super) fn is_warning(&self) -> bool {
        matches!(self, Fault::SharedSource(..) | Fault::Logical)
    }
}

#[derive(Default)]
pub(super) struct Pair {
    pub(super) reader: Id,
    pub(super) writer: Id,
    /// Only the reader's type is a union. The parts are the branches that were tried, and one of them must hold.
    pub(super) is_choice: bool,
    pub(super) is_broken: bool,
    pub(super) faults: Vec<Fault>,
    /// The pairs that it needs. In a record each has the name of the reader's field.
    pub(super) parts: Vec<(usize, Option<Word>)>,
    users: Vec<usize>,
}

pub(super) struct Comparison {
    /// The first pair has the two roots.
    pub(super) pairs: Vec<Pair>,
    /// False if the budget ran out. Types that share a name can make the number of pairs quadratic.
    pub(super) is_complete: bool,
}

pub(super) fn compare(reader: &Schema, writer: &Schema) -> Comparison {
    let translation = |from: &Schema, to: &Schema| {
        from.words.iter().map(|text| to.known_words.get(text).copied()).collect::<Vec<_>>()
    };
    let mut comparer = Comparer {
        reader,
        writer,
        to_reader: translation(writer, reader),
        to_writer: translation(reader, writer),
        pairs: Vec::new(),
        known_pairs: LookupMap::default(),
        branches: LookupMap::default(),
        is_indexed: vec![false; reader.types.len()],
        jobs: Vec::new(),
        steps: 0,
    };
    comparer.pair(reader.root, writer.root);
    let steps_max = 200_000 + (reader.bytes + writer.bytes) / 4;
    while comparer.steps < steps_max
        && let Some(job) = comparer.jobs.pop()
    {
        match job {
            Job::Examine(at) => comparer.examine(at),
            Job::Break(at) => {
                comparer.pairs[at].is_broken = true;
                std::mem::take(&mut comparer.pairs[at].users)
                    .into_iter()
                    .for_each(|it| comparer.lose_part(it));
            }
        }
    }
    Comparison { is_complete: comparer.jobs.is_empty(), pairs: comparer.pairs }
}

/// The types that can read a type without a name, the closest first.
fn readers_of(keyword: &'static str) -> Vec<&'static str> {
    match keyword {
        "int" => vec!["int", "long", "float", "double"],
        "long" => vec!["long", "float", "double"],
        "float" => vec!["float", "double"],
        "string" => vec!["string", "bytes"],
        "bytes" => vec!["bytes", "string"],
        other => vec![other],
    }
}

enum Job {
    Examine(usize),
    Break(usize),
}

/// What a branch of a reader's union is found by.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Key {
    Keyword(&'static str),
    FullName(Name),
    ShortName(Word),
}

struct Comparer<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    /// For each word of one schema, the same word in the other.
    to_reader: Vec<Option<Word>>,
    to_writer: Vec<Option<Word>>,
    pairs: Vec<Pair>,
    known_pairs: LookupMap<(Id, Id), usize>,
    /// The branches of those unions that are indexed.
    branches: LookupMap<(Id, Key), Vec<Id>>,
    is_indexed: Vec<bool>,
    jobs: Vec<Job>,
    steps: usize,
}

impl Comparer<'_> {
    fn pair(&mut self, reader: Id, writer: Id) -> usize {
        self.steps += 1;
        self.known_pairs.get(&(reader, writer)).copied().unwrap_or_else(|| {
            let is_union = |schema: &Schema, id: Id| matches!(schema.types[id].kind, Kind::Union(_));
            let is_choice = is_union(self.reader, reader) && !is_union(self.writer, writer);
            let at = self.pairs.len();
            self.pairs.push(Pair { reader, writer, is_choice, ..Pair::default() });
            self.known_pairs.insert((reader, writer), at);
            self.jobs.push(Job::Examine(at));
            at
        })
    }

    fn need(&mut self, at: usize, reader: Id, writer: Id, field: Option<Word>) {
        let part = self.pair(reader, writer);
        self.pairs[at].parts.push((part, field));
        if self.pairs[part].is_broken { self.lose_part(at) } else { self.pairs[part].users.push(at) }
    }

    fn lose_part(&mut self, at: usize) {
        self.jobs.push(if self.pairs[at].is_choice { Job::Examine(at) } else { Job::Break(at) });
    }

    fn fault(&mut self, at: usize, fault: Fault) {
        if !fault.is_warning() {
            self.jobs.push(Job::Break(at));
        }
        self.pairs[at].faults.push(fault);
    }

    /// The writer's name in the reader's words: the full name and the short one.
    fn translated(&self, name: Name) -> (Option<Name>, Option<Word>) {
        let short = self.to_reader[name.short.0];
        (self.to_reader[name.space.0].zip(short).map(|(space, short)| Name { space, short }), short)
    }

    fn examine(&mut self, at: usize) {
        let Pair { reader: reader_id, writer: writer_id, .. } = self.pairs[at];
        let (reader, writer) = (&self.reader.types[reader_id], &self.writer.types[writer_id]);
        match (&reader.kind, &writer.kind) {
            (_, Kind::Union(branches)) => {
                return branches.iter().for_each(|branch| self.need(at, reader_id, *branch, None));
            }
            (Kind::Union(branches), _) => return self.try_next_branch(at, branches),
            (Kind::Array(reader), Kind::Array(writer)) | (Kind::Map(reader), Kind::Map(writer)) => {
                return self.need(at, *reader, *writer, None);
            }
            (Kind::Primitive(reader), Kind::Primitive(writer)) if readers_of(writer).contains(reader) => {}
            (Kind::Fixed(reader), Kind::Fixed(writer)) if reader == writer => {}
            (Kind::Fixed(_), Kind::Fixed(_)) => self.fault(at, Fault::Size),
            (Kind::Enum { default: Some(_), .. }, Kind::Enum { .. }) => {}
            (Kind::Enum { .. }, Kind::Enum { symbols, .. }) => {
                self.steps += symbols.len();
                let place = |symbol: Word| self.reader.places.get(&(reader_id, self.to_reader[symbol.0]?));
                let missing: Vec<_> = symbols.iter().copied().filter(|it| place(*it).is_none()).collect();
                if !missing.is_empty() {
                    self.fault(at, Fault::Symbols(missing));
                }
            }
            (Kind::Record { fields, .. }, Kind::Record { .. }) => self.match_fields(at, fields),
            _ => return self.fault(at, Fault::Type),
        }
        self.steps += reader.aliases.len() + reader.properties.len() + writer.properties.len();
        if let Some((name, (full, short))) = reader.name.zip(writer.name.map(|it| self.translated(it)))
            && short != Some(name.short)
            && !full.is_some_and(|it| reader.aliases.contains(&it))
        {
            self.fault(at, Fault::Name);
        }
        if reader.logical().zip(writer.logical()).is_some_and(|(reader, writer)| reader != writer) {
            self.fault(at, Fault::Logical);
        }
    }

    fn match_fields(&mut self, at: usize, fields: &[Field]) {
        let (writer, record) = (self.writer, self.pairs[at].writer);
        // For each of the writer's fields, the first of the reader's that reads it.
        let mut taken = LookupMap::<usize, usize>::default();
        for (place, field) in fields.iter().enumerate() {
            self.steps += 1 + field.aliases.len();
            let source = |name: &Word| Some((*name, *writer.places.get(&(record, self.to_writer[name.0]?))?));
            // Java takes an alias that repeats the field's own name for a second source, although it reads such a field well.
            let aliases = field.aliases.iter().filter(|it| **it != field.name);
            let mut sources = std::iter::once(&field.name).chain(aliases).filter_map(source);
            match (sources.next(), sources.next()) {
                (Some((one, _)), Some((other, _))) => self.fault(at, Fault::TwoSources(place, one, other)),
                (Some((name, source)), None) => {
                    self.need(at, field.of, writer.fields(record)[source].of, Some(field.name));
                    match taken.get(&source) {
                        Some(first) if name == field.name => {
                            self.fault(at, Fault::SharedSource(*first, name))
                        }
                        Some(_) => self.fault(at, Fault::SharedSource(place, name)),
                        None => taken.insert(source, place),
                    }
                }
                (None, _) if field.default.is_none() => self.fault(at, Fault::MissingField(place)),
                (None, _) => {}
            }
        }
    }

    fn try_next_branch(&mut self, at: usize, branches: &[Id]) {
        let Pair { reader: union, writer: writer_id, .. } = self.pairs[at];
        if !std::mem::replace(&mut self.is_indexed[union], true) {
            branches.iter().for_each(|branch| self.index(union, *branch));
        }
        let writer = &self.writer.types[writer_id];
        let keys: Vec<_> = match writer.name.map(|it| self.translated(it)) {
            Some((full, short)) => {
                full.map(Key::FullName).into_iter().chain(short.map(Key::ShortName)).collect()
            }
            None => readers_of(writer.kind.keyword()).into_iter().map(Key::Keyword).collect(),
        };
        let mut tried = self.pairs[at].parts.len();
        for key in keys {
            let candidates = self.branches.get(&(union, key)).map_or(&[][..], Vec::as_slice);
            if let Some(branch) = candidates.get(tried) {
                return self.need(at, *branch, writer_id, None);
            }
            tried -= candidates.len();
        }
        if self.pairs[at].parts.is_empty() {
            self.fault(at, Fault::Branch)
        } else {
            self.jobs.push(Job::Break(at))
        }
    }

    fn index(&mut self, union: Id, id: Id) {
        let branch = &self.reader.types[id];
        self.steps += 1 + branch.aliases.len();
        let own = branch.name.map_or(Key::Keyword(branch.kind.keyword()), |it| Key::ShortName(it.short));
        for key in branch.name.iter().chain(&branch.aliases).copied().map(Key::FullName).chain([own]) {
            match self.branches.get_mut(&(union, key)) {
                Some(ids) => ids.push(id),
                None => self.branches.insert((union, key), vec![id]),
            }
        }
    }
}
