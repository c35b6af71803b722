//! Changes of topics, and of the offsets of groups. Each can be previewed: then the answer lists the same steps, and
//! nothing is changed.

use super::calls::{Cluster, Problem, check, error_name};
use super::groups::{GROUP, ask_until_ready, coordinator};
use super::topic::{
    EARLIEST, LATEST, Offsets, TOPIC_RESOURCE, UNCOMMITTED, find, is_set, known_offsets, offsets, settings,
};
use ringlog_base::plural;
use ringlog_wire::generated::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use ringlog_wire::generated::delete_topics_request::DeleteTopicState;
use ringlog_wire::generated::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ringlog_wire::generated::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ringlog_wire::generated::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use ringlog_wire::generated::{
    CreateTopicsRequest, DeleteTopicsRequest, IncrementalAlterConfigsRequest, OffsetCommitRequest,
    OffsetFetchRequest,
};
use serde_json::{Value, json};

/// How long a broker may take for a change.
pub(crate) const TIMEOUT_MS: i32 = 10_000;

/// Operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;

/// The result of a change, or of its preview.
pub(crate) fn report(is_preview: bool, steps: &[String]) -> Value {
    json!({ "done": !is_preview, "steps": steps })
}

/// Whether the request is only a preview. A value other than `false`, such as the string `"true"`, counts as a preview,
/// so that a malformed flag changes nothing.
pub(crate) fn is_preview(body: &Value) -> Result<bool, Problem> {
    let Some(preview) = body.get("preview") else { return Ok(false) };
    preview.as_bool().ok_or_else(|| Problem::Request("The field preview must be true or false.".to_owned()))
}

pub(crate) fn text<'a>(body: &'a Value, field: &str) -> Result<&'a str, Problem> {
    let text = body[field].as_str().filter(|text| !text.is_empty());
    text.ok_or_else(|| Problem::Request(format!("The field {field} is missing.")))
}

/// Reads an integer field. `None` if the field is missing.
pub(crate) fn number<T: TryFrom<i64>>(body: &Value, field: &str) -> Result<Option<T>, Problem> {
    let value = &body[field];
    if value.is_null() {
        return Ok(None);
    }
    let number = value.as_i64().and_then(|number| T::try_from(number).ok());
    number
        .map(Some)
        .ok_or_else(|| Problem::Request(format!("The field {field} isn't a number in its range.")))
}

/// Reads the setting names and values from a request body. A null value resets a setting to its default.
fn settings_in(body: &Value) -> Result<Vec<(&str, Option<&str>)>, Problem> {
    let parse = |(name, value): (&'_ String, &'_ Value)| match value {
        Value::Null | Value::String(_) => Ok(()),
        _ => Err(Problem::Request(format!("The value of {name} must be a text or null."))),
    };
    let fields = || body["settings"].as_object().into_iter().flatten();
    fields().try_for_each(parse)?;
    Ok(fields().map(|(name, value)| (name.as_str(), value.as_str())).collect())
}

/// Creates a topic from `{"name", "partitions", "replicas", "settings": {NAME: VALUE}}`. Missing numbers take the
/// broker's defaults.
pub(crate) fn create_topic(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let name = text(body, "name")?;
    let configs = settings_in(body)?.into_iter();
    let configs =
        configs.map(|(name, value)| CreatableTopicConfig { name: name.into(), value: value.map(Into::into) });
    let topic = CreatableTopic {
        name: name.into(),
        num_partitions: number(body, "partitions")?.unwrap_or(-1),
        replication_factor: number(body, "replicas")?.unwrap_or(-1),
        assignments: Vec::new(),
        configs: configs.collect(),
    };
    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, validate_only: is_preview };
    let created = cluster.ask(&request)?.topics.pop();
    let created =
        created.ok_or_else(|| Problem::Unavailable("The broker didn't say what it did.".to_owned()))?;
    check(created.error_code, created.error_message.as_deref())?;
    let mut steps = vec![format!(
        "Create the topic {name} with {} and {} of each.",
        plural(created.num_partitions, "partition"),
        plural(created.replication_factor, "replica")
    )];
    let set = settings_in(body)?.into_iter();
    steps.extend(set.filter_map(|(name, value)| Some(format!("Set {name} to {}.", value?))));
    Ok(report(is_preview, &steps))
}

