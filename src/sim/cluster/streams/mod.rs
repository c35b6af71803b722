//! A streams group whose members come, go and lose responses, while the cluster suffers faults. No task ever has two
//! owners, no process has a task twice, and after the faults the tasks end up balanced without moving cold.

mod member;

use super::caller::{Caller, To};
use super::mirrors::{set, settings_of};
use super::{Cluster, ClusterLayout, faults, run_with_settings};
use crate::exec::Exec;
use member::{Holding, Member};
use ringlog_admin::topics;
use ringlog_base::{ErrorCode, SortedMap, SortedSet};
use ringlog_seeds::Seeds;
use ringlog_wire::generated::streams_group_heartbeat_request::{Subtopology, TopicInfo, Topology};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

const GROUP: &str = "app";
const SESSION: Duration = Duration::from_secs(4);

/// The topics that the subtopologies read. The first has no state, and fills the second.
const SOURCES: [&str; 2] = ["events", "app-repartition"];
const PARTITIONS: i32 = 6;

type Task = (usize, i32);

fn topology() -> Topology {
    let internal = |name: &str| vec![TopicInfo { name: name.into(), ..Default::default() }];
    let (source_topics, repartition_sink_topics) = (vec![SOURCES[0].into()], vec![SOURCES[1].into()]);
    let first = Subtopology {
        subtopology_id: "0".into(),
        source_topics,
        repartition_sink_topics,
        ..Default::default()
    };
    let (repartition_source_topics, state_changelog_topics) =
        (internal(SOURCES[1]), internal("app-changelog"));
    let second = Subtopology {
        subtopology_id: "1".into(),
        repartition_source_topics,
        state_changelog_topics,
        ..Default::default()
    };
    Topology { epoch: 0, subtopologies: vec![first, second] }
}

struct App {
    cluster: Rc<Cluster>,
    members: RefCell<SortedMap<String, Holding>>,
    /// Whether no member is lost any more, so that a task with state may only move to a warm member.
    is_calm: Cell<bool>,
    /// The number of tasks that members have begun to run.
    starts: Cell<u64>,
}

impl App {
    /// Takes what a member holds now, and checks it against the other members.
    fn note(&self, id: &str, new: Holding) {
        let (mut members, now) = (self.members.borrow_mut(), self.cluster.exec.now());
        let old = members.remove(id).unwrap_or_default();
        for (other, it) in members.iter().filter(|(_, it)| now < it.lease.min(new.lease)) {
            assert!(
                new.tasks[0].is_disjoint(&it.tasks[0]),
                "{id} and {other} run the same task: {new:?} {it:?}"
            );
            let is_locked =
                |task: &Task| it.process == new.process && it.tasks.iter().any(|own| own.contains(task));
            assert!(
                !new.tasks.iter().flatten().any(is_locked),
                "{id} and {other} share a directory: {new:?} {it:?}"
            );
        }
        for task in new.tasks[0].difference(&old.tasks[0]) {
            let is_cold = task.0 == 1 && !old.has_restored(*task, now);
            assert!(!(self.is_calm.get() && is_cold), "{id} gets {task:?} without its state");
            self.starts.set(self.starts.get() + 1);
        }
        members.insert(id.to_owned(), new);
    }

    /// Waits until this many members run all tasks in equal shares, and no task warms up.
    async fn wait_until_balanced(&self, count: usize) {
        let is_balanced = async |_: &mut Caller| {
            let (members, now) = (self.members.borrow(), self.cluster.exec.now());
            let alive = Vec::from_iter(members.values().filter(|it| it.lease > now));
            let counts = SortedSet::from_iter(alive.iter().map(|it| it.tasks[0].len()));
            let is_whole = alive.iter().map(|it| it.tasks[0].len()).sum::<usize>() == 2 * PARTITIONS as usize;
            // The stores are in memory, so a single process moves them only to a thread with less than half of its share.
            let is_alone = alive.iter().all(|it| it.process == alive[0].process);
            let spread_max = if is_alone { PARTITIONS as usize / 2 } else { 1 };
            let is_even = counts.last()? - counts.first()? <= spread_max
                && alive.iter().all(|it| it.tasks[2].is_empty());
            (alive.len() == count && is_whole && is_even).then_some(())
        };
        Caller::new(&self.cluster).until("the tasks are balanced", is_balanced).await;
    }
}

/// The process that joins after the faults, and then adds a thread.
const NEWCOMER: u64 = 99;

/// Starts one member after the other until the faults are over, and lets the last one stay.
async fn restart_again_and_again(app: Rc<App>, process: u64, instance: Option<String>) {
    let cluster = &app.cluster;
    while !cluster.ending.get() {
        let until = cluster.exec.now() + cluster.exec.micros(500_000, 12_000_000);
        let goes_on = || !cluster.ending.get() && (cluster.faults_over.get() || cluster.exec.now() < until);
        Member::new(&app, process, instance.clone()).run(goes_on).await;
        cluster.exec.sleep(cluster.exec.micros(0, 3_000_000)).await;
    }
}

async fn scenario(cluster: Rc<Cluster>) -> u64 {
    cluster.nodes.iter().for_each(crate::broker::SimNode::launch);
    let (exec, (members, is_calm, starts)) = (&cluster.exec, Default::default());
    let app = Rc::new(App { cluster: cluster.clone(), members, is_calm, starts });
    let operation =
        topics::create(topics::new_topic(SOURCES[0], PARTITIONS, cluster.layout.factor, &[]), false, 5000)
            .catching();
    let create = async |caller: &mut Caller| {
        let refusal = caller.attempt(&To::Any, &operation).await?.err();
        refusal.is_none_or(|it| it.code == ErrorCode::TopicAlreadyExists.code()).then_some(())
    };
    Caller::new(&cluster).until("the source topic is created", create).await;
    let count = 2 + exec.below(2);
    for nth in 0..count {
        let instance = exec.chance(30).then(|| format!("instance-{nth}"));
        cluster.spawn(restart_again_and_again(app.clone(), exec.below(3), instance));
    }
    for _ in 0..6 + exec.below(10) {
        faults::inject(&cluster).await;
    }
    faults::stop(&cluster);
    super::health::wait_until_healthy(&cluster).await;
    exec.sleep(4 * SESSION).await;
    app.wait_until_balanced(count as usize).await;
    app.is_calm.set(true);
    for threads in 1..=2 {
        cluster.spawn(restart_again_and_again(app.clone(), NEWCOMER, None));
        app.wait_until_balanced(count as usize + threads).await;
    }
    cluster.finish().await;
    app.starts.get()
}

#[test]
fn no_task_has_two_owners_and_none_moves_without_its_state() {
    let runs = Seeds::new(2, 300).run(|seed| {
        let exec = Exec::new(seed);
        let layout = ClusterLayout::draw(&exec);
        let mut layers = settings_of(&exec, layout);
        set(&mut layers, "default.replication.factor", layout.factor);
        set(&mut layers, "group.streams.session.timeout.ms", SESSION.as_millis());
        set(&mut layers, "group.streams.heartbeat.interval.ms", 600);
        set(&mut layers, "group.streams.initial.rebalance.delay.ms", exec.below(500));
        set(&mut layers, "group.streams.assignment.interval.ms", exec.below(500));
        set(&mut layers, "group.streams.num.standby.replicas", exec.below(3));
        run_with_settings(&exec, layout, &layers, scenario)
    });
    runs.assert_mean_above(20.0, "started tasks", |starts| *starts);
}
