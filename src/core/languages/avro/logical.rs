//! Logical types, which give a meaning to a primitive or fixed type.

use super::model::{Kind, Type};
use crate::tree::Tree;

impl Type {
    fn property(&self, key: &str) -> Option<&Tree> {
        self.properties.iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// The logical type, and a decimal's scale. Readers ignore one that is unknown or doesn't suit its type.
    pub(super) fn logical(&self) -> Option<(&str, Option<i32>)> {
        let name = self.property("logicalType")?.as_text()?;
        let is_valid = match (name, &self.kind) {
            ("decimal", _) => return Some((name, Some(self.scale()?))),
            ("date" | "time-millis", Kind::Primitive("int"))
            | ("time-micros", Kind::Primitive("long"))
            | ("big-decimal", Kind::Primitive("bytes"))
            | ("uuid", Kind::Primitive("string") | Kind::Fixed(16))
            | ("duration", Kind::Fixed(12)) => true,
            (_, Kind::Primitive("long")) => matches!(
                name.strip_prefix("local-").unwrap_or(name),
                "timestamp-millis" | "timestamp-micros" | "timestamp-nanos"
            ),
            _ => false,
        };
        is_valid.then_some((name, None))
    }

    fn scale(&self) -> Option<i32> {
        let number = |value: &Tree| if let Tree::Number(digits) = value { digits.parse().ok() } else { None };
        let precision: i32 = number(self.property("precision")?)?;
        let scale = self.property("scale").map_or(Some(0), number)?;
        let precision_max = match self.kind {
            Kind::Primitive("bytes") => i32::MAX,
            Kind::Fixed(size) => ((8.0 * f64::from(size) - 1.0) * std::f64::consts::LOG10_2) as i32,
            _ => 0,
        };
        ((1..=precision_max).contains(&precision) && (0..=precision).contains(&scale)).then_some(scale)
    }

    /// The properties that Confluent's normalization puts before the sorted ones.
    pub(super) fn leading_keys(&self) -> &'static [&'static str] {
        match self.logical() {
            None => &[],
            Some((_, None)) => &["logicalType"],
            Some((_, Some(0))) => &["logicalType", "precision"],
            Some(_) => &["logicalType", "precision", "scale"],
        }
    }
}
