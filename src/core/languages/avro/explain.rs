//! Turns the faults of a comparison into findings that name the field and the remedy.

use super::compare::{Comparison, Fault, Pair};
use super::model::{Id, Schema, Word, clipped};
use crate::{Finding, Severity};

/// Of each severity.
const FINDINGS_MAX: usize = 20;
/// In a field's path, and in a list of symbols.
const NAMES_MAX: usize = 10;

/// A pair of types, with the shortest way to it.
#[derive(Clone, Copy)]
struct Visit {
    pair: usize,
    /// The innermost field: the visit of its record, and its name.
    field: Option<(usize, Word)>,
    /// The pair of that field's whole types.
    whole: usize,
    /// Confluent gives every fault below a reader's union the same rule.
    is_in_union: bool,
}

pub(super) fn explain(reader: &Schema, writer: &Schema, comparison: &Comparison) -> Vec<Finding> {
    let pairs = &comparison.pairs;
    let root = Visit { pair: 0, field: None, whole: 0, is_in_union: false };
    let mut explainer = Explainer { reader, writer, pairs, visits: vec![root] };
    let (mut faults, mut warnings) = (Vec::new(), Vec::new());
    let (mut is_entered, mut at) = (vec![false; pairs.len()], 0);
    while let Some(&visit) = explainer.visits.get(at) {
        let pair = &pairs[visit.pair];
        at += 1;
        // A pair without parts, such as that of `int` and `long`, is reported for each field that has it.
        let has_parts = !pair.parts.is_empty() || !reader.fields(pair.reader).is_empty();
        if has_parts && std::mem::replace(&mut is_entered[visit.pair], true) {
            continue;
        }
        for fault in &pair.faults {
            let findings = if fault.is_warning() { &mut warnings } else { &mut faults };
            if findings.len() < FINDINGS_MAX {
                findings.push(explainer.finding(at - 1, fault));
            }
        }
        let parts = match (pair.is_choice, pair.parts.len()) {
            (true, 1..) if pair.is_broken => &pair.parts[..1],
            (true, tried @ 1..) => &pair.parts[tried - 1..],
            _ => &pair.parts,
        };
        for &(part, name) in parts {
            let (field, whole) = name.map_or((visit.field, visit.whole), |name| (Some((at - 1, name)), part));
            let is_in_union = visit.is_in_union || pair.is_choice;
            explainer.visits.push(Visit { pair: part, field, whole, is_in_union });
        }
    }
    if !comparison.is_complete && !pairs[0].is_broken {
        let remedy = "Give different types different names, also in different namespaces.";
        let cause = "The schemas have too many pairs of types with the same name to compare them all.";
        faults = vec![explainer.worded(0, "TOO_COMPLEX", [cause, remedy, remedy].map(str::to_owned))];
    }
    faults.append(&mut warnings);
    faults
}

struct Explainer<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    pairs: &'a [Pair],
    visits: Vec<Visit>,
}

