//! The order in which the records of several partitions are shown together.

use ringlog_base::{Offset, Order};

/// Where a record is, and its time.
#[derive(Clone, Copy, Debug)]
pub struct RecordPlace {
    pub partition: i32,
    pub offset: Offset,
    pub timestamp: i64,
}

/// Merges the partitions by time, and returns the indexes of the records. Each partition stays in the order of its offsets,
/// whatever timestamps its producers have set, so that one offset for each partition says where to continue.
#[must_use]
pub fn merged_order(records: &[RecordPlace], newest_first: bool) -> Vec<usize> {
    let directed = |number: i64| if newest_first { !number } else { number };
    let mut order = Vec::from_iter((0..records.len()).map(|index| (0, index)));
    order.order_by_key(|(_, index)| (records[*index].partition, directed(records[*index].offset)));
    let mut latest = (-1, 0);
    for (time, index) in &mut order {
        latest = latest.max((records[*index].partition, directed(records[*index].timestamp)));
        *time = latest.1;
    }
    order.order_by_key(|(time, _)| *time);
    order.into_iter().map(|(_, index)| index).collect()
}
