//! Sources that change their history. The copy stops with the reason, and keeps its records.

use super::{EVENTS, MIRROR, Pair, run_pair};
use crate::broker::ProcessEnd;
use crate::cluster::caller::{Caller, Log, To};
use crate::cluster::writer::{Producer, delete_records};
use crate::cluster::{ClusterLayout, FaultPlan};
use crate::exec::Exec;
use ringlog_admin::acls::{self, Acl, Pattern};
use ringlog_admin::mirrors::Action;
use ringlog_admin::partitions::{self, Isolation};
use ringlog_admin::{Place, topics};
use ringlog_security::acl::{AclOperation, PatternType, Permission, ResourceType};
use ringlog_seeds::Seeds;
use ringlog_wire::generated::AlterMirrorRequest;
use std::rc::Rc;
use std::time::Duration;

pub(super) const LAYOUT: ClusterLayout =
    ClusterLayout { brokers: 2, coordinators: 1, factor: 2, min_isr: 1, fault_plan: FaultPlan::Usual };

pub(super) fn place() -> Place {
    (EVENTS.to_owned(), 0)
}

pub(super) async fn write(pair: &Pair, batches: u64) {
    let mut there = Caller::new(&pair.source);
    let mut producer = Producer::start(&mut there, None).await;
    for _ in 0..batches {
        producer.write(&mut there, &place()).await;
    }
}

async fn read(pair: &Pair) -> Log {
    Caller::new(&pair.copy).read(&place(), Isolation::ReadUncommitted).await
}

/// Runs a scenario with a topic of one partition that is copied.
fn run(seed: u64, settings: &[(&str, &str)], scenario: impl AsyncFnOnce(&Rc<Pair>)) {
    run_pair(&Exec::new(seed), [LAYOUT; 2], async |pair| {
        pair.create_topic(EVENTS, 1, settings).await;
        write(&pair, 3).await;
        pair.create_mirror().await;
        pair.wait_until_copied(&place()).await;
        scenario(&pair).await;
    });
}

/// Lets the source change while the mirror is paused, and checks that the copy stops for a reason.
async fn check_stop(pair: &Pair, reason: &str, change: impl AsyncFnOnce()) {
    pair.alter(Action::Pause.request(MIRROR)).await;
    pair.copy.exec.sleep(Duration::from_secs(1)).await;
    let before = read(pair).await;
    change().await;
    pair.alter(Action::Resume.request(MIRROR)).await;
    let has_reason = |text: &str| text.contains(reason);
    pair.until(reason, |it| {
        it.topics[0].stopped_count == 1 && it.findings.iter().any(|it| has_reason(&it.text))
    })
    .await;
    pair.alter(AlterMirrorRequest { timeout_ms: 2000, quiet_ms: 100, ..Action::Promote.request(MIRROR) })
        .await;
    pair.copy.exec.sleep(Duration::from_secs(3)).await;
    pair.until("the promotion is refused", |it| it.topics[0].phase.as_str() == "copying").await;
    // The copy of a compacted topic may have dropped its own tombstones meanwhile.
    let after = read(pair).await;
    assert_eq!((after.start, after.end), (before.start, before.end));
    assert!(
        before.records.iter().all(|(offset, it)| it.value.is_none() || after.records.get(offset) == Some(it))
    );
}

#[test]
fn an_unclean_election_at_the_source_stops_the_copy() {
    Seeds::new(2, 8).run(|seed| {
        run(seed, &[], async |pair| {
            let leader = Caller::new(&pair.source).topic(EVENTS).await.partitions[0].leader_id;
            let [leader, follower] =
                [leader - 1, 2 - leader].map(|at| &pair.source.nodes[at.unsigned_abs() as usize]);
            follower.end(ProcessEnd::Stop).await;
            write(pair, 3).await;
            pair.wait_until_copied(&place()).await;
            check_stop(pair, "has lost or replaced records", async || {
                leader.end(ProcessEnd::Kill).await;
                follower.launch();
                let elect = async |caller: &mut Caller| {
                    caller.attempt(&To::Any, &partitions::elect(&[place()], true, 5000)).await;
                    (caller.topic(EVENTS).await.partitions[0].leader_id == follower.id()).then_some(())
                };
                Caller::new(&pair.source).until("the follower leads", elect).await;
                // The new history is shorter than the copy, or longer.
                write(pair, if seed % 2 == 0 { 10 } else { 1 }).await;
            })
            .await;
        });
    });
}

