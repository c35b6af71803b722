//! Changes of topics, and of the offsets of groups. Each can be previewed: then the answer lists the same steps, and
//! nothing is changed.

use super::calls::{Cluster, Problem, TIMEOUT_MS};
use super::topic::{Offsets, find, is_set, offsets, settings};
use ringlog_admin::contents::{Contents, Cut};
use ringlog_admin::partitions::Isolation::ReadUncommitted;
use ringlog_admin::partitions::{EARLIEST, LATEST};
use ringlog_admin::settings::{Resource, alter, describe_topics};
use ringlog_admin::units::plain_value;
use ringlog_admin::{CoordinatorType, Place, groups, retention, topics};
use ringlog_base::{ErrorCode, plural};
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use serde_json::{Value, json};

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
fn settings_in(body: &Value) -> Result<Vec<(&str, Option<String>)>, Problem> {
    let mut settings = Vec::new();
    for (name, value) in body["settings"].as_object().into_iter().flatten() {
        let value = match value {
            Value::Null => Ok(None),
            Value::String(text) => plain_value(name, text).map(Some),
            _ => Err("must be a text or null".to_owned()),
        };
        settings.push((
            name.as_str(),
            value.map_err(|why| Problem::Request(format!("The value of {name}: {why}.")))?,
        ));
    }
    Ok(settings)
}

fn borrowed<'a>(settings: &'a [(&str, Option<String>)]) -> Vec<(&'a str, Option<&'a str>)> {
    settings.iter().map(|(name, value)| (*name, value.as_deref())).collect()
}

/// Creates a topic from `{"name", "partitions", "replicas", "settings": {NAME: VALUE}}`. Missing numbers take the
/// broker's defaults.
pub(crate) fn create_topic(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let name = text(body, "name")?;
    let set = settings_in(body)?;
    let set = borrowed(&set);
    let (partitions, replicas) =
        (number(body, "partitions")?.unwrap_or(-1), number(body, "replicas")?.unwrap_or(-1));
    let topic = topics::new_topic(name, partitions, replicas, &set);
    let (partitions, replicas) = cluster.run(topics::create(topic, is_preview, TIMEOUT_MS))?;
    let mut steps = vec![format!(
        "Create the topic {name} with {} and {} of each.",
        plural(partitions, "partition"),
        plural(replicas, "replica")
    )];
    steps.extend(set.into_iter().filter_map(|(name, value)| Some(format!("Set {name} to {}.", value?))));
    Ok(report(is_preview, &steps))
}

/// The topic of a change. The field `id` is optional, and is that of the preview.
fn previewed_topic(cluster: &Cluster<'_>, body: &Value) -> Result<MetadataResponseTopic, Problem> {
    let name = text(body, "topic")?;
    let topic = find(cluster, name)?;
    if body["id"].as_str().is_some_and(|seen| seen != topic.topic_id.to_string()) {
        return Err(Problem::Request(format!(
            "{name} was deleted and created again since the preview. Nothing was changed."
        )));
    }
    Ok(topic)
}

/// Changes a topic's settings. The body is `{"topic", "id", "settings": {NAME: VALUE or null}}`.
pub(crate) fn alter_settings(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let topic = text(body, "topic")?;
    let wanted = settings_in(body)?;
    let wanted = borrowed(&wanted);
    if wanted.is_empty() {
        return Err(Problem::Request("No setting was changed.".to_owned()));
    }
    let (found, before) = (previewed_topic(cluster, body)?, settings(cluster, topic)?);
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
    let resource = Resource::Topic(topic.to_owned());
    cluster.run(alter(&resource, &wanted, true))?;
    let (losses, destroys) =
        if retention::may_delete(&wanted) { losses(cluster, &found, &wanted)? } else { (Vec::new(), false) };
    if !is_preview {
        cluster.run(alter(&resource, &wanted, false))?;
    }
    let mut result = report(is_preview, &Vec::from_iter(wanted.iter().map(step).chain(losses)));
    result["destroys"] = destroys.into();
    result["id"] = found.topic_id.to_string().into();
    Ok(result)
}

/// Says what a change of a topic's settings deletes, and whether records are lost.
fn losses(
    cluster: &Cluster<'_>,
    topic: &MetadataResponseTopic,
    changes: &[(&str, Option<&str>)],
) -> Result<(Vec<String>, bool), Problem> {
    let name = topic.name.as_deref().unwrap_or_default();
    let names = [name.to_owned()];
    let describe = |id| describe_topics(&Resource::Broker(Some(id)), &names, &retention::keys(), true);
    let answers = cluster.run_each(cluster.brokers()?, describe)?.into_iter();
    let views: Vec<_> = answers.filter_map(|(_, answer)| Some(answer.ok()?.pop()?.ok()?.1)).collect();
    let rules = retention::stricter_rules(&views, &Resource::Topic(name.to_owned()), changes);
    if topic.is_internal && !rules.is_empty() {
        return Err(Problem::Request(format!(
            "The cluster keeps its own state in {name}. The console doesn't delete its records."
        )));
    }
    let now_ms = crate::wall_ms();
    let loss = |rule: retention::Rule| {
        Ok(format!("Delete {}.", rule.loss(&contents(cluster, topic, rule.cut(now_ms))?, &names, now_ms)))
    };
    let destroys = !rules.iter().all(|rule| rule.is_local());
    Ok((rules.into_iter().map(loss).collect::<Result<_, Problem>>()?, destroys))
}

