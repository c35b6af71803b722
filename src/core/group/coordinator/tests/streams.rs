//! Tests of streams groups. The topology has one subtopology, which reads `t` and has a changelog.

use super::consumer::id;
use super::*;
use crate::{StreamsHeartbeat, StreamsSettingsTable};
use ringlog_base::SortedSet;
use ringlog_base::memory::Pool;
use ringlog_conf::streams::StreamsSettings;
use ringlog_streams::StatusCode;
use ringlog_wire::generated::streams_group_describe_response::DescribedGroup;
use ringlog_wire::generated::streams_group_heartbeat_request::{
    Endpoint, Subtopology, TaskIds, TaskOffset, TopicInfo, Topology,
};
use ringlog_wire::generated::{
    StreamsGroupHeartbeatRequest as Request, StreamsGroupHeartbeatResponse as Response,
};
use std::sync::Arc;

/// The end offset of a changelog that is too long for a move without a warm-up.
const LONG: i64 = 1_000_000;

fn with_tasks(count: i32, memory: Arc<Pool>) -> Bench {
    let default = StreamsSettings { initial_delay_ms: 0, assignment_interval_ms: 0, ..Default::default() };
    let streams = Arc::new(StreamsSettingsTable { default, ..Default::default() });
    let mut bench = Bench::with(GroupSettings { streams, memory, ..GroupSettings::default() });
    let topics = ["t", "log"].into_iter().map(|name| (name.into(), (id(name), count))).collect();
    bench.step(GroupEvent::Specific(TopicChange::Updated(Arc::new(topics))));
    bench
}

/// A thread of Kafka Streams, alone in its process.
struct Thread {
    /// The fields that each heartbeat has.
    request: Request,
    changelog: &'static str,
    /// The active, standby and warm-up tasks.
    tasks: [Vec<i32>; 3],
}

impl Thread {
    fn new(id: &str) -> Self {
        let (group_id, member_id, process_id) = (GROUP.into(), id.into(), Some(id.into()));
        let request =
            Request { group_id, member_id, process_id, rebalance_timeout_ms: 20_000, ..Default::default() };
        Thread { request, changelog: "log", tasks: Default::default() }
    }

    fn topology(&self) -> Topology {
        let state_changelog_topics = vec![TopicInfo { name: self.changelog.into(), ..Default::default() }];
        let (subtopology_id, source_topics) = ("0".into(), vec!["t".into()]);
        let only =
            Subtopology { subtopology_id, source_topics, state_changelog_topics, ..Default::default() };
        Topology { epoch: 0, subtopologies: vec![only] }
    }

    /// Sends a heartbeat, and ignores what the response demands.
    fn send(&self, bench: &mut Bench) -> Response {
        let entry = |task: &i32| TaskIds { subtopology_id: "0".into(), partitions: vec![*task] };
        let [active_tasks, standby_tasks, warmup_tasks] =
            self.tasks.each_ref().map(|it| Some(it.iter().map(entry).collect()));
        let topology = (self.request.member_epoch == 0).then(|| self.topology());
        let request = Request { active_tasks, standby_tasks, warmup_tasks, topology, ..self.request.clone() };
        let heartbeat = StreamsHeartbeat::new(request, 1, ClientIdentity::default()).unwrap();
        let question = bench.ask(GroupOp::StreamsHeartbeat(Box::new(heartbeat)));
        match bench.reply(question) {
            Some(GroupReply::StreamsHeartbeat(reply)) => reply.response,
            other => panic!("no answer to a heartbeat: {other:?}"),
        }
    }

    /// Sends a heartbeat, and obeys the response. Returns whether the thread is told to shut down.
    fn beat(&mut self, bench: &mut Bench) -> bool {
        let it = self.send(bench);
        assert_eq!(it.error_code, 0, "{it:?}");
        self.request.member_epoch = it.member_epoch;
        for (own, list) in self.tasks.iter_mut().zip([it.active_tasks, it.standby_tasks, it.warmup_tasks]) {
            if let Some(list) = list {
                *own = list.into_iter().flat_map(|it| it.partitions).collect();
            }
        }
        it.status.iter().flatten().any(|it| it.status_code == StatusCode::ShutdownApplication as i8)
    }

    fn leave(&mut self, bench: &mut Bench, epoch: i32) {
        self.request.member_epoch = epoch;
        self.beat(bench);
    }