/// Changes a topic's settings. The body is `{"topic", "settings": {NAME: VALUE or null}}`.
pub(crate) fn alter_settings(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let topic = text(body, "topic")?;
    let wanted = settings_in(body)?;
    if wanted.is_empty() {
        return Err(Problem::Request("No setting was changed.".to_owned()));
    }
    let before = settings(cluster, topic)?;
    let step = |(name, value): &(&str, Option<&str>)| {
        let old = before.iter().find(|setting| &*setting.name == *name);
        let old_value = old.and_then(|setting| setting.value.as_deref()).unwrap_or("nothing");
        match value {
            Some(value) => format!("Change {name} of {topic} from {old_value} to {value}."),
            None if old.is_some_and(is_set) => {
                format!("Remove {name} = {old_value} from {topic}: the default applies.")
            }
            None => format!("{name} of {topic} isn't set and stays at its default, {old_value}."),
        }
    };
    let steps: Vec<String> = wanted.iter().map(step).collect();
    change_settings(cluster, (TOPIC_RESOURCE, topic), wanted, is_preview)?;
    Ok(report(is_preview, &steps))
}

/// Sets the settings of a resource, which is a type and a name. A setting without a value returns to its default.
pub(crate) fn change_settings(
    cluster: &Cluster<'_>,
    (resource_type, name): (i8, &str),
    wanted: Vec<(&str, Option<&str>)>,
    is_preview: bool,
) -> Result<(), Problem> {
    let config = |(name, value): (&str, Option<&str>)| AlterableConfig {
        name: name.into(),
        config_operation: if value.is_some() { SET } else { DELETE },
        value: value.map(Into::into),
    };
    let resource = AlterConfigsResource {
        resource_type,
        resource_name: name.into(),
        configs: wanted.into_iter().map(config).collect(),
    };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: is_preview };
    for result in cluster.ask(&request)?.responses {
        check(result.error_code, result.error_message.as_deref())?;
    }
    Ok(())
}

/// Deletes a topic. The body is `{"topic"}`.
pub(crate) fn delete_topic(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let name = text(body, "topic")?;
    let topic = find(cluster, name)?;
    if topic.is_internal {
        return Err(Problem::Request(format!(
            "The cluster keeps its own state in {name}. The console doesn't delete it."
        )));
    }
    // A topic can be deleted while some of its leaders don't answer.
    let ([starts, ends], _) = known_offsets(cluster, &topic, UNCOMMITTED, [EARLIEST, LATEST])?;
    let records: i64 = ends.iter().map(|(partition, end)| end - starts.get(partition).unwrap_or(&0)).sum();
    let partitions = i64::try_from(topic.partitions.len()).unwrap_or(i64::MAX);
    let steps = [
        format!("Delete the topic {name} with {}.", plural(partitions, "partition")),
        // The count is an upper bound, because compaction may have removed records.
        format!("Delete its records on all brokers, {records} at most. They can't be restored."),
    ];
    if !is_preview {
        let state = DeleteTopicState { name: Some(name.into()), ..Default::default() };
        let request =
            DeleteTopicsRequest { topics: vec![state], timeout_ms: TIMEOUT_MS, ..Default::default() };
        for result in cluster.ask(&request)?.responses {
            check(result.error_code, result.error_message.as_deref())?;
        }
    }
    Ok(report(is_preview, &steps))
}

/// Sets a group's offsets. A preview takes `{"group", "topic", "to": "earliest" | "latest" | "time" | "offset", "at"}`
/// and returns each partition's offset. The real change takes `{"group", "topic", "offsets": {PARTITION: OFFSET}}`, so
/// it commits exactly the previewed offsets even if records have arrived meanwhile.
pub(crate) fn set_offsets(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let (group, topic) = (text(body, "group")?, text(body, "topic")?);
    let wanted = if is_preview { new_offsets(cluster, topic, body)? } else { given_offsets(body)? };
    if wanted.is_empty() {
        return Err(Problem::Request("There is no partition whose offset could be set.".to_owned()));
    }
    let before = committed(cluster, group, topic, &wanted)?;
    let step = |(partition, to): (&i32, &i64)| match before.get(partition) {
        Some(from) => format!("{topic}-{partition}: from {from} to {to} ({:+})", to - from),
        None => format!("{topic}-{partition}: from no offset to {to}"),
    };
    let steps: Vec<String> = wanted.iter().map(step).collect();
    if !is_preview {
        commit(cluster, group, topic, &wanted)?;
    }
    let mut result = report(is_preview, &steps);
    result["offsets"] =
        wanted.iter().map(|(partition, offset)| (partition.to_string(), json!(offset))).collect();
    Ok(result)
}