#[test]
fn a_topic_that_is_created_again_stops_the_copy() {
    Seeds::new(1, 4).run(|seed| {
        run(seed, &[], async |pair| {
            check_stop(pair, "created it again", async || {
                Caller::new(&pair.source).run(&To::Any, &topics::delete(&[EVENTS.to_owned()], 5000)).await;
                pair.create_topic(EVENTS, 1, &[]).await;
                write(pair, 10).await;
            })
            .await;
            // The advice works.
            Caller::new(&pair.copy).run(&To::Any, &topics::delete(&[EVENTS.to_owned()], 5000)).await;
            pair.wait_until_copied(&place()).await;
        });
    });
}

#[test]
fn only_a_source_that_has_its_topics_takes_acls_away() {
    let [revoked, lost, new] = ["User:a", "User:b", "User:c"].map(|user| Acl {
        principal: user.to_owned(),
        pattern: Pattern {
            resource_type: ResourceType::Topic.code(),
            name: EVENTS.to_owned(),
            pattern_type: PatternType::Literal.code(),
        },
        operation: AclOperation::Read.code(),
        permission: Permission::Allow.code(),
        host: "*".to_owned(),
    });
    Seeds::new(1, 4).run(|seed| {
        run(seed, &[], async |pair| {
            let once_copied = async |holds: &dyn Fn(&Vec<Acl>) -> bool| {
                let list = async |caller: &mut Caller| {
                    caller.attempt(&To::Any, &acls::list(None)).await.filter(holds)
                };
                Caller::new(&pair.copy).until("the ACLs follow", list).await
            };
            let (mut there, mut request) = (Caller::new(&pair.source), Action::Update.request(MIRROR));
            request.rules.copies_acls = 1;
            pair.alter(request).await;
            there.run(&To::Any, &acls::add(&[revoked.clone(), lost.clone()])).await;
            once_copied(&|all| all.len() == 2).await;
            there.run(&To::Any, &acls::remove(std::slice::from_ref(&revoked))).await;
            once_copied(&|all| all.len() == 1).await;

            // The source looks as if it had started empty, and clients had begun to use it.
            there.run(&To::Any, &topics::delete(&[EVENTS.to_owned()], 5000)).await;
            pair.create_topic("later", 1, &[]).await;
            pair.until("the new topic is copied", |it| it.topics.len() == 2).await;
            there.run(&To::Any, &acls::remove(std::slice::from_ref(&lost))).await;
            there.run(&To::Any, &acls::add(std::slice::from_ref(&new))).await;
            assert!(once_copied(&|all| all.contains(&new)).await.contains(&lost));
            pair.until("the ACL is reported", |it| {
                it.findings.iter().any(|it| it.text.contains("keeps 1 ACL"))
            })
            .await;

            Caller::new(&pair.copy).run(&To::Any, &topics::delete(&[EVENTS.to_owned()], 5000)).await;
            once_copied(&|all| !all.contains(&lost)).await;
        });
    });
}

#[test]
fn records_that_were_deleted_too_soon_are_skipped_only_on_request() {
    Seeds::new(1, 6).run(|seed| {
        run(seed, &[], async |pair| {
            let mut there = Caller::new(&pair.source);
            check_stop(pair, "before they were copied", async || {
                write(pair, 3).await;
                let end = there.range(&place()).await.1;
                delete_records(&mut there, &place(), end - 1).await;
            })
            .await;
            let mut request = Action::Update.request(MIRROR);
            request.rules.skip_deleted = Some(EVENTS.into());
            pair.alter(request).await;
            pair.copy.exec.sleep(Duration::from_secs(3)).await;
            pair.alter(Action::Resume.request(MIRROR)).await;
            pair.wait_until_copied(&place()).await;
            assert_eq!(read(pair).await, there.read(&place(), Isolation::ReadUncommitted).await);
        });
    });
}

#[test]
fn tombstones_that_may_be_gone_stop_the_copy() {
    let settings = [
        ("cleanup.policy", "compact"),
        ("min.cleanable.dirty.ratio", "0.0"),
        ("delete.retention.ms", "8000"),
        ("max.compaction.lag.ms", "1000"),
    ];
    Seeds::new(1, 4).run(|seed| {
        run(seed, &settings, async |pair| {
            pair.copy.exec.sleep(Duration::from_secs(5)).await;
            check_stop(pair, "may lack tombstones", async || {
                write(pair, 30).await;
                pair.copy.exec.sleep(Duration::from_secs(12)).await;
                // This batch closes the segment before it, which can then be compacted.
                write(pair, 1).await;
                pair.copy.exec.sleep(Duration::from_secs(3)).await;
            })
            .await;
        });
    });
}
