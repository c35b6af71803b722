//! The part of `verify` that checks what the copy lacks: selected topics, the last records, and the positions of groups.
//!
//! The source may be in use. So the copy has to reach the state that the source had when the command began.

use super::is_taken_over;
use crate::offsets::{Isolation, LATEST, Place};
use crate::session::Session;
use ringlog_admin::groups::{self, GroupType};
use ringlog_admin::{place_text, shares};
use ringlog_base::{ErrorCode, Offset, SortedMap, SortedSet};
use ringlog_client::ClientError;
use ringlog_cluster::MirrorRules;
use ringlog_mirror::coverage::State;
use ringlog_mirror::{Selection, SourceView, offsets, topics};
use ringlog_wire::generated::describe_mirrors_response::{DescribedMirror, DescribedTopic};
use ringlog_wire::generated::list_groups_response::ListedGroup;
use std::time::Duration;

type Offsets = SortedMap<Place, Offset>;

pub(super) struct Completeness<'a> {
    pub(super) copy: &'a mut Session,
    pub(super) source: &'a mut Session,
    pub(super) selection: Selection,
    /// The copy may catch up until this time.
    pub(super) until: Duration,
}

pub(super) fn selection(mirror: &DescribedMirror) -> Result<Selection, ClientError> {
    let rules = MirrorRules {
        topics: mirror.topic_pattern.to_string(),
        exclude_topics: mirror.exclude_topics.to_string(),
        groups: mirror.group_pattern.to_string(),
        exclude_groups: mirror.exclude_groups.to_string(),
        ..MirrorRules::default()
    };
    Selection::new(&rules).map_err(|why| ClientError::Missing { what: "mirror", why })
}

/// Whether the brokers report that they don't copy the subject.
fn is_omitted(mirror: &DescribedMirror, subject: &str) -> bool {
    [State::LeftOut, State::Accepted]
        .into_iter()
        .flat_map(|it| super::subjects(mirror, it))
        .any(|it| it == subject)
}

impl Completeness<'_> {
    /// Waits until the description has each selected topic that isn't accepted as left out. Returns the topics that it still lacks.
    pub(super) async fn topics(&mut self, mirror: &mut DescribedMirror) -> Result<Vec<String>, ClientError> {
        let mut open = SourceView::from(self.source.metadata(None).await?).topics;
        open.retain(|name, it| self.selection.has_topic(name, it));
        if !mirror.topics.is_empty() && mirror.topics.iter().all(is_taken_over) {
            // The source may have become this cluster's standby.
            let here = SourceView::from(self.copy.metadata(None).await?);
            open.retain(|name, it| here.topic(name, it.id).is_err());
        }
        loop {
            mirror.topics.iter().for_each(|it| drop(open.remove(&it.name)));
            // A topic that was just deleted here is left out for a moment.
            open.retain(|name, _| {
                !super::subjects(mirror, State::Accepted).any(|it| it == topics::subject(name))
            });
            if open.is_empty() || !self.copy.is_before(self.until) {
                return Ok(open.keys().map(|name| format!("topic {name}: it has no copy")).collect());
            }
            self.copy.pause().await;
            *mirror = super::describe(self.copy, &mirror.name, true).await?;
        }
    }

    /// Waits until the copies reach the source's end offsets. Returns the offsets that they still lack.
    pub(super) async fn records(
        &mut self,
        topics: &[&DescribedTopic],
    ) -> Result<Vec<(Place, String)>, ClientError> {
        let there = SourceView::from(self.source.metadata(None).await?).topics;
        let (mut places, mut moving) = (Vec::new(), SortedSet::new());
        for topic in topics {
            let count = there.get(&topic.name).map_or(0, |it| it.partitions.len());
            for (index, partition) in (0..).zip(&topic.partitions).take(count) {
                places.push((topic.name.to_string(), index));
                let is_moving = !partition.is_stopped && topic.phase.as_str() != "paused";
                moving.extend(places.last().filter(|_| is_moving).cloned());
            }
        }
        let goals = self.source.list_offsets(&places, LATEST, Isolation::ReadUncommitted).await?;
        loop {
            let ends = self.copy.list_offsets(&places, LATEST, Isolation::ReadUncommitted).await?;
            places.retain(|place| ends[place] < goals[place]);
            if !places.iter().any(|place| moving.contains(place)) || !self.copy.is_before(self.until) {
                let lack = |place: Place| {
                    let [from, upto] = [&ends, &goals].map(|it| it[&place].unwrap_or_default());
                    let text = format!(
                        "{}: only the source has the offsets {from} to {}",
                        place_text(&place),
                        upto - 1
                    );
                    (place, text)
                };
                return Ok(places.into_iter().map(lack).collect());
            }
            self.copy.pause().await;
        }
    }

    /// Returns the number of groups whose positions in these topics agree, and a difference for each other group.
    pub(super) async fn groups(
        &mut self,
        mirror: &DescribedMirror,
        topics: &SortedSet<&str>,
    ) -> Result<(usize, Vec<String>), ClientError> {
        let (mut all, mut differences) = (Vec::new(), Vec::new());
        if topics.is_empty() || mirror.group_pattern.is_empty() {
            return Ok((0, differences));
        }
        if let Some(why) = groups::unlisted(&self.source.metadata(None).await?) {
            return Err(ClientError::Missing { what: "the source", why });
        }
        for (_, listed) in self.source.run_each(groups::list).await? {
            for group in listed? {
                let name = &group.group_id;
                if self.selection.has_group(name) && !is_omitted(mirror, &offsets::subject(name)) {
                    let mut first = positions(self.source, &group).await?;
                    first.retain(|(topic, _), _| topics.contains(topic.as_str()));
                    all.extend((!first.is_empty()).then_some((group, first)));
                }
            }
        }
        for (group, first) in &all {
            differences.extend(self.group(group, first).await?);
        }
        Ok((all.len() - differences.len(), differences))
    }

    async fn group(&mut self, group: &ListedGroup, first: &Offsets) -> Result<Option<String>, ClientError> {
        loop {
            let (here, last) = (positions(self.copy, group).await?, positions(self.source, group).await?);
            let differs = |(place, first): (&Place, &Offset)| {
                let (here, last) = (here.get(place), last.get(place)?);
                here.is_none_or(|at| !(first.min(last)..=first.max(last)).contains(&at)).then(|| {
                    let here = here.map_or_else(|| "no offset".to_owned(), |at| format!("offset {at}"));
                    format!(
                        "group {}: it has {here} in {}, and {last} at the source",
                        group.group_id,
                        place_text(place)
                    )
                })
            };
            let difference = first.iter().find_map(differs);
            if difference.is_none() || !self.copy.is_before(self.until) {
                return Ok(difference);
            }
            self.copy.pause().await;
        }
    }
}

async fn positions(session: &mut Session, group: &ListedGroup) -> Result<Offsets, ClientError> {
    let read = if group.group_type.eq_ignore_ascii_case(GroupType::Share.name()) {
        session.run(shares::positions(&group.group_id, 0)).await.map(|found| {
            found.into_iter().map(|(place, it)| (place, it.start_offset)).filter(|(_, at)| *at >= 0).collect()
        })
    } else {
        session.run(groups::committed_offsets(&group.group_id, None)).await
    };
    match read {
        Err(ClientError::Refused { code, .. }) if code == ErrorCode::GroupIdNotFound.code() => {
            Ok(Offsets::new())
        }
        read => read,
    }
}
