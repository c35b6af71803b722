//! The share group takes each committed record as a job. It may pass a job only if a member has finished it, in this cluster
//! or an earlier one, or if the log may have dropped it. Without the feature, the group has no members and no positions.

use super::features::{Draw, Feature};
use super::{PLACES, TOPIC};
use crate::cluster::caller::{Caller, To};
use crate::cluster::tiering::{Site, named};
use crate::shares::GROUP;
use crate::shares::guest::{GuestPlan, Members};
use crate::workload::SimPartition;
use ringlog_admin::settings::{self, Resource, value_of};
use ringlog_admin::shares;
use ringlog_base::{Offset, SortedMap, SortedSet};
use std::cell::RefCell;
use std::rc::Rc;

/// The group's start offsets.
pub(super) type Positions = SortedMap<SimPartition, Offset>;

/// A job has its timestamp beside its offset, because the next cluster gives the offsets of lost records to new ones.
pub(super) type Finished = SortedSet<(SimPartition, Offset, i64)>;

fn group_settings(draw: &Draw) -> Vec<(&'static str, &'static str)> {
    let always = [("share.auto.offset.reset", "earliest"), ("share.isolation.level", "read_committed")];
    always.into_iter().chain(draw.is_ordered.then_some(("share.order", "key"))).collect()
}

/// Only the first cluster gets the settings from its operator.
pub(super) async fn configure_group(site: &Site, draw: &Draw) {
    if draw.has(Feature::ShareGroups) {
        site.alter(Resource::Group(GROUP.to_owned()), &group_settings(draw)).await;
    }
}

/// Waits until the group has a position in each partition, and until these positions are good.
async fn positions(site: &Site, what: &str, are_good: impl Fn(&Positions) -> bool) -> Positions {
    let describe = async |caller: &mut Caller| {
        let all = caller.attempt(&To::Group(GROUP), &shares::positions(GROUP, 0)).await?;
        tracing::debug!(?all, "waiting until {what}");
        let known = all.iter().filter(|(_, it)| it.error_code == 0 && it.start_offset >= 0);
        let found: Positions = known.map(|(place, it)| ((TOPIC, place.1), it.start_offset)).collect();
        (found.len() == PLACES.len() && are_good(&found)).then_some(found)
    };
    site.caller().until(what, describe).await
}

/// Whether a group would repeat no job from before `least`. A leader needn't store that it has passed other offsets.
fn has_reached(site: &Site, found: &Positions, least: &Positions) -> bool {
    least.iter().all(|(place, least)| {
        !site.ledger(*place).live().iter().any(|(at, _)| (found[place]..*least).contains(at))
    })
}

pub(super) async fn until_followed(standby: &Site, least: &Positions) {
    if !least.is_empty() {
        positions(standby, "the share group's positions follow", |it| has_reached(standby, it, least)).await;
    }
}

pub(super) struct Jobs {
    site: Rc<Site>,
    settings: Vec<(&'static str, &'static str)>,
    members: Option<Members>,
    finished: RefCell<Finished>,
}

impl Jobs {
    pub(super) fn new(site: &Rc<Site>, draw: &Draw, finished: Finished) -> Self {
        let plan = GuestPlan {
            topic: site.ledger(PLACES[0]).key.topic,
            partitions: PLACES.len() as i32,
            is_ordered: draw.is_ordered,
            is_compacted: draw.has(Feature::Compaction),
        };
        let layout = site.cluster.layout;
        let brokers = &site.cluster.nodes[..layout.brokers as usize];
        let members =
            draw.has(Feature::ShareGroups).then(|| Members::new(&site.exec, brokers, layout.factor, plan));
        Jobs { site: site.clone(), settings: group_settings(draw), members, finished: RefCell::new(finished) }
    }

    pub(super) fn start(&self) {
        self.members.iter().for_each(Members::start);
    }

    pub(super) async fn stop(&self) {
        let Some(members) = &self.members else { return };
        members.stop().await;
        self.check_deliveries(members);
    }

    pub(super) fn have_progressed(&self) -> bool {
        self.members.as_ref().is_some_and(Members::have_accepted)
    }

    pub(super) fn finished(&self) -> Finished {
        self.finished.borrow().clone()
    }

    fn check_deliveries(&self, members: &Members) {
        members.visit(|(partition, offset), key, is_finished| {
            let place = (TOPIC, partition);
            let timestamp = self.site.ledger(place).check_delivered(offset, key).filter(|_| is_finished);
            self.finished.borrow_mut().extend(timestamp.map(|it| (place, offset, it)));
        });
    }

    /// Checks that the group has skipped no job. Nobody may be writing.
    pub(super) async fn check_positions(&self) -> Positions {
        let Some(members) = &self.members else { return Positions::new() };
        let found = positions(&self.site, "the share group has positions", |_| true).await;
        self.check_deliveries(members);
        for (&place, &start) in found.iter() {
            let mut skipped = self.site.ledger(place).live();
            skipped.retain(|&(at, ms)| at < start && !self.finished.borrow().contains(&(place, at, ms)));
            assert!(
                skipped.is_empty(),
                "{place:?}: the share group is at {start}, and has skipped {skipped:?}"
            );
        }
        found
    }

    /// Checks what a mirror or a restore has brought, before any member has joined.
    pub(super) async fn check_inheritance(&self, least: &Positions) {
        if self.members.is_none() {
            return;
        }
        let describe = settings::describe(&Resource::Group(GROUP.to_owned()), None, false);
        let found = self.site.caller().run(&To::Any, &describe).await;
        for (key, value) in &self.settings {
            assert_eq!(value_of(&found, key), Some(*value), "the share group's {key}");
        }
        let found = self.check_positions().await;
        assert!(
            has_reached(&self.site, &found, least),
            "the share group is back at {found:?} from {least:?}"
        );
    }

    /// Lets the members finish all jobs.
    pub(super) async fn drain(&self) {
        let Some(members) = &self.members else { return };
        members.drain();
        for place in PLACES {
            let end = self.site.caller().range(&named(place)).await.1;
            positions(&self.site, "the share group has no lag", |it| it[&place] >= end).await;
        }
        self.check_positions().await;
        members.stop().await;
        members.check_order(
            &PLACES.map(|it| self.site.ledger(it).live().first().map_or(Offset::MAX, |it| it.0)),
        );
    }
}
