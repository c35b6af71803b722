//! Samples the consumer groups, repeatedly if a group may have a problem.

use super::facts::{Facts, Group, Progress};
use crate::group::offsets_in;
use crate::offsets::{Isolation, LATEST, Place, offsets_request};
use crate::session::Session;
use ringlog_client::{ClientError, api};
use ringlog_io::{NetError, World as _};
use ringlog_wire::generated::{
    ListGroupsRequest, ListGroupsResponse, ListOffsetsResponse, OffsetFetchRequest, OffsetFetchResponse,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of samples of each group. Most consumers commit every 5 s, so the samples must span more than 5 s.
const LOOKS: u32 = 11;

const LOOK_PAUSE: Duration = Duration::from_secs(1);

/// States in which a group has no members.
const WITHOUT_MEMBERS: [&str; 2] = ["Empty", "Dead"];

/// States in which members wait for their partitions.
const REBALANCING: [&str; 4] = ["PreparingRebalance", "CompletingRebalance", "Assigning", "Reconciling"];

/// The coordinators and states of the groups by name.
type States = BTreeMap<String, (i32, String)>;

pub(super) async fn gather(session: &mut Session, facts: &mut Facts) {
    let begun = session.world.mono();
    let states = states(session, facts).await;
    let first = progress(session, facts, &states).await;
    let mut groups: BTreeMap<String, Group> = BTreeMap::new();
    for (name, (_, state)) in &states {
        let first = first.get(name).copied().unwrap_or_default();
        let has_members = !WITHOUT_MEMBERS.contains(&state.as_str());
        let group = Group { name: name.clone(), has_members, first, last: first, ..Group::default() };
        groups.insert(name.clone(), group);
    }
    look(&mut groups, &states);
    let is_suspect = |group: &Group| group.has_members && (group.first.lag() > 0 || group.rebalancing > 0);
    if groups.values().any(is_suspect) {
        eprintln!("Watching the consumer groups for {} s...", (LOOK_PAUSE * (LOOKS - 1)).as_secs());
        let mut states = states;
        for _ in 1..LOOKS {
            session.world.sleep(LOOK_PAUSE).await;
            states = self::states(session, facts).await;
            look(&mut groups, &states);
        }
        let seconds = session.world.mono().saturating_sub(begun).as_secs();
        for (name, last) in progress(session, facts, &states).await {
            if let Some(group) = groups.get_mut(&name) {
                (group.last, group.seconds) = (last, seconds);
            }
        }
    }
    facts.unknown.sort_unstable();
    facts.unknown.dedup();
    facts.groups = groups.into_values().collect();
}

fn look(groups: &mut BTreeMap<String, Group>, states: &States) {
    for (name, (_, state)) in states {
        if let Some(group) = groups.get_mut(name) {
            group.looks += 1;
            group.rebalancing += usize::from(REBALANCING.contains(&state.as_str()));
            group.has_members = !WITHOUT_MEMBERS.contains(&state.as_str());
        }
    }
}

/// The consumer groups of all brokers that answer.
async fn states(session: &mut Session, facts: &mut Facts) -> States {
    let mut states = States::new();
    for id in facts.up() {
        if facts.stuck_coordinators.contains(&id) {
            continue;
        }
        match list(session, id).await {
            Ok(answer) => {
                let groups = answer.groups.iter().filter(|group| &*group.protocol_type == "consumer");
                states.extend(groups.map(|it| (it.group_id.to_string(), (id, it.group_state.to_string()))));
            }
            Err(error) => note_of_coordinator(facts, id, &error),
        }
    }
    states
}

/// Records a failed request to a coordinator. A coordinator doesn't respond while it can't replicate its log.
fn note_of_coordinator(facts: &mut Facts, id: i32, error: &ClientError) {
    if matches!(error, ClientError::Lost { why: NetError::TimedOut, .. }) {
        facts.stuck_coordinators.insert(id);
    }
    facts.note(error);
}

async fn list(session: &mut Session, id: i32) -> Result<ListGroupsResponse, ClientError> {
    let broker = session.broker(id).await?;
    let answer: ListGroupsResponse = broker.call(api::LIST_GROUPS, &ListGroupsRequest::default()).await?;
    match answer.error_code {
        0 => Ok(answer),
        code => Err(broker.refused(api::LIST_GROUPS, "its groups", code, None)),
    }
}

/// Reads each group's progress.
async fn progress(session: &mut Session, facts: &mut Facts, states: &States) -> BTreeMap<String, Progress> {
    let mut committed = Vec::new();
    for (name, (coordinator, _)) in states {
        if facts.stuck_coordinators.contains(coordinator) {
            continue;
        }
        match offsets(session, *coordinator, name).await {
            Ok(offsets) => committed.push((name, offsets)),
            Err(error) => note_of_coordinator(facts, *coordinator, &error),
        }
    }
    let places = committed.iter().flat_map(|(_, offsets)| offsets.keys());
    let ends = ends(session, facts, places).await;
    let sum = |offsets: &BTreeMap<Place, i64>| {
        let known = offsets.iter().filter_map(|(place, offset)| Some((*offset, *ends.get(place)?)));
        known.fold(Progress::default(), |sum, (offset, end)| Progress {
            // The end offset may have been looked up before the last commit, so the committed offset may be higher.
            committed: sum.committed + offset.min(end),
            end: sum.end + end,
        })
    };
    committed.iter().map(|(name, offsets)| ((*name).clone(), sum(offsets))).collect()
}

async fn offsets(
    session: &mut Session,
    coordinator: i32,
    name: &str,
) -> Result<BTreeMap<Place, i64>, ClientError> {
    let request = OffsetFetchRequest { group_id: name.into(), topics: None, ..OffsetFetchRequest::default() };
    let broker = session.broker(coordinator).await?;
    let answer: OffsetFetchResponse = broker.call(api::OFFSET_FETCH, &request).await?;
    match answer.error_code {
        0 => Ok(offsets_in(&answer)),
        code => Err(broker.refused(api::OFFSET_FETCH, &format!("group {name}"), code, None)),
    }
}

/// The end offsets of the partitions whose leaders answer.
async fn ends(
    session: &mut Session,
    facts: &mut Facts,
    places: impl Iterator<Item = &Place>,
) -> BTreeMap<Place, i64> {
    let leaders: BTreeMap<(&str, i32), i32> = facts
        .partitions()
        .filter_map(|(topic, partition)| Some(((topic.name.as_str(), partition.index), partition.leader?)))
        .filter(|(_, leader)| facts.is_up(*leader))
        .collect();
    let mut wanted: BTreeMap<i32, Vec<Place>> = BTreeMap::new();
    for place in places {
        if let Some(leader) = leaders.get(&(place.0.as_str(), place.1)) {
            wanted.entry(*leader).or_default().push(place.clone());
        }
    }
    let mut ends = BTreeMap::new();
    for (leader, mut places) in wanted {
        places.sort_unstable();
        places.dedup();
        let request = offsets_request(&places, LATEST, Isolation::ReadUncommitted);
        let answer = match session.broker(leader).await {
            Ok(broker) => broker.call::<ListOffsetsResponse>(api::LIST_OFFSETS, &request).await,
            Err(error) => Err(error),
        };
        match answer {
            Ok(answer) => {
                for topic in &answer.topics {
                    let found = topic.partitions.iter().filter(|it| it.error_code == 0 && it.offset >= 0);
                    ends.extend(found.map(|it| ((topic.name.to_string(), it.partition_index), it.offset)));
                }
            }
            Err(error) => facts.note(&error),
        }
    }
    ends
}
