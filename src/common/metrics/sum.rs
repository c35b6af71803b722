//! A sum of which some parts may be unknown. Operators act on a sum of 0, so a missing part must never pass for 0.

use std::fmt;

/// Collects counts, of which `None` stands for an unknown one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sum {
    Exactly(i64),
    AtLeast(i64),
}

impl Sum {
    pub const UNKNOWN: Sum = Sum::AtLeast(0);

    #[must_use]
    pub fn exact(self) -> Option<i64> {
        if let Sum::Exactly(sum) = self { Some(sum) } else { None }
    }

    #[must_use]
    pub fn lower_bound(self) -> i64 {
        let (Sum::Exactly(sum) | Sum::AtLeast(sum)) = self;
        sum
    }

    /// The sum in words, given the text of a number.
    pub fn text(self, format: impl FnOnce(i64) -> String) -> String {
        match self {
            Sum::Exactly(sum) => format(sum),
            Sum::UNKNOWN => "unknown".to_owned(),
            Sum::AtLeast(sum) => format!("at least {}", format(sum)),
        }
    }
}

impl FromIterator<Option<i64>> for Sum {
    fn from_iter<I: IntoIterator<Item = Option<i64>>>(parts: I) -> Self {
        parts.into_iter().fold(Sum::Exactly(0), |sum, part| match (sum, part) {
            (Sum::Exactly(sum), Some(part)) => Sum::Exactly(sum.saturating_add(part)),
            _ => Sum::AtLeast(sum.lower_bound().saturating_add(part.unwrap_or(0))),
        })
    }
}

impl fmt::Display for Sum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text(|sum| sum.to_string()))
    }
}

#[test]
fn an_unknown_part_makes_a_lower_bound() {
    let sums = [[Some(2), Some(3)], [None, Some(3)], [Some(0), None]].map(Sum::from_iter);
    assert_eq!(sums.map(|sum| sum.to_string()), ["5", "at least 3", "unknown"]);
    assert_eq!(sums.map(Sum::exact), [Some(5), None, None]);
}