    /// Reports the same offset and end for all warm-up tasks from now on.
    fn report(&mut self, offset: i64, end: i64) {
        [self.request.task_offsets, self.request.task_end_offsets] =
            [offset, end].map(|it| Some(offsets(self.tasks[2].iter().copied(), it)));
    }
}

fn offsets(tasks: impl Iterator<Item = i32>, offset: i64) -> Vec<TaskOffset> {
    tasks.map(|partition| TaskOffset { subtopology_id: "0".into(), partition, offset }).collect()
}

impl Bench {
    /// Lets threads send heartbeats for five seconds, in which all changelogs end at `end`. Returns the numbers of the last
    /// thread's active and warm-up tasks.
    fn run_threads(&mut self, threads: &mut [Thread], end: i64) -> (usize, usize) {
        for _ in 0..10 {
            threads.iter_mut().for_each(|thread| _ = thread.beat(self));
            for lookups in self.jobs.iter_mut().filter_map(GroupJob::lookups) {
                assert!(lookups.len() <= 1000);
                lookups.iter_mut().for_each(|it| it.offsets = Some(0..end));
            }
            self.run_jobs();
            self.pass(500);
        }
        let [active, _, warmup] = &threads.last().unwrap().tasks;
        (active.len(), warmup.len())
    }

    fn described(&self) -> DescribedGroup {
        let Some(Group::Streams(group)) = self.coordinator.groups.get(GROUP) else {
            panic!("no streams group")
        };
        group.describe()
    }

    /// Compacts the log, and lets a new coordinator load it.
    fn change_coordinator(&mut self) {
        let (topics, mut keys) = (self.coordinator.topics.clone(), SortedSet::new());
        self.log.reverse();
        self.log.retain(|record| keys.insert(record.key.to_vec()));
        self.log.reverse();
        self.restart();
        self.step(GroupEvent::Specific(TopicChange::Updated(topics)));
    }

    fn commit_task(&mut self, (member, epoch): (&str, i32), task: i32, offset: i64) -> ErrorCode {
        let mut request = commit(member, epoch, offset);
        request.topics[0].partitions[0].partition_index = task;
        let question = self.ask(GroupOp::Commit { request, version: 9, user: Holder::named("user") });
        match self.reply(question) {
            Some(GroupReply::Commit(response)) => code(response.topics[0].partitions[0].error_code),
            other => panic!("no answer to a commit: {other:?}"),
        }
    }
}

/// A group of four tasks, of which the second thread warms two up.
fn warming(memory: Arc<Pool>) -> (Bench, [Thread; 2]) {
    let (mut bench, mut threads) = (with_tasks(4, memory), ["a", "b"].map(Thread::new));
    assert_eq!(bench.run_threads(&mut threads, LONG), (0, 2));
    (bench, threads)
}

#[test]
fn a_task_moves_when_it_has_caught_up_even_if_its_member_knows_no_end() {
    for end in [LONG, i64::MAX] {
        let (mut bench, mut threads) = warming(Pool::unlimited());
        threads[1].report(LONG - 10_001, end);
        assert_eq!(bench.run_threads(&mut threads, LONG), (0, 2));
        threads[1].report(LONG - 10_000, end);
        assert_eq!(bench.run_threads(&mut threads, LONG), (2, 0));
        threads[0].beat(&mut bench);
        assert!(bench.jobs.is_empty(), "a group at rest looks nothing up");
    }
}

#[test]
fn thousands_of_tasks_with_little_state_move_within_seconds() {
    let (mut bench, mut threads) = (with_tasks(3000, Pool::unlimited()), ["a", "b"].map(Thread::new));
    assert_eq!(bench.run_threads(&mut threads, 10_001), (0, 2));
    assert_eq!(bench.run_threads(&mut threads, 10_000), (1500, 0));
}

#[test]
fn an_instance_that_returns_with_its_state_gets_all_of_its_tasks_back_together() {
    let (mut bench, mut threads) = (with_tasks(200, Pool::unlimited()), ["a", "b"].map(Thread::new));
    threads[1].request.task_offsets = Some(offsets(50..150, LONG - 1));
    bench.run_threads(&mut threads, LONG);
    assert_eq!(threads[1].tasks[0], Vec::from_iter(50..150));
}

