//! Writes one record.

use super::calls::{Cluster, Problem};
use super::changes::{is_preview, number, report, text};
use super::topic::find;
use bytes::Bytes;
use ringlog_admin::{Place, partitions};
use ringlog_base::{partition_of, plural};
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use serde_json::Value;

/// Reads a field that is a text or null.
fn bytes<'a>(body: &'a Value, field: &str) -> Result<Option<&'a [u8]>, Problem> {
    match &body[field] {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text.as_bytes())),
        _ => Err(Problem::Request(format!("The field {field} must be a text or null."))),
    }
}

/// The partition that Kafka's Java producer would choose for a key. Without a key, any partition with a leader.
fn choose_partition(topic: &MetadataResponseTopic, key: Option<&[u8]>, now_ms: i64) -> i32 {
    if let Some(key) = key {
        return i32::try_from(partition_of(key, topic.partitions.len().max(1))).unwrap_or(0);
    }
    let led: Vec<_> = topic.partitions.iter().filter(|partition| partition.leader_id >= 0).collect();
    led.get(partition_of(&now_ms.to_be_bytes(), led.len().max(1))).map_or(0, |it| it.partition_index)
}

/// Writes `{"topic", "partition", "key", "value", "headers": [{"name", "value"}]}` with `acks=all`. The answer names
/// the partition, so that the real change can use the previewed one.
pub(crate) fn produce(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let (name, key, value) = (text(body, "topic")?, bytes(body, "key")?, bytes(body, "value")?);
    let mut headers = Vec::new();
    for header in body["headers"].as_array().into_iter().flatten() {
        headers.push((text(header, "name")?.as_bytes(), bytes(header, "value")?.unwrap_or_default()));
    }
    let topic = find(cluster, name)?;
    if topic.is_internal {
        return Err(Problem::Request(format!("Only the brokers write to {name}.")));
    }
    let now_ms = crate::wall_ms();
    let index = number(body, "partition")?.unwrap_or_else(|| choose_partition(&topic, key, now_ms));
    let partition = topic.partitions.iter().find(|partition| partition.partition_index == index);
    let partition = partition.ok_or_else(|| Problem::Request(format!("{name} has no partition {index}.")))?;
    if partition.leader_id < 0 {
        return Err(Problem::Unavailable(format!("Partition {index} has no leader.")));
    }
    let size = |what: &str, bytes: Option<&[u8]>| {
        bytes.map_or_else(|| format!("no {what}"), |it| format!("a {what} of {}", plural(it.len(), "byte")))
    };
    let mut steps = vec![
        format!("Write one record to partition {index} of {name}. It can't be taken back."),
        format!(
            "The record has {}, {} and {}.",
            size("key", key),
            size("value", value),
            plural(headers.len(), "header")
        ),
    ];
    if value.is_none() {
        steps.push(
            "A record without a value is a tombstone: in a compacted topic it deletes its key.".to_owned(),
        );
    }
    let mut result = report(is_preview, &steps);
    result["partition"] = index.into();
    if !is_preview {
        let batch = BatchBuilder::new(Codec::None, now_ms).record_with_headers(now_ms, key, value, &headers);
        result["offset"] =
            send(cluster, partition.leader_id, &(name.to_owned(), index), batch.build())?.into();
    }
    Ok(result)
}

/// Returns the record's offset.
pub(crate) fn send(cluster: &Cluster<'_>, leader: i32, place: &Place, batch: Bytes) -> Result<i64, Problem> {
    let written = cluster.run(partitions::write(leader, place, batch).catching()).map_err(|_| {
        Problem::Unavailable(format!(
            "Broker {leader} doesn't answer. It may have written the record all the same."
        ))
    })?;
    Ok(written?)
}