impl Explainer<'_> {
    fn path(&self, mut at: usize) -> String {
        let (reader, mut names) = (self.reader, Vec::new());
        let mut record = self.pairs[0].reader;
        while let Some((outer, name)) = self.visits[at].field {
            if names.len() == NAMES_MAX {
                names.push("…".to_owned());
                record = reader.root;
                break;
            }
            names.push(clipped(reader.text(name)));
            (at, record) = (outer, self.pairs[self.visits[outer].pair].reader);
        }
        if names.is_empty() {
            record = self.pairs[self.visits[at].pair].reader;
        }
        let outermost = &reader.types[record];
        names.push(clipped(outermost.name.map_or(outermost.kind.keyword(), |it| reader.text(it.short))));
        names.reverse();
        names.join(".")
    }

    fn worded(&self, at: usize, rule: &str, [cause, reader_remedy, writer_remedy]: [String; 3]) -> Finding {
        let whole = &self.pairs[self.visits[at].whole];
        Finding {
            severity: Severity::Incompatible,
            rule: rule.to_owned(),
            field: self.path(at),
            reader_type: Some(self.reader.describe(whole.reader)),
            writer_type: Some(self.writer.describe(whole.writer)),
            cause,
            reader_remedy,
            writer_remedy,
        }
    }

    fn finding(&self, at: usize, fault: &Fault) -> Finding {
        let visit = self.visits[at];
        let pair = &self.pairs[visit.pair];
        let rule = if visit.is_in_union && !fault.is_warning() { rule(&Fault::Branch) } else { rule(fault) };
        let mut finding = self.worded(at, rule, self.sentences(visit, fault));
        if fault.is_warning() {
            finding.severity = Severity::Warning;
        }
        let (place, source) = match *fault {
            Fault::MissingField(place) => (place, None),
            Fault::TwoSources(place, source, _) | Fault::SharedSource(place, source) => (place, Some(source)),
            _ => return finding,
        };
        let field = &self.reader.fields(pair.reader)[place];
        let source = source.and_then(|name| self.writer.field(pair.writer, self.reader.text(name)));
        Finding {
            field: format!("{}.{}", finding.field, clipped(self.reader.text(field.name))),
            reader_type: Some(self.reader.describe(field.of)),
            writer_type: source.map(|it| self.writer.describe(it.of)),
            ..finding
        }
    }

    /// The cause, the reader's remedy and the writer's remedy.
    fn sentences(&self, visit: Visit, fault: &Fault) -> [String; 3] {
        let (pair, whole) = (&self.pairs[visit.pair], &self.pairs[visit.whole]);
        let (read, written) = (self.reader.describe(pair.reader), self.writer.describe(pair.writer));
        let word = |word: &Word| clipped(self.reader.text(*word));
        let field = |place: &usize| word(&self.reader.fields(pair.reader)[*place].name);
        let keep = |old| format!("Keep the type {old}, and add a field with a default for the new type.");
        let changed_type = |cause| {
            [cause, keep(self.writer.describe(whole.writer)), keep(self.reader.describe(whole.reader))]
        };
        match fault {
            Fault::Type => changed_type(format!("A value of the type {written} can't be read as {read}.")),
            Fault::Size => changed_type("A fixed type can't change its size.".into()),
            Fault::Logical => changed_type(format!(
                "Values of the type {written} are read as {read}, which changes their meaning."
            )),
            Fault::Branch => [
                format!("The reader's union has no branch for values of the type {written}."),
                format!("Add the branch {written} to the union."),
                format!("Leave out {written}, and add a field with a default for it."),
            ],
            Fault::Name => {
                let (read, written) =
                    (full_name(self.reader, pair.reader), full_name(self.writer, pair.writer));
                [
                    format!("The type {written} can't be read under the name {read}."),
                    format!("Keep the name {written}, or add it to the aliases of {read}."),
                    format!("Keep the name {read}."),
                ]
            }
            Fault::Symbols(symbols) => {
                let names: Vec<_> =
                    symbols.iter().take(NAMES_MAX).map(|it| clipped(self.writer.text(*it))).collect();
                let names = names.join(", ") + if symbols.len() > NAMES_MAX { ", …" } else { "" };
                [
                    format!("The reader's {read} lacks {names}, and has no default symbol."),
                    format!("Keep {names}, or give the enum itself a \"default\"."),
                    format!("Leave out {names}, until the readers' enum has a \"default\" of its own."),
                ]
            }
            Fault::MissingField(place) => [
                "The written records lack the field, and the reader has no default for it.".into(),
                format!("Give {} a \"default\", or its former name in \"aliases\".", field(place)),
                format!("Keep {}, until the readers' schema has a \"default\" for it.", field(place)),
            ],
            Fault::TwoSources(place, one, other) => [
                format!("The field's name and aliases match both {} and {}.", word(one), word(other)),
                format!("Remove the alias {} from {}.", word(other), field(place)),
                format!("Keep only one of the fields {} and {}.", word(one), word(other)),
            ],
            Fault::SharedSource(place, alias) => [
                format!("Two fields read {}. In Java one of them fails or gets its default.", word(alias)),
                format!("Remove the alias {} from {}, and add a \"default\".", word(alias), field(place)),
                format!("Write each of the reader's fields by its own name, instead of {}.", word(alias)),
            ],
        }
    }
}

fn rule(fault: &Fault) -> &'static str {
    match fault {
        Fault::Type => "TYPE_MISMATCH",
        Fault::Branch => "MISSING_UNION_BRANCH",
        Fault::Name => "NAME_MISMATCH",
        Fault::Size => "FIXED_SIZE_MISMATCH",
        Fault::Symbols(_) => "MISSING_ENUM_SYMBOLS",
        Fault::MissingField(_) => "READER_FIELD_MISSING_DEFAULT_VALUE",
        // Confluent has no names for these.
        Fault::TwoSources(..) | Fault::SharedSource(..) => "AMBIGUOUS_ALIAS",
        Fault::Logical => "LOGICAL_TYPE_CHANGED",
    }
}

fn full_name(schema: &Schema, id: Id) -> String {
    schema.types[id].name.map_or_else(String::new, |name| clipped(&schema.full_name(name)))
}
