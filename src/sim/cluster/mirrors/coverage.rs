//! Topics and groups that a mirror selects, but doesn't copy. No takeover succeeds until they are accepted by name.

use super::histories::{LAYOUT, place, run};
use super::{EVENTS, MIRROR, Pair, run_pair};
use crate::broker::ProcessEnd;
use crate::cluster::ClusterLayout;
use crate::cluster::caller::{Caller, To};
use crate::cluster::writer::{Producer, commit, committed, delete_records};
use crate::exec::Exec;
use ringlog_admin::mirrors::{self, Action};
use ringlog_admin::{groups, topics};
use ringlog_base::{NodeId, PartitionIndex};
use ringlog_cluster::{Command, Reassignment};
use ringlog_seeds::Seeds;
use ringlog_wire::generated::AlterMirrorRequest;
use std::time::Duration;

async fn until_left_out(pair: &Pair, subjects: &[&str]) {
    pair.until(&format!("{subjects:?} are left out"), |mirror| {
        let left_out = mirror.coverage.iter().filter(|it| it.state.as_str() == "left out");
        left_out.map(|it| it.subject.as_str()).eq(subjects.iter().copied())
    })
    .await;
}

/// Returns whether the first topic takes writes afterwards.
async fn takes_over(pair: &Pair, request: AlterMirrorRequest, accepted: &[&str]) -> bool {
    let accepted = accepted.iter().map(|it| (*it).into()).collect();
    pair.alter(AlterMirrorRequest { accepted, timeout_ms: 4000, quiet_ms: 100, ..request }).await;
    pair.copy.exec.sleep(Duration::from_secs(6)).await;
    pair.until("the mirror is described", |_| true).await.topics[0].phase.as_str() != "copying"
}

async fn run_trial(pair: &Pair) {
    commit(&mut Caller::new(&pair.copy), "g", &place(), 3).await;
    commit(&mut Caller::new(&pair.source), "g", &place(), 1).await;
}

#[test]
fn a_trial_under_the_name_of_a_group_prevents_the_promotion_until_it_is_undone() {
    Seeds::new(1, 6).run(|seed| {
        run(seed, &[], async |pair| {
            run_trial(pair).await;
            assert!(!takes_over(pair, Action::Promote.request(MIRROR), &["group other", "groups"]).await);
            until_left_out(pair, &["group g"]).await;
            let mut here = Caller::new(&pair.copy);
            here.run(&To::Group("g"), &groups::delete("g")).await;
            until_left_out(pair, &[]).await;
            assert!(takes_over(pair, Action::Promote.request(MIRROR), &[]).await);
            assert_eq!(committed(&mut here, "g").await[&place()].0, 1);
        });
    });
}

#[test]
fn a_failover_knows_what_is_left_out_after_both_clusters_have_crashed() {
    Seeds::new(1, 6).run(|seed| {
        run(seed, &[], async |pair| {
            let namesake = topics::create(topics::new_topic("taken", 1, 2, &[]), false, 5000);
            Caller::new(&pair.copy).run(&To::Any, &namesake).await;
            pair.create_topic("taken", 1, &[]).await;
            run_trial(pair).await;
            until_left_out(pair, &["group g", "topic taken"]).await;
            for node in pair.source.nodes.iter().chain(&pair.copy.nodes) {
                node.end(ProcessEnd::Kill).await;
            }
            pair.copy.nodes.iter().for_each(crate::broker::SimNode::launch);
            pair.copy.exec.sleep(Duration::from_secs(30)).await;
            let failover = || Action::Failover.request(MIRROR);
            assert!(!takes_over(pair, failover(), &["group g"]).await);
            assert!(!takes_over(pair, failover(), &["topic taken"]).await);
            assert!(takes_over(pair, failover(), &["group g", "topic taken"]).await);
        });
    });
}

