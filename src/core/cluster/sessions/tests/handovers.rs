//! Tests of commands that wait for a handover.

use super::*;
use crate::{Handover, HandoverStep, IsrChange, overtakes};
use ringlog_base::TopicPartition;

const EXECUTE: HandoverStep = HandoverStep::Execute { late: Vec::new() };

/// Fences a broker, or else begins its shutdown.
fn retire(it: &Fixture, id: i32, fenced: bool) -> Command {
    Command::SetBrokerState { broker: NodeId(id), epoch: it.entry(id).epoch, fenced, shutting_down: !fenced }
}

#[test]
fn a_fencing_waits_for_nothing() {
    let it = demotions::cluster("2");
    assert_eq!(Handover::default().step(it.now, &it.state, &[retire(&it, 1, true)]), EXECUTE);
}

#[test]
fn a_confirmation_holds_for_one_successor_and_the_time_limit_for_all() {
    let (mut it, mut handover) = (demotions::cluster("2"), Handover::default());
    let stop = [retire(&it, 1, false)];
    let HandoverStep::Ask { moves, until } = handover.step(it.now, &it.state, &stop) else {
        panic!("it waits")
    };
    moves.into_iter().for_each(|(_, moves)| handover.confirm(moves));
    assert_eq!(handover.step(it.now, &it.state, &stop), EXECUTE);
    it.run(retire(&it, 2, true));
    assert!(matches!(handover.step(it.now, &it.state, &stop), HandoverStep::Ask { .. }));
    assert_eq!(handover.step(until, &it.state, &stop), HandoverStep::Execute { late: vec![NodeId(1)] });
}

#[test]
fn a_confirmation_expires_before_the_leader_forgets_the_announcement() {
    let (it, mut handover) = (demotions::cluster("2"), Handover::default());
    let stop = [retire(&it, 1, false)];
    let HandoverStep::Ask { moves, .. } = handover.step(it.now, &it.state, &stop) else { panic!("it waits") };
    moves.into_iter().for_each(|(_, moves)| handover.confirm(moves));
    let steps = [4, 5].map(|seconds| handover.step(it.now + Duration::from_secs(seconds), &it.state, &stop));
    assert_eq!(steps, [EXECUTE, HandoverStep::Execute { late: vec![NodeId(1)] }]);
}

#[test]
fn a_waiting_shutdown_does_not_unfence_a_broker_that_has_crashed() {
    let (mut it, mut handover) = (demotions::cluster("2"), Handover::default());
    let stop = [retire(&it, 1, false)];
    handover.step(it.now, &it.state, &stop);
    it.run(retire(&it, 1, true));
    assert_eq!(handover.step(it.now, &it.state, &stop), HandoverStep::Discard);
}

#[test]
fn commands_without_a_handover_leave_a_leader_in_maintenance_alone() {
    let mut it = demotions::cluster("2");
    it.set_maintenance(1, ConfigEdit::Set("true".to_owned()));
    let edits = vec![("min.insync.replicas".to_owned(), ConfigEdit::Set("1".to_owned()))];
    it.run(Command::EditConfigs { target: ConfigTarget::Brokers, edits });
    assert_eq!(it.leaders(), [1, 2, 3, 1]);
    it.run(retire(&it, 3, true));
    assert_eq!(it.leaders(), [1, 2, 2, 1]);
    it.run(Command::HandOverLeaders);
    assert_eq!(it.leaders(), [2, 2, 2, 1]);
}

#[test]
fn only_an_isr_change_of_the_same_partition_overtakes_a_waiting_one() {
    let it = demotions::cluster("2");
    let alter = |places: std::ops::Range<usize>| {
        let some = it.state.partitions().take(places.end).skip(places.start);
        let changes = some.map(|(topic, partition, entry)| IsrChange {
            partition: TopicPartition { topic: topic.id, partition },
            leader_epoch: entry.leader_epoch,
            partition_epoch: entry.partition_epoch,
            isr: Vec::new(),
        });
        Command::AlterIsr { broker: NodeId(1), broker_epoch: it.entry(1).epoch, changes: changes.collect() }
    };
    let waiting = [retire(&it, 2, false), alter(0..2)];
    let later = [alter(1..3), alter(2..4), retire(&it, 2, false)];
    assert_eq!(later.map(|command| overtakes(&[command], waiting.iter())), [true, false, false]);
}
