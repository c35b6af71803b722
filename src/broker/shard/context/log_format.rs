//! Formats lists of partitions and durations for log lines.

pub use ringlog_base::HumanDuration;
use ringlog_base::PartitionIndex;
use std::fmt;

/// Maximum number of partitions that a log line names.
const NAMES_MAX: usize = 5;

/// The partitions that a log line is about. One event can concern thousands, so the line counts them and names only the
/// first few.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionList {
    count: usize,
    names: Vec<String>,
}

impl PartitionList {
    pub fn add(&mut self, topic: &str, partition: PartitionIndex) {
        self.count += 1;
        if self.names.len() < NAMES_MAX {
            self.names.push(format!("{topic}-{partition}"));
        }
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// Formats the count with its verb: `1 partition has`, `7 partitions have`.
    pub fn have(&self) -> String {
        self.counted("has", "have")
    }

    /// Formats the number of partitions, followed by the singular or plural verb.
    pub fn counted(&self, one: &str, several: &str) -> String {
        if self.count == 1 {
            format!("1 partition {one}")
        } else {
            format!("{} partitions {several}", self.count)
        }
    }
}

impl fmt::Display for PartitionList {
    /// Formats the list as `orders-3, orders-4 and 17 more`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names.join(", "))?;
        match self.count - self.names.len() {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_names_only_some_partitions() {
        let mut list = PartitionList::default();
        list.add("orders", PartitionIndex(3));
        assert_eq!((list.have(), list.to_string()), ("1 partition has".into(), "orders-3".into()));
        (0..10_000).for_each(|index| list.add("t", PartitionIndex(index)));
        assert_eq!(list.have(), "10001 partitions have");
        assert_eq!(list.to_string(), "orders-3, t-0, t-1, t-2, t-3 and 9996 more");
    }
}
