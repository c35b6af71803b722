//! Turns faults into findings.

use super::advice::{Advice, TYPE};
use super::comparison::{Cause, Fault, Fit, Pair, Step};
use super::model::{Criterion, Node, Schema, TYPES, Type, Typed};
use crate::language::{Finding, Severity};
use ringlog_base::Order;
use std::cmp::Reverse;

const FINDINGS_MAX: usize = 50;
const CHARACTERS_MAX: usize = 200;
/// Of values, branches or properties.
const LISTED_MAX: usize = 8;
/// Of the way to a field.
const STEPS_MAX: usize = 30;

pub(super) fn clip(text: &str) -> String {
    match text.char_indices().nth(CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The gravest findings come first. A definition that is used in several fields is reported at the nearest one.
pub(super) fn findings(pairs: &[Pair<'_>], title: &str) -> Vec<Finding> {
    // For each pair that is reached, the pair before it and the step between them.
    let mut ways = vec![None; pairs.len()];
    let mut reached = vec![0];
    let mut faults = Vec::new();
    let mut next = 0;
    while let Some(&index) = reached.get(next) {
        next += 1;
        for fault in &pairs[index].faults {
            match fault.cause {
                Cause::Rule(rule, advice) => faults.push((index, fault, rule, advice)),
                Cause::Pair(inner) if inner != 0 && ways[inner].is_none() => {
                    ways[inner] = Some((index, fault.step));
                    reached.push(inner);
                }
                Cause::Pair(_) => {}
            }
        }
    }
    // The branches of recursive schemas may blame only each other, and the verdict must not get lost over that.
    let verdict = pairs[0].fault(pairs[0].fit, Cause::Pair(0));
    if verdict.fit != Fit::Full && faults.iter().all(|(_, fault, ..)| fault.fit < verdict.fit) {
        faults.push((0, &verdict, "COMBINED_TYPE_SUBSCHEMAS_CHANGED", &TYPE));
    }
    faults.order_by_key(|(_, fault, ..)| Reverse(fault.fit));
    faults.truncate(FINDINGS_MAX);
    let findings = faults.into_iter().map(|(index, fault, rule, advice)| {
        let way = std::iter::successors(Some((index, fault.step)), |(index, _)| ways[*index]);
        finding(fault, rule, advice, field(title, way.map(|(_, step)| step)))
    });
    findings.collect()
}

/// The steps lead from the field back to the root.
fn field<'a>(title: &str, steps: impl Iterator<Item = Step<'a>>) -> String {
    let mut names = steps.filter_map(|step| match step {
        Step::Stay => None,
        Step::Property(name) => Some(format!(".{}", clip(name))),
        Step::Item(index) => Some(format!("[{index}]")),
        Step::Items => Some("[]".to_owned()),
    });
    let path = names.by_ref().take(STEPS_MAX).fold(String::new(), |path, name| name + &path);
    format!("{}{}{path}", clip(title), if names.next().is_some() { "…" } else { "" })
}

fn finding(fault: &Fault<'_>, rule: &str, advice: &Advice, field: String) -> Finding {
    let subject = clip(fault.subject);
    let mut capitals = String::new();
    for letter in subject.chars() {
        capitals.extend(letter.is_ascii_uppercase().then_some('_'));
        capitals.push(letter.to_ascii_uppercase());
    }
    Finding {
        severity: match fault.fit {
            Fit::Broken => Severity::Incompatible,
            Fit::Lenient => Severity::IncompatibleIfStrict,
            Fit::Doubtful | Fit::Full => Severity::Warning,
        },
        rule: rule.replace("{}", &capitals),
        field,
        reader_type: fault.reader.map(|schema| clip(&describe(schema, 2))),
        writer_type: fault.writer.map(|schema| clip(&describe(schema, 2))),
        cause: advice.cause.replace("{}", &subject),
        reader_remedy: advice.reader.replace("{}", &subject),
        writer_remedy: advice.writer.replace("{}", &subject),
    }
}

fn list(mut items: impl Iterator<Item = String>, separator: &str) -> String {
    let mut listed: Vec<_> = items.by_ref().take(LISTED_MAX).collect();
    listed.extend(items.next().map(|_| "…".to_owned()));
    listed.join(separator)
}

fn describe(schema: Schema<'_>, depth: usize) -> String {
    let inner = |id: &_| if depth == 0 { "…".to_owned() } else { describe(schema.at(*id), depth - 1) };
    match schema.node {
        Node::Anything | Node::Alias(_) => "any value".to_owned(),
        Node::Nothing => "no value".to_owned(),
        Node::Typed(typed) if typed.of == Type::Array && typed.prefix.is_empty() => {
            format!("{} of {}", describe_typed(schema, typed), inner(&typed.rest))
        }
        Node::Typed(typed) => describe_typed(schema, typed),
        Node::Values { keyword, values, .. } => {
            format!("{keyword} {}", list(values.iter().map(|it| clip(it)), ", "))
        }
        Node::Not(id) => format!("not {}", inner(id)),
        Node::Conditional(_) => "if/then/else".to_owned(),
        Node::Combined(Criterion::All, parts) => list(parts.iter().map(inner), " and "),
        Node::Combined(Criterion::Any, parts) => list(parts.iter().map(inner), " or "),
        Node::Combined(Criterion::One, parts) => format!("one of {}", list(parts.iter().map(inner), ", ")),
        Node::Unevaluated(id, _) => inner(id),
    }
}

fn describe_typed(schema: Schema<'_>, typed: &Typed) -> String {
    let name = TYPES.iter().find(|(_, of)| *of == typed.of).map_or("", |(name, _)| name);
    let facets = typed.facets.iter().map(|facet| {
        format!(
            "{} {}{}",
            facet.keyword,
            clip(&facet.text),
            if facet.is_exclusive { " exclusive" } else { "" }
        )
    });
    let details = list(facets.chain(typed.properties.keys().map(|name| clip(name))), ", ");
    let is_closed = schema.at(typed.rest).is_nothing();
    let words =
        [if typed.is_demanded { "" } else { "untyped " }, if is_closed { "closed " } else { "" }, name]
            .concat();
    if details.is_empty() { words } else { format!("{words} ({details})") }
}