#[test]
fn only_a_whole_promotion_ends_a_mirror() {
    Seeds::new(1, 4).run(|seed| {
        run(seed, &[], async |pair| {
            let (mut here, second) = (Caller::new(&pair.copy), ("second".to_owned(), 0));
            pair.create_topic(&second.0, 1, &[]).await;
            pair.wait_until_copied(&second).await;
            let partial =
                AlterMirrorRequest { topics: vec![EVENTS.into()], ..Action::Promote.request(MIRROR) };
            assert!(takes_over(pair, partial, &[]).await);
            here.run(&To::Any, &topics::delete(std::slice::from_ref(&second.0), 5000)).await;
            pair.copy.exec.sleep(Duration::from_secs(1)).await;
            pair.wait_until_copied(&second).await;
            takes_over(pair, Action::Promote.request(MIRROR), &[]).await;
            pair.create_topic("third", 1, &[]).await;
            here.run(&To::Any, &topics::delete(&[EVENTS.to_owned()], 5000)).await;
            until_left_out(pair, &["topic events", "topic third"]).await;
            assert_eq!(here.run(&To::Any, &mirrors::describe(None, false)).await[0].topics.len(), 1);
        });
    });
}

#[test]
fn a_position_and_a_purge_wait_for_the_results_in_other_topics() {
    Seeds::new(1, 6).run(|seed| {
        run(seed, &[], async |pair| {
            let (mut here, mut there) = (Caller::new(&pair.copy), Caller::new(&pair.source));
            let (input, mut producer) =
                (("g-repartition".to_owned(), 0), Producer::start(&mut there, None).await);
            let after = async |seconds, here: &mut Caller| {
                pair.copy.exec.sleep(Duration::from_secs(seconds)).await;
                (committed(here, "g").await[&input].0, here.range(&input).await.0)
            };
            let of_results =
                |action: Action| AlterMirrorRequest { topics: vec![EVENTS.into()], ..action.request(MIRROR) };
            pair.create_topic(&input.0, 1, &[]).await;
            producer.write(&mut there, &input).await;
            commit(&mut there, "g", &input, 0).await;
            pair.alter(of_results(Action::Pause)).await;
            assert_eq!(after(15, &mut here).await, (0, 0));
            producer.write(&mut there, &place()).await;
            commit(&mut there, "g", &input, 1).await;
            delete_records(&mut there, &input, 1).await;
            assert_eq!(after(15, &mut here).await, (0, 0));
            pair.alter(of_results(Action::Resume)).await;
            assert_eq!(after(10, &mut here).await, (1, 0));
        });
    });
}

#[test]
fn groups_without_a_coordinator_at_the_source_prevent_the_promotion() {
    Seeds::new(1, 6).run(|seed| {
        run_pair(&Exec::new(seed), [ClusterLayout { factor: 1, ..LAYOUT }, LAYOUT], async |pair| {
            let mut source = Caller::new(&pair.source);
            pair.create_topic(EVENTS, 1, &[]).await;
            pair.create_mirror().await;
            pair.wait_until_copied(&place()).await;
            pair.alter(Action::Pause.request(MIRROR)).await;
            pair.source.exec.sleep(Duration::from_secs(10)).await;
            commit(&mut source, "g", &place(), 0).await;
            let coordinator = source.topic("__consumer_offsets").await.partitions[0].leader_id;
            let other = Some(vec![NodeId(3 - coordinator)]);
            let moves =
                vec![Reassignment { topic: EVENTS.into(), partition: PartitionIndex(0), replicas: other }];
            let shard = pair.source.nodes[0].first_shard().expect("the broker runs");
            shard.command(Command::Reassign { moves, factor_may_change: false }).await;
            pair.source.exec.sleep(Duration::from_secs(10)).await;
            let node = pair.source.nodes.iter().find(|it| it.id() == coordinator).expect("it is a node");
            node.end(ProcessEnd::Stop).await;
            pair.alter(Action::Resume.request(MIRROR)).await;
            pair.until("the groups are missed", |it| {
                it.findings.iter().any(|it| it.text.contains("lack of a leader"))
            })
            .await;
            assert!(!takes_over(&pair, Action::Promote.request(MIRROR), &[]).await);
            node.launch();
            pair.source.exec.sleep(Duration::from_secs(20)).await;
            assert!(takes_over(&pair, Action::Promote.request(MIRROR), &[]).await);
            assert_eq!(committed(&mut Caller::new(&pair.copy), "g").await[&place()].0, 0);
        });
    });
}
