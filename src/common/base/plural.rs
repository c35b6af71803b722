//! Formats a number with a singular or plural noun, for human-readable messages.

use std::fmt::Display;

/// `1 partition`, `2 partitions`. The noun must form its plural with "s".
pub fn plural<N: Display + PartialEq + From<u8>>(number: N, noun: &str) -> String {
    let ending = if number == N::from(1) { "" } else { "s" };
    format!("{number} {noun}{ending}")
}

#[test]
fn only_one_is_singular() {
    assert_eq!([0, 1, 2].map(|number| plural(number, "topic")), ["0 topics", "1 topic", "2 topics"]);
}