/// Asks what a topic holds before a cut. Whatever a broker doesn't answer stays unknown.
fn contents(cluster: &Cluster<'_>, topic: &MetadataResponseTopic, cut: Cut<'_>) -> Result<Contents, Problem> {
    let mut contents = Contents::new(std::slice::from_ref(topic));
    let lookups = if let Cut::Time(timestamp) = cut { contents.lookups(timestamp) } else { Vec::new() };
    for operations in [contents.questions(), lookups] {
        cluster.run_all(&operations)?.into_iter().flatten().for_each(|answer| contents.learn(answer));
    }
    Ok(contents)
}

/// Deletes a topic. The body is `{"topic", "id"}`.
pub(crate) fn delete_topic(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let name = text(body, "topic")?;
    let topic = previewed_topic(cluster, body)?;
    if topic.is_internal {
        return Err(Problem::Request(format!(
            "The cluster keeps its own state in {name}. The console doesn't delete it."
        )));
    }
    let (contents, names) = (contents(cluster, &topic, Cut::End)?, [name.to_owned()]);
    // The count is an upper bound, because compaction may have removed records.
    let records: Option<i64> = contents.counts(&names, Cut::End).into_iter().sum();
    let records = records.map_or_else(|| "an unknown number".to_owned(), |it| format!("{it} at most"));
    let sizes = contents.sizes_text(&names, Cut::End);
    let partitions = i64::try_from(topic.partitions.len()).unwrap_or(i64::MAX);
    let steps = [
        format!("Delete the topic {name} with {}.", plural(partitions, "partition")),
        format!("Delete its records on all brokers, {records}: {sizes}. They can't be restored."),
        "Delete the offsets that any group has committed in it.".to_owned(),
    ];
    if !is_preview {
        for deleted in cluster.run(topics::delete(&names, TIMEOUT_MS))? {
            deleted?;
        }
    }
    let mut result = report(is_preview, &steps);
    result["id"] = topic.topic_id.to_string().into();
    Ok(result)
}

/// Sets a group's offsets. A preview takes `{"group", "topic", "to": "earliest" | "latest" | "time" | "offset", "at"}`
/// and returns each partition's offset. The real change takes `{"group", "topic", "offsets": {PARTITION: OFFSET}}`, so
/// it commits exactly the previewed offsets even if records have arrived meanwhile.
pub(crate) fn set_offsets(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let (group, topic) = (text(body, "group")?, text(body, "topic")?);
    let (wanted, note) =
        if is_preview { new_offsets(cluster, topic, body)? } else { (given_offsets(body)?, None) };
    if wanted.is_empty() {
        return Err(Problem::Request("There is no partition whose offset could be set.".to_owned()));
    }
    let before = committed(cluster, group, topic, &wanted)?;
    let step = |(partition, to): (&i32, &i64)| match before.get(partition) {
        Some(from) => format!("{topic}-{partition}: from {from} to {to} ({:+})", to - from),
        None => format!("{topic}-{partition}: from no offset to {to}"),
    };
    let steps: Vec<String> = note.into_iter().chain(wanted.iter().map(step)).collect();
    if !is_preview {
        commit(cluster, group, topic, &wanted)?;
    }
    let mut result = report(is_preview, &steps);
    result["offsets"] =
        wanted.iter().map(|(partition, offset)| (partition.to_string(), json!(offset))).collect();
    Ok(result)
}

/// The offsets that a preview proposes, with a note if they aren't what was asked for.
fn new_offsets(
    cluster: &Cluster<'_>,
    topic: &str,
    body: &Value,
) -> Result<(Offsets, Option<String>), Problem> {
    let topic = find(cluster, topic)?;
    let at: Option<i64> = number(body, "at")?;
    let missing = || Problem::Request("Name the time or the offset (the field at).".to_owned());
    let time = if body["to"] == "time" { at.ok_or_else(missing)? } else { LATEST };
    let [starts, ends, at_time] = offsets(cluster, &topic, ReadUncommitted, [EARLIEST, LATEST, time])?;
    match body["to"].as_str() {
        Some("earliest") => Ok((starts, None)),
        Some("latest") => Ok((ends, None)),
        Some("time") => {
            let older = ends.keys().filter(|partition| !at_time.contains_key(partition)).count();
            let note = (older > 0).then(|| {
                let all = plural(ends.len(), "partition");
                format!("No record is that new in {older} of {all}. There the group continues at the end.")
            });
            Ok((ends.into_iter().chain(at_time).collect(), note))
        }
        Some("offset") => {
            let at = at.ok_or_else(missing)?;
            let within = |(partition, end): (i32, i64)| {
                let start = starts.get(&partition).copied().unwrap_or(0);
                (partition, at.clamp(start, end.max(start)))
            };
            Ok((ends.into_iter().map(within).collect(), None))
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
fn committed(cluster: &Cluster<'_>, group: &str, topic: &str, wanted: &Offsets) -> Result<Offsets, Problem> {
    let places: Vec<Place> = wanted.keys().map(|partition| (topic.to_owned(), *partition)).collect();
    let found = cluster.run(groups::committed_offsets(group, Some(&places)))?;
    Ok(found.into_iter().map(|((_, partition), offset)| (partition, offset)).collect())
}

fn commit(cluster: &Cluster<'_>, group: &str, topic: &str, wanted: &Offsets) -> Result<(), Problem> {
    let offsets =
        wanted.iter().map(|(partition, offset)| ((topic.to_owned(), *partition), *offset)).collect();
    let coordinator = cluster.coordinator(CoordinatorType::Group, group)?;
    cluster.run(groups::commit(group, &offsets, None).at(coordinator).catching())?.map_err(|refusal| {
        if refusal.code == ErrorCode::UnknownMemberId.code() {
            return Problem::Request(
                "The offsets can only be set while no member of the group runs.".to_owned(),
            );
        }
        refusal.into()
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
