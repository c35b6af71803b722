//! The rules for topic names (`docs/internals/kafka-behaviour.md`, row 14).

use ringlog_base::limits::TOPIC_NAME_MAX;

/// Checks a topic name by Kafka's rules.
///
/// # Errors
/// The rule that is violated, with Kafka's message.
pub fn check_topic_name(name: &str) -> Result<(), String> {
    violated_rule(name).map_or(Ok(()), |why| Err(format!("Topic name is invalid: {why}")))
}

fn violated_rule(name: &str) -> Option<String> {
    if name.is_empty() {
        return Some("the empty string is not allowed".to_owned());
    }
    if name == "." || name == ".." {
        return Some(format!("'{name}' is not allowed"));
    }
    if name.len() > TOPIC_NAME_MAX {
        return Some(format!(
            "the length of '{name}' is longer than the max allowed length {TOPIC_NAME_MAX}"
        ));
    }
    if !name.bytes().all(|c| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'_' | b'-')) {
        return Some(format!(
            "'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"
        ));
    }
    None
}

/// The key by which topic names collide. Names that differ only in '.' and '_' would share a metric name, so the later
/// name is rejected. `None` for a name without these characters, which can't collide.
#[must_use]
pub(super) fn collision_key(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}

#[cfg(test)]
mod tests {
    use super::check_topic_name;

    #[test]
    fn topic_names_follow_kafkas_rules() {
        for good in ["a", "a.b", "A_b-9", &"x".repeat(249)] {
            assert_eq!(check_topic_name(good), Ok(()), "{good}");
        }
        for bad in ["", ".", "..", "a/b", "a b", "ä", &"x".repeat(250)] {
            assert!(check_topic_name(bad).is_err(), "{bad}");
        }
    }
}
