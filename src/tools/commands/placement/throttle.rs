//! Throttles for moves, in the settings of KIP-73: topics list the throttled replicas, and brokers have the rates.

use super::places::Change;
use crate::contents::topic_name;
use crate::report::{Cell, Table};
use crate::session::Session;
use crate::settings::{Assignment, Changes, Resource};
use crate::units::size_text;
use ringlog_admin::moves::{
    THROTTLE_LISTS as LISTS, THROTTLE_RATES as RATES, ThrottleLists, throttle_lists, throttle_resets,
};
use ringlog_admin::settings::value_of;
use ringlog_base::{SortedMap, SortedSet};
use ringlog_client::ClientError;

/// Whether the lists have a replica of this partition.
pub(super) fn has_partition(lists: &ThrottleLists, partition: i32) -> bool {
    let prefix = format!("{partition}:");
    lists.iter().flatten().any(|entry| entry == "*" || entry.starts_with(&prefix))
}

/// The lists of those topics that have throttled replicas.
pub(super) async fn lists(
    session: &mut Session,
    topics: &[String],
) -> Result<SortedMap<String, ThrottleLists>, ClientError> {
    let described = session.topic_settings(&Resource::Broker(None), topics, &LISTS).await?.into_iter();
    Ok(described.filter_map(|(topic, settings)| Some((topic, throttle_lists(&settings)?))).collect())
}

pub(super) fn topics_of(changes: &[Change]) -> Vec<String> {
    let topics: SortedSet<&String> = changes.iter().map(|change| &change.topic).collect();
    topics.into_iter().cloned().collect()
}

/// Sets the rate on all running brokers, and adds the replicas of these moves to the lists of their topics.
pub(super) async fn set(session: &mut Session, changes: &[Change], rate: i64) -> Result<(), ClientError> {
    let assignment = |name: &str, value: String| Assignment { name: name.to_owned(), value };
    let rates = Changes { set: RATES.map(|key| assignment(key, rate.to_string())).into(), reset: Vec::new() };
    for id in session.broker_ids().await? {
        session.change_settings(&Resource::Broker(Some(id)), &rates).await?;
    }
    let mut lists = lists(session, &topics_of(changes)).await?;
    for Change { topic, partition, from, to, .. } in changes {
        let [senders, receivers] = lists.entry(topic.clone()).or_default();
        let entry = |broker: &i32| format!("{partition}:{broker}");
        senders.extend(from.iter().map(entry));
        receivers.extend(to.iter().filter(|broker| !from.contains(broker)).map(entry));
    }
    for (topic, lists) in lists {
        let text = |list: SortedSet<String>| match list.contains("*") {
            true => "*".to_owned(),
            false => Vec::from_iter(list).join(","),
        };
        let set = LISTS.into_iter().zip(lists).map(|(key, list)| assignment(key, text(list))).collect();
        session.change_settings(&Resource::Topic(topic), &Changes { set, reset: Vec::new() }).await?;
    }
    Ok(())
}

/// Removes the lists of these topics. Removes the rates too, unless another topic has throttled replicas.
pub(super) async fn remove(session: &mut Session, topics: Option<&[String]>) -> Result<(), ClientError> {
    let all: Vec<String> = session.metadata(None).await?.topics.iter().map(topic_name).collect();
    let throttled: Vec<String> = lists(session, &all).await?.into_keys().collect();
    for (resource, keys) in throttle_resets(&throttled, topics, &session.broker_ids().await?) {
        let changes = Changes { set: Vec::new(), reset: keys.map(str::to_owned).into() };
        session.change_settings(&resource, &changes).await?;
    }
    Ok(())
}

/// The rates of the brokers that have one.
pub(super) async fn rates_table(session: &mut Session) -> Result<Table, ClientError> {
    let mut table = Table::new("throttles", &["broker", "sends at most", "receives at most"]);
    for id in session.broker_ids().await? {
        let settings = session.settings(&Resource::Broker(Some(id))).await?;
        let [sends, receives] = RATES.map(|key| {
            let rate = value_of(&settings, key)
                .and_then(|value| value.parse::<i64>().ok())
                .filter(|rate| *rate < i64::MAX);
            rate.map_or(Cell::Missing, |rate| Cell::Formatted(size_text(rate) + "/s", rate.into()))
        });
        if sends != Cell::Missing || receives != Cell::Missing {
            table.row([id.into(), sends, receives]);
        }
    }
    Ok(table)
}
