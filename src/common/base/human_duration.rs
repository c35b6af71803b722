//! Durations in messages for operators.

use std::fmt;
use std::time::Duration;

/// A duration in at most two units, such as `3 min 20 s`.
pub struct HumanDuration(pub Duration);

impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.as_secs();
        match seconds {
            0 => write!(f, "{} ms", self.0.as_millis()),
            1..60 => write!(f, "{seconds}.{} s", self.0.subsec_millis() / 100),
            60..3600 => write!(f, "{} min {} s", seconds / 60, seconds % 60),
            _ => write!(f, "{} h {} min", seconds / 3600, seconds / 60 % 60),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_short() {
        let text = |ms| HumanDuration(Duration::from_millis(ms)).to_string();
        let expected = ["812 ms", "12.4 s", "3 min 20 s", "2 h 5 min"];
        assert_eq!([812, 12_480, 200_000, 7_500_000].map(text), expected);
    }
}