#[test]
fn a_table_on_its_source_topic_has_caught_up_at_the_committed_offset() {
    let mut bench = with_tasks(2, Pool::unlimited());
    let mut threads = ["a", "b"].map(|id| Thread { changelog: "t", ..Thread::new(id) });
    for task in 0..2 {
        assert_eq!(bench.commit_task(("", -1), task, LONG / 2), ErrorCode::None);
    }
    assert_eq!(bench.run_threads(&mut threads, LONG), (0, 1));
    threads[1].report(LONG / 2, i64::MAX);
    assert_eq!(bench.run_threads(&mut threads, LONG), (1, 0));
}

#[test]
fn a_new_coordinator_has_the_same_group_and_asks_once_for_the_reports() {
    let (mut bench, mut threads) = warming(Pool::unlimited());
    let before = bench.described();
    bench.change_coordinator();
    threads[0].beat(&mut bench);
    assert_eq!(code(threads[1].send(&mut bench).error_code), ErrorCode::CoordinatorLoadInProgress);
    assert_eq!(bench.run_threads(&mut threads, LONG), (0, 2));
    assert_eq!(bench.described(), before);
}

#[test]
fn a_member_without_room_for_its_report_gets_its_tasks_cold() {
    let (mut bench, mut threads) = warming(Pool::new(200_000));
    threads[1].request.task_offsets = Some(offsets(0..10_000, 1));
    assert_eq!(bench.run_threads(&mut threads, LONG), (2, 0));
    assert!(bench.described().members[1].task_offsets.is_empty());
}

#[test]
fn a_request_to_shut_down_outlives_the_coordinator_and_spares_later_members() {
    let mut bench = with_tasks(4, Pool::unlimited());
    let [mut failing, mut present, mut later, mut successor] = ["a", "b", "c", "d"].map(Thread::new);
    (present.request.instance_id, successor.request.instance_id) = (Some("i".into()), Some("i".into()));
    assert!(!present.beat(&mut bench));
    failing.request.shutdown_application = true;
    failing.report(0, 0);
    assert!(failing.beat(&mut bench));
    bench.change_coordinator();
    assert!(!later.beat(&mut bench) && failing.beat(&mut bench) && !later.beat(&mut bench));
    assert!(present.beat(&mut bench));
    present.leave(&mut bench, -2);
    assert!(!successor.beat(&mut bench));
    bench.change_coordinator();
    assert!(!successor.beat(&mut bench));
    assert_eq!(successor.tasks, present.tasks);
}

#[test]
fn a_lost_job_is_ordered_again_and_no_job_outlasts_an_empty_group() {
    let (mut bench, [mut first, second]) = (with_tasks(3000, Pool::unlimited()), ["a", "b"].map(Thread::new));
    first.beat(&mut bench);
    bench.jobs.clear();
    first.beat(&mut bench);
    first.beat(&mut bench);
    assert_eq!(bench.jobs.len(), 1);
    first.leave(&mut bench, -1);
    let empty = bench.described();
    bench.run_jobs();
    assert_eq!(bench.described(), empty);
    assert_eq!(bench.run_threads(&mut [second], LONG), (3000, 0));
}

#[test]
fn a_member_that_keeps_revoked_tasks_is_fenced_after_its_rebalance_timeout() {
    let (mut bench, mut threads) = warming(Pool::unlimited());
    threads[1].report(LONG, LONG);
    threads[1].beat(&mut bench);
    for _ in 0..4 {
        assert_eq!(threads[0].send(&mut bench).error_code, 0);
        assert_eq!(bench.run_threads(&mut threads[1..], LONG), (0, 2));
    }
    assert_eq!(code(threads[0].send(&mut bench).error_code), ErrorCode::UnknownMemberId);
    assert_eq!(bench.run_threads(&mut threads[1..], LONG), (4, 0));
}

#[test]
fn a_commit_with_an_older_epoch_counts_only_for_tasks_that_have_stayed() {
    let (mut bench, mut threads) = warming(Pool::unlimited());
    let sender = ("a", threads[0].request.member_epoch);
    bench.run_threads(&mut threads, 0);
    let errors = threads.map(|thread| bench.commit_task(sender, thread.tasks[0][0], 1));
    assert_eq!(errors, [ErrorCode::None, ErrorCode::StaleMemberEpoch]);
}

