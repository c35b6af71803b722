//! Proves that two schemas have no value in common, by their types, their constants or a property that tells them apart.

use super::comparison::Comparison;
use super::model::{Criterion, Node, Schema, Type, Typed};

/// These proofs only spare a warning, so they have steps of their own, and giving up refuses nothing.
const STEPS_MAX: usize = 1_000_000;
const DEPTH_MAX: usize = 10;

/// The types of the values that a schema may allow.
fn types(schema: Schema<'_>) -> u8 {
    match schema.node {
        Node::Nothing => 0,
        Node::Typed(typed) if typed.is_demanded => typed.of as u8,
        Node::Values { types, .. } => *types,
        _ => u8::MAX,
    }
}

/// A schema that the property's value must fit.
fn property<'a>(object: Schema<'a>, typed: &Typed, name: &str) -> Option<Schema<'a>> {
    let declared = typed.properties.get(name).map(|property| property.schema);
    declared.or(typed.patterns.is_empty().then_some(typed.rest)).map(|id| object.at(id))
}

impl<'a> Comparison<'a> {
    /// False also if it can't be told.
    pub(super) fn are_disjoint(&mut self, one: Schema<'a>, other: Schema<'a>, depth: usize) -> bool {
        if depth == DEPTH_MAX || self.overlap_steps > STEPS_MAX {
            return false;
        }
        let one = one.evaluated();
        let other = other.evaluated();
        self.overlap_steps += 1;
        if types(one) & types(other) == 0 {
            return true;
        }
        match (one.node, other.node) {
            (Node::Combined(criterion, parts), _) => {
                self.overlap_steps += parts.len();
                let is_apart = |part: &_| self.are_disjoint(other, one.at(*part), depth + 1);
                if *criterion == Criterion::All {
                    parts.iter().any(is_apart)
                } else {
                    parts.iter().all(is_apart)
                }
            }
            (_, Node::Combined(..)) => self.are_disjoint(other, one, depth),
            (Node::Values { values, .. }, Node::Values { values: others, .. }) => {
                self.overlap_steps += values.len() + others.len();
                values.is_disjoint(others)
            }
            (Node::Typed(ours), Node::Typed(theirs)) if types(one) & types(other) == Type::Object as u8 => {
                let mut required = ours.required.iter().chain(theirs.required.iter());
                required.any(|name| {
                    self.overlap_steps += 1;
                    let both = property(one, ours, name).zip(property(other, theirs, name));
                    both.is_some_and(|(one, other)| self.are_disjoint(one, other, depth + 1))
                })
            }
            _ => false,
        }
    }
}
