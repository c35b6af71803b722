//! What a failover checks and mends before it allows writes.

use super::histories::{place, run};
use super::moves::{layouts, take_over};
use super::{EVENTS, MIRROR, Pair, client_address, run_pair};
use crate::broker::{ProcessEnd, SimNode};
use crate::cluster::caller::{Caller, To};
use crate::cluster::writer::{Producer, commit, committed, delete_records};
use crate::exec::Exec;
use ringlog_admin::mirrors::{self, Action};
use ringlog_admin::{Place, groups, topics};
use ringlog_base::Offset;
use ringlog_seeds::Seeds;
use ringlog_wire::generated::AlterMirrorRequest;
use std::time::Duration;

/// Kills both clusters, and starts only the copy again. It then knows only what it has stored.
async fn lose_source_and_restart(pair: &Pair) {
    for node in pair.source.nodes.iter().chain(&pair.copy.nodes) {
        node.end(ProcessEnd::Kill).await;
    }
    pair.copy.nodes.iter().for_each(SimNode::launch);
    pair.copy.exec.sleep(Duration::from_secs(30)).await;
}

async fn wait_for_offset(pair: &Pair, group: &'static str, place: &Place, expected: Option<Offset>) {
    let holds = async |caller: &mut Caller| {
        (committed(caller, group).await.get(place).map(|it| it.0) == expected).then_some(())
    };
    Caller::new(&pair.copy).until(&format!("{group} is at {expected:?}"), holds).await;
}

async fn wait_for_finding(pair: &Pair, text: &str) {
    pair.until(text, |it| it.findings.iter().any(|it| it.text.contains(text))).await;
}

/// The subjects of the errors that a failover gets.
pub(super) async fn obstacles(pair: &Pair, request: AlterMirrorRequest) -> Vec<String> {
    let findings = Caller::new(&pair.copy).run(&To::Any, &mirrors::alter(request)).await.findings;
    findings.iter().filter(|it| it.is_error).map(|it| it.subject.to_string()).collect()
}

#[test]
fn a_held_position_does_not_stay_behind_the_start_of_its_log() {
    Seeds::new(1, 6).run(|seed| {
        run(seed, &[], async |pair| {
            let (mut here, mut there) = (Caller::new(&pair.copy), Caller::new(&pair.source));
            let (input, mut producer) = (("input".to_owned(), 0), Producer::start(&mut there, None).await);
            pair.create_topic(&input.0, 1, &[]).await;
            for _ in 0..5 {
                producer.write(&mut there, &input).await;
            }
            commit(&mut there, "g", &input, 0).await;
            wait_for_offset(pair, "g", &input, Some(0)).await;
            pair.alter(AlterMirrorRequest { topics: vec![EVENTS.into()], ..Action::Pause.request(MIRROR) })
                .await;
            pair.copy.exec.sleep(Duration::from_secs(1)).await;
            producer.write(&mut there, &place()).await;
            commit(&mut there, "g", &input, 4).await;

            delete_records(&mut there, &input, 1).await;
            wait_for_offset(pair, "g", &input, Some(1)).await;
            wait_for_finding(pair, "such as group g").await;

            // The failover comes before the next round.
            delete_records(&mut there, &input, 3).await;
            pair.wait_until_copied(&input).await;
            pair.source.nodes.iter().for_each(|node| node.end_now(ProcessEnd::Kill));
            pair.alter(Action::Failover.request(MIRROR)).await;
            pair.until("the failover ends", |it| {
                it.topics.iter().all(|it| it.phase.as_str() == "failed-over")
            })
            .await;
            assert_eq!(committed(&mut here, "g").await[&input].0, 3);
        });
    });
}

#[test]
fn a_failover_beside_a_living_source_has_to_be_forced() {
    Seeds::new(1, 4).run(|seed| {
        run(seed, &[], async |pair| {
            let request = || Action::Failover.request(MIRROR);
            assert_eq!(obstacles(pair, request()).await, ["source"]);
            pair.alter(Action::Pause.request(MIRROR)).await;
            assert_eq!(obstacles(pair, request()).await, ["source"]);
            pair.until("the topic still follows", |it| it.topics[0].phase.as_str() == "paused").await;
            assert_eq!(obstacles(pair, AlterMirrorRequest { is_forced: true, ..request() }).await, [""; 0]);
            pair.until("the failover ends", |it| it.topics[0].phase.as_str() == "failed-over").await;
        });
    });
}

#[test]
fn a_source_lives_although_its_bootstrap_broker_is_down() {
    Seeds::new(1, 4).run(|seed| {
        let exec = Exec::new(seed);
        run_pair(&exec, [layouts(&exec)[1]; 2], async |pair| {
            pair.create_topic(EVENTS, 3, &[]).await;
            let (mut request, first) = (Action::Create.request(MIRROR), &pair.source.nodes[0]);
            request.source.bootstrap = vec![client_address(first).into()];
            pair.alter(request).await;
            pair.until("the topic is copied", |it| it.topics.len() == 1).await;
            pair.copy.exec.sleep(Duration::from_secs(5)).await;
            first.end(ProcessEnd::Kill).await;
            pair.copy.exec.sleep(Duration::from_secs(15)).await;
            assert_eq!(obstacles(&pair, Action::Failover.request(MIRROR)).await, ["source"]);
        });
    });
}

#[test]
fn a_failover_brings_no_deleted_topic_back_unasked() {
    Seeds::new(1, 4).run(|seed| {
        run(seed, &[], async |pair| {
            pair.create_topic("erased", 1, &[]).await;
            pair.wait_until_copied(&("erased".to_owned(), 0)).await;
            Caller::new(&pair.source).run(&To::Any, &topics::delete(&["erased".to_owned()], 5000)).await;
            pair.copy.exec.sleep(Duration::from_secs(15)).await;
            lose_source_and_restart(pair).await;
            let request = || Action::Failover.request(MIRROR);
            assert_eq!(obstacles(pair, request()).await, ["topic erased"]);
            let accepted = vec!["topic erased".into()];
            take_over(pair, AlterMirrorRequest { accepted, ..request() }, "failed-over").await;
        });
    });
}

#[test]
fn a_position_that_the_source_may_have_lost_outlasts_a_failover() {
    Seeds::new(1, 4).run(|seed| {
        run(seed, &[], async |pair| {
            let mut there = Caller::new(&pair.source);
            commit(&mut there, "g", &place(), 2).await;
            wait_for_offset(pair, "g", &place(), Some(2)).await;
            there.run(&To::Group("g"), &groups::delete("g")).await;
            wait_for_finding(pair, "has deleted or lost positions").await;
            lose_source_and_restart(pair).await;
            take_over(pair, Action::Failover.request(MIRROR), "failed-over").await;
            assert_eq!(committed(&mut Caller::new(&pair.copy), "g").await[&place()].0, 2);
        });
    });
}