#[test]
fn a_group_takes_another_topology_when_no_member_runs_and_the_offsets_stay() {
    for epoch in [-1, -2] {
        let (mut bench, mut old) = (with_tasks(4, Pool::unlimited()), Thread::new("a"));
        old.request.instance_id = Some("i".into());
        old.beat(&mut bench);
        let zombie = ("a", old.request.member_epoch);
        assert_eq!(bench.commit_task(zombie, 0, 7), ErrorCode::None);
        let (mut changed, end) = (Thread { changelog: "t", ..Thread::new("c") }, bench.end());
        assert_eq!(
            (code(changed.send(&mut bench).error_code), bench.end()),
            (ErrorCode::InvalidRequest, end)
        );
        old.leave(&mut bench, epoch);
        let (mut huge, before) =
            (Thread { changelog: "t", ..Thread::new("d") }, (bench.described(), bench.end()));
        huge.request.process_id = Some("p".repeat(30_000).into());
        let limit = std::mem::replace(&mut bench.coordinator.settings.record_bytes_max, 20_000);
        assert_ne!(huge.send(&mut bench).error_code, 0);
        assert_eq!((bench.described(), bench.end()), before, "a member that is refused changes nothing");
        bench.coordinator.settings.record_bytes_max = limit;
        changed.beat(&mut bench);
        assert!(changed.request.member_epoch > zombie.1 && changed.tasks[0].len() == 4);
        let described = bench.described();
        assert_ne!(described.topology, before.0.topology);
        bench.change_coordinator();
        changed.beat(&mut bench);
        assert_eq!(bench.described(), described);
        assert_eq!(bench.commit_task(zombie, 0, 8), ErrorCode::UnknownMemberId);
        assert_eq!(bench.committed(GROUP), 7);
    }
}

#[test]
fn no_standby_task_moves_until_the_siblings_of_a_lost_thread_have_proved_alive() {
    let (mut bench, mut threads) =
        (with_tasks(24, Pool::unlimited()), ["a1", "a2", "b1", "b2", "c1", "c2"].map(Thread::new));
    Arc::make_mut(&mut bench.coordinator.settings.streams).default.standbys = 1;
    threads.iter_mut().for_each(|it| it.request.process_id = Some(it.request.member_id.as_str()[..1].into()));
    bench.run_threads(&mut threads, 0);
    let [lost, others @ ..] = &mut threads;
    let before = others.each_ref().map(|it| it.tasks.concat());
    lost.leave(&mut bench, -1);
    bench.run_threads(others, LONG);
    for (thread, had) in others.iter().zip(before) {
        assert!(had.iter().all(|task| thread.tasks.concat().contains(task)), "{had:?} {:?}", thread.tasks);
    }
    let epoch = bench.described().group_epoch;
    (0..4).for_each(|_| _ = bench.run_threads(others, LONG));
    assert_eq!(bench.described().group_epoch, epoch + 1);
}

#[test]
fn the_standbys_take_over_from_a_static_member_that_returns_without_its_state() {
    for (offset, expected) in [(LONG, (2, 0)), (0, (0, 2))] {
        let (mut bench, mut threads) = (with_tasks(4, Pool::unlimited()), ["a", "b"].map(Thread::new));
        Arc::make_mut(&mut bench.coordinator.settings.streams).default.standbys = 1;
        threads[1].request.instance_id = Some("i".into());
        assert_eq!(bench.run_threads(&mut threads, 0), (2, 0));
        threads[0].request.task_offsets = Some(offsets(threads[0].tasks[1].iter().copied(), LONG));
        threads[0].beat(&mut bench);
        threads[1].leave(&mut bench, -2);
        let task_offsets = Some(offsets(0..4, offset));
        let request =
            Request { member_id: "c".into(), member_epoch: 0, task_offsets, ..threads[1].request.clone() };
        threads[1] = Thread { request, ..Thread::new("c") };
        threads[1].beat(&mut bench);
        assert_eq!(threads[1].tasks[0].len(), expected.0);
        assert_eq!(bench.run_threads(&mut threads, LONG), expected);
        assert_eq!(threads[0].tasks[0].len(), 4 - expected.0);
        threads[1].report(LONG, LONG);
        assert_eq!(bench.run_threads(&mut threads, LONG), (2, 0));
    }
}