fn new_offsets(cluster: &Cluster<'_>, topic: &str, body: &Value) -> Result<Offsets, Problem> {
    let topic = find(cluster, topic)?;
    let at: Option<i64> = number(body, "at")?;
    let missing = || Problem::Request("The field at is missing.".to_owned());
    let time = if body["to"] == "time" { at.ok_or_else(missing)? } else { LATEST };
    let [starts, ends, at_time] = offsets(cluster, &topic, UNCOMMITTED, [EARLIEST, LATEST, time])?;
    match body["to"].as_str() {
        Some("earliest") => Ok(starts),
        Some("latest") => Ok(ends),
        // If all records are older than the requested time, the group continues at the end of the log.
        Some("time") => Ok(ends
            .into_iter()
            .map(|(partition, end)| (partition, *at_time.get(&partition).unwrap_or(&end)))
            .collect()),
        Some("offset") => {
            let at = at.ok_or_else(missing)?;
            let within = |(partition, end): (i32, i64)| {
                let start = starts.get(&partition).copied().unwrap_or(0);
                (partition, at.clamp(start, end.max(start)))
            };
            Ok(ends.into_iter().map(within).collect())
        }
        _ => Err(Problem::Request("Offsets can be set to earliest, latest, time or offset.".to_owned())),
    }
}

fn given_offsets(body: &Value) -> Result<Offsets, Problem> {
    let wrong = || Problem::Request("The field offsets must have an offset for each partition.".to_owned());
    let given = body["offsets"].as_object().ok_or_else(wrong)?;
    let parse = |(partition, offset): (&String, &Value)| {
        Some((partition.parse::<i32>().ok()?, offset.as_i64().filter(|offset| *offset >= 0)?))
    };
    given.iter().map(|entry| parse(entry).ok_or_else(wrong)).collect()
}

/// The committed offsets of a group in these partitions.
pub(crate) fn committed(
    cluster: &Cluster<'_>,
    group: &str,
    topic: &str,
    wanted: &Offsets,
) -> Result<Offsets, Problem> {
    let topics = OffsetFetchRequestTopics {
        name: topic.into(),
        partition_indexes: wanted.keys().copied().collect(),
        ..Default::default()
    };
    let asked =
        OffsetFetchRequestGroup { group_id: group.into(), topics: Some(vec![topics]), ..Default::default() };
    let request = OffsetFetchRequest { groups: vec![asked], ..Default::default() };
    let coordinator = coordinator(cluster, GROUP, group)?;
    let groups = ask_until_ready(|| {
        let groups = cluster.ask_broker(Some(coordinator), &request)?.groups;
        Ok((groups.first().map_or(0, |group| group.error_code), groups))
    })?;
    let partitions = groups.iter().flat_map(|group| &group.topics).flat_map(|topic| &topic.partitions);
    let known = partitions.filter(|partition| partition.committed_offset >= 0);
    Ok(known.map(|partition| (partition.partition_index, partition.committed_offset)).collect())
}

pub(crate) fn commit(
    cluster: &Cluster<'_>,
    group: &str,
    topic: &str,
    wanted: &Offsets,
) -> Result<(), Problem> {
    let partition = |(index, offset): (&i32, &i64)| OffsetCommitRequestPartition {
        partition_index: *index,
        committed_offset: *offset,
        committed_leader_epoch: -1,
        committed_metadata: None,
    };
    let partitions = wanted.iter().map(partition).collect();
    let topics = vec![OffsetCommitRequestTopic { name: topic.into(), partitions, ..Default::default() }];
    // This commit doesn't come from a member, so the coordinator accepts it only while the group is empty.
    let request = OffsetCommitRequest {
        group_id: group.into(),
        generation_id_or_member_epoch: -1,
        topics,
        ..Default::default()
    };
    let response = cluster.ask_broker(Some(coordinator(cluster, GROUP, group)?), &request)?;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let error = partitions.filter_map(|partition| error_name(partition.error_code)).next();
    error.map_or(Ok(()), |error| {
        Err(Problem::Request(format!(
            "The offsets weren't set ({error}). They can only be set while no member of the group runs."
        )))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clear_no_makes_a_change() {
        let read = |body: Value| is_preview(&body).ok();
        assert_eq!(read(json!({})), Some(false));
        assert_eq!(read(json!({ "preview": false })), Some(false));
        assert_eq!(read(json!({ "preview": true })), Some(true));
        for unclear in [json!("true"), json!(1), json!(null)] {
            assert_eq!(read(json!({ "preview": unclear })), None);
        }
    }
}
