//! Tests of the memory limit that all groups share.

use super::*;
use ringlog_base::memory::Pool;
use std::sync::Arc;

const NO_ROOM: ErrorCode = ErrorCode::CoordinatorNotAvailable;

fn with_pool(limit: usize) -> (Bench, Arc<Pool>) {
    let memory = Pool::new(limit);
    (Bench::with(GroupSettings { memory: memory.clone(), ..GroupSettings::default() }), memory)
}

impl Bench {
    /// Commits an offset with 1,000 bytes of metadata for a group without members.
    fn commit_for(&mut self, user: &str, group: &str, partition: i32) -> ErrorCode {
        let mut request = OffsetCommitRequest { group_id: group.into(), ..commit("", -1, 7) };
        request.topics[0].partitions[0].partition_index = partition;
        request.topics[0].partitions[0].committed_metadata = Some("m".repeat(1000).into());
        let question = self.ask(GroupOp::Commit { request, version: 9, user: Holder::named(user) });
        match self.reply(question) {
            Some(GroupReply::Commit(response)) => code(response.topics[0].partitions[0].error_code),
            other => panic!("no answer to a commit: {other:?}"),
        }
    }

    /// Creates groups, and then adds offsets to the first group, until both are refused. Returns the number of groups.
    fn flood(&mut self, user: &str) -> usize {
        let groups = (0..1000).find(|nth| self.commit_for(user, &format!("{user}-{nth}"), 0) == NO_ROOM);
        assert!((1..1000).any(|partition| self.commit_for(user, &format!("{user}-0"), partition) == NO_ROOM));
        groups.expect("the pool has a limit")
    }

    /// Lets the only member of the group rebalance and commit.
    fn rebalance_and_commit(&mut self, member: &Str) {
        let question = self.join_with(9, join(member));
        let joined = self.joined(question);
        assert_eq!(joined.error_code, 0);
        let question = self.sync(member, joined.generation_id, &[(member, b"share")]);
        assert_eq!(self.synced(question).error_code, 0);
        assert_eq!(self.commit_as(9, commit(member, joined.generation_id, 5)), ErrorCode::None);
    }
}

#[test]
fn a_flood_leaves_room_for_other_users_and_for_the_groups_that_exist() {
    let (mut bench, pool) = with_pool(200_000);
    let (ids, _) = bench.stable(1);
    bench.rebalance_and_commit(&ids[0]);
    // The member's requests have no principal, so the flood comes from the member's own user.
    assert!(bench.flood("") > 20);
    bench.rebalance_and_commit(&ids[0]);
    let question = bench.join_with(9, JoinGroupRequest { group_id: "new".into(), ..join("") });
    assert_eq!(code(bench.joined(question).error_code), NO_ROOM);
    assert_eq!(bench.commit_for("", "-0", 0), ErrorCode::None, "an offset is replaced");
    assert!(bench.flood("alice") > 2);
    assert!(pool.used() <= pool.limit());
}

#[test]
fn groups_load_and_work_when_they_exceed_a_lowered_limit() {
    let (mut bench, before) = with_pool(200_000);
    let (ids, _) = bench.stable(1);
    bench.rebalance_and_commit(&ids[0]);
    let groups = bench.flood("mallory");
    let pool = Pool::new(20_000);
    bench.coordinator.settings.memory = pool.clone();
    bench.restart();
    assert!(before.used() == 0 && pool.used() > 100_000);
    assert_eq!(bench.committed(&format!("mallory-{}", groups - 1)), 7);
    bench.rebalance_and_commit(&ids[0]);
    bench.new_member();
    assert_eq!(bench.commit_for("alice", "new", 0), NO_ROOM);
}

#[test]
fn an_assignment_that_does_not_fit_is_refused() {
    let (mut bench, pool) = with_pool(50_000);
    let (ids, _) = bench.stable(1);
    let question = bench.join_with(9, join(&ids[0]));
    let generation = bench.joined(question).generation_id;
    let question = bench.sync(&ids[0], generation, &[(&ids[0], &[0; 50_000])]);
    assert_eq!(code(bench.synced(question).error_code), NO_ROOM);
    assert!(pool.used() < 20_000);
}

#[test]
fn groups_that_are_gone_have_returned_their_memory() {
    let (mut bench, pool) = with_pool(100_000);
    bench.stable(2);
    bench.flood("mallory");
    bench.ask(GroupOp::Delete { group: "mallory-1".into() });
    bench.step(GroupEvent::Specific(TopicChange::Deleted(vec!["t".into()])));
    bench.pass(700_000);
    assert_eq!((bench.coordinator.groups.iter().count(), pool.used()), (0, 0));
}