#[test]
fn an_empty_group_becomes_a_classic_group_and_back_and_the_offsets_stay() {
    let (mut bench, mut threads) = warming(Pool::unlimited());
    assert_eq!(bench.commit_task(("a", threads[0].request.member_epoch), 0, 7), ErrorCode::None);
    threads.iter_mut().for_each(|thread| thread.leave(&mut bench, -1));
    let mut changed = Thread { changelog: "t", ..Thread::new("c") };
    let (members, _) = bench.stable(1);
    assert_eq!(code(changed.send(&mut bench).error_code), ErrorCode::GroupIdNotFound);
    bench.leave(&[(&members[0], None)]);
    changed.beat(&mut bench);
    bench.change_coordinator();
    assert_eq!(bench.run_threads(&mut [changed], LONG), (4, 0));
    assert_eq!(bench.coordinator.offsets.get(GROUP, "t", 0).map(|it| it.offset), Some(7));
}

#[test]
fn interactive_queries_find_each_partition_and_each_instance_once_while_tasks_move() {
    let (mut bench, mut threads) = (with_tasks(3000, Pool::unlimited()), Vec::new());
    for (id, port) in [("a", 1), ("b", 1), ("c", 2)] {
        let mut thread = Thread::new(id);
        thread.request.user_endpoint = Some(Endpoint { host: "host".into(), port });
        (thread.request.process_id, thread.request.endpoint_information_epoch) = (Some("one".into()), -1);
        threads.push(thread);
    }
    let counts = |thread: &Thread, bench: &mut Bench| {
        let response = thread.send(bench);
        assert_eq!(response.partitions_by_user_endpoint.is_none(), response.endpoint_information_epoch == -1);
        let all = response.partitions_by_user_endpoint?.into_iter();
        Some(Vec::from_iter(all.map(|it| it.active_partitions.first().map_or(0, |it| it.partitions.len()))))
    };
    bench.run_threads(&mut threads[..2], 0);
    threads[2].beat(&mut bench);
    bench.run_jobs();
    assert_eq!(counts(&threads[0], &mut bench), Some(vec![2500, 500]));
    bench.run_threads(&mut threads, 0);
    assert_eq!(counts(&threads[0], &mut bench), Some(vec![2000, 1000]));
    threads[2].leave(&mut bench, -1);
    assert_eq!(counts(&threads[0], &mut bench), None);
    bench.run_jobs();
    assert_eq!(counts(&threads[0], &mut bench), Some(vec![3000]));
}

#[test]
fn only_a_member_without_tasks_is_told_that_the_assignment_is_delayed() {
    let (mut bench, [running, warming]) = warming(Pool::unlimited());
    Arc::make_mut(&mut bench.coordinator.settings.streams).default.assignment_interval_ms = 15_000;
    let statuses = [Thread::new("c"), running, warming]
        .map(|it| it.send(&mut bench).status.unwrap().pop().map(|it| it.status_code));
    assert_eq!(statuses, [Some(StatusCode::AssignmentDelayed as i8), None, None]);
}

#[test]
fn operators_see_assigned_partitions_without_a_commit() {
    let (mut bench, mut thread) = (with_tasks(4, Pool::unlimited()), Thread::new("a"));
    let listed = |bench: &Bench, mut skip| {
        let mut list = Vec::new();
        bench.coordinator.view().list_committed_offsets(
            crate::Listing { activity: crate::Activity::HasMembers, group: None },
            0,
            &mut skip,
            2,
            &mut list,
        );
        Vec::from_iter(list.iter().map(|it| (it.partition, it.offset)))
    };
    thread.beat(&mut bench);
    assert_eq!(listed(&bench, 3), [(3, -1)]);
    bench.commit_task(("a", thread.request.member_epoch), 1, 7);
    assert_eq!([0, 2, 4].map(|skip| listed(&bench, skip)).concat(), [(0, -1), (2, -1), (3, -1), (1, 7)]);
}

#[test]
fn operators_see_the_members_that_have_no_partition() {
    let mut bench = with_tasks(1, Pool::unlimited());
    for name in ["a", "b", "c"] {
        Thread::new(name).beat(&mut bench);
    }
    let (listing, mut list) =
        (crate::Listing { activity: crate::Activity::HasMembers, group: None }, Vec::new());
    bench.coordinator.view().list_committed_offsets(listing, 0, &mut 0, 9, &mut list);
    assert_eq!(Vec::from_iter(list.iter().map(|it| it.members)), [Some(3)]);
}
