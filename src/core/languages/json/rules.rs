//! Chooses the rule for a pair, and has the rules for plain values.

use super::advice::{CONST_AND_ENUM, KEYWORD, KEYWORD_CHANGED, TYPE, UNTYPED, VALUE};
use super::comparison::{Comparison, Fit, Step};
use super::model::{Criterion, Facet, Node, Schema, Type, Typed};
use ringlog_base::SortedSet;
use std::cmp::Ordering;

impl<'a> Comparison<'a> {
    pub(super) fn apply_rules(&mut self, reader: Schema<'a>, writer: Schema<'a>) {
        use Criterion::{All, Any, One};
        match (reader.node, writer.node) {
            (Node::Anything, _) | (_, Node::Nothing) => {}
            (Node::Combined(criterion @ (Any | One), branches), _) => {
                self.sum(reader, *criterion, branches, writer)
            }
            (Node::Unevaluated(_, rests), _) => self.unevaluated(reader, *rests, writer),
            (Node::Combined(All, _), Node::Combined(Any | One, _)) => {
                _ = self.refuse("COMBINED_TYPE_CHANGED", &TYPE)
            }
            (Node::Combined(All, _), _) | (_, Node::Combined(All, _)) => self.product(reader, writer),
            (_, Node::Unevaluated(..)) => self.descend(Step::Stay, reader, writer.evaluated()),
            (Node::Typed(ours), Node::Typed(theirs)) if ours.of as u8 & theirs.of as u8 != 0 => {
                if self.spend(reader.size() + writer.size()) {
                    self.typed(Sides { reader, ours, writer, theirs });
                }
            }
            (Node::Values { keyword, values, .. }, Node::Values { keyword: written, values: sent, .. }) => {
                if keyword != written {
                    self.refuse("TYPE_CHANGED", &CONST_AND_ENUM);
                } else if self.spend(values.len() + sent.len()) {
                    self.values(values, sent);
                }
            }
            (Node::Not(ours), Node::Not(theirs)) => {
                let fit = self.fit(writer.at(*theirs), reader.at(*ours));
                if fit != Fit::Full {
                    self.report(fit, "NOT_TYPE_EXTENDED", &KEYWORD).about("not");
                }
            }
            (Node::Conditional(ours), Node::Conditional(theirs)) => {
                for (index, keyword) in ["if", "then", "else"].into_iter().enumerate() {
                    let one = reader.at(ours[index]);
                    let other = writer.at(theirs[index]);
                    if keyword != "if" {
                        self.doubt(keyword, one, other);
                    } else if !(self.fits(one, other) && self.fits(other, one)) {
                        self.warn(&KEYWORD_CHANGED).about(keyword);
                    }
                }
            }
            _ => _ = self.refuse("TYPE_CHANGED", &TYPE),
        }
    }

    /// Warns unless the subschemas of a keyword fit, which Confluent's registry doesn't compare.
    pub(super) fn doubt(&mut self, keyword: &'a str, reader: Schema<'a>, writer: Schema<'a>) {
        if !self.fits(reader, writer) {
            self.warn(&KEYWORD).about(keyword).at(Step::Stay, Some(reader), Some(writer));
        }
    }

    fn values(&mut self, ours: &'a SortedSet<String>, theirs: &'a SortedSet<String>) {
        if let Some(lost) = theirs.difference(ours).next() {
            let rule = if ours.is_subset(theirs) { "ENUM_ARRAY_NARROWED" } else { "ENUM_ARRAY_CHANGED" };
            self.refuse(rule, &VALUE).about(lost);
        }
    }

    fn typed(&mut self, sides: Sides<'a>) {
        let Sides { ours, theirs, .. } = sides;
        if ours.of == Type::Integer && theirs.of == Type::Number {
            self.refuse("TYPE_NARROWED", &TYPE);
        } else if ours.is_demanded && !theirs.is_demanded {
            self.warn(&UNTYPED);
        }
        for facet in &ours.facets {
            self.facet(facet, theirs.facet(facet.keyword));
        }
        match ours.of {
            Type::Object => self.objects(sides),
            Type::Array => self.arrays(sides),
            _ => {}
        }
    }

    fn facet(&mut self, ours: &'a Facet, theirs: Option<&'a Facet>) {
        let keyword = ours.keyword;
        let fit = if matches!(keyword, "format" | "minContains" | "maxContains") {
            Fit::Doubtful
        } else {
            Fit::Broken
        };
        let Some(theirs) = theirs else {
            // Without a `contains` of the writer's, the warning is about that keyword.
            if keyword != "minContains" {
                self.report(fit, "{}_ADDED", &KEYWORD).about(keyword);
            }
            return;
        };
        let (fit, rule, advice) = match (&ours.number, &theirs.number) {
            (Some(divisor), Some(step)) if keyword == "multipleOf" => {
                if step.is_multiple_of(divisor) {
                    return;
                }
                (
                    fit,
                    if divisor.is_multiple_of(step) { "{}_EXPANDED" } else { "{}_CHANGED" },
                    &KEYWORD_CHANGED,
                )
            }
            (Some(limit), Some(written)) => {
                let is_upper = keyword.starts_with("max") || keyword == "exclusiveMaximum";
                match limit.compare(written) {
                    Ordering::Less if is_upper => (fit, "{}_DECREASED", &KEYWORD),
                    Ordering::Greater if !is_upper => (fit, "{}_INCREASED", &KEYWORD),
                    Ordering::Equal if ours.is_exclusive && !theirs.is_exclusive => {
                        (Fit::Doubtful, "", &KEYWORD)
                    }
                    _ => return,
                }
            }
            _ if ours.text == theirs.text => return,
            _ => (fit, "{}_CHANGED", &KEYWORD_CHANGED),
        };
        self.report(fit, rule, advice).about(keyword);
    }
}

/// Two schemas of one type. `ours` are the reader's keywords, and `theirs` the writer's.
#[derive(Clone, Copy)]
pub(super) struct Sides<'a> {
    pub(super) reader: Schema<'a>,
    pub(super) ours: &'a Typed,
    pub(super) writer: Schema<'a>,
    pub(super) theirs: &'a Typed,
}
