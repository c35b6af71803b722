//! A thread of a streams application, as far as its coordinator can tell.

use super::{App, GROUP, SESSION, SOURCES, Task, topology};
use crate::cluster::caller::{Caller, To};
use ringlog_admin::{SupportedApi, api};
use ringlog_base::{ErrorCode, SortedMap, SortedSet};
use ringlog_wire::generated::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ringlog_wire::generated::streams_group_heartbeat_request::{TaskIds, TaskOffset};
use ringlog_wire::generated::{
    OffsetCommitRequest, OffsetCommitResponse, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
};
use std::rc::Rc;
use std::time::Duration;

const HEARTBEAT: SupportedApi = SupportedApi { key: 88, name: "StreamsGroupHeartbeat", min: 1, max: 1 };

/// The end of each changelog. A replica restores one record in each microsecond.
const CHANGELOG_END: i64 = 1_500_000;

/// What a thread holds.
#[derive(Clone, Debug, Default)]
pub(super) struct Holding {
    pub(super) process: u64,
    /// The active, standby and warm-up tasks.
    pub(super) tasks: [SortedSet<Task>; 3],
    /// When the thread began to restore each standby and warm-up task.
    pub(super) restoring_since: SortedMap<Task, Duration>,
    /// The coordinator can't end the thread's session before this time. Afterwards the thread may be a zombie.
    pub(super) lease: Duration,
}

impl Holding {
    fn offset(&self, task: Task, now: Duration) -> i64 {
        self.restoring_since
            .get(&task)
            .map_or(0, |since| CHANGELOG_END.min((now - *since).as_micros() as i64))
    }

    pub(super) fn has_restored(&self, task: Task, now: Duration) -> bool {
        self.offset(task, now) > CHANGELOG_END - 10_000
    }
}

pub(super) struct Member {
    app: Rc<App>,
    caller: Caller,
    id: String,
    instance: Option<String>,
    epoch: i32,
    holding: Holding,
    /// Whether the coordinator has the present tasks.
    has_reported: bool,
    /// When the thread will have closed the active tasks that it must give up.
    closed_at: Option<Duration>,
}

impl Member {
    pub(super) fn new(app: &Rc<App>, process: u64, instance: Option<String>) -> Self {
        let (id, caller) = (format!("{:x}", app.cluster.exec.below(u64::MAX)), Caller::new(&app.cluster));
        let holding = Holding { process, ..Holding::default() };
        Member {
            app: app.clone(),
            caller,
            id,
            instance,
            epoch: 0,
            holding,
            has_reported: false,
            closed_at: None,
        }
    }

    fn request(&self, member_epoch: i32) -> StreamsGroupHeartbeatRequest {
        let now = self.app.cluster.exec.now();
        let list = |tasks: &SortedSet<Task>| {
            let entry =
                |task: &Task| TaskIds { subtopology_id: task.0.to_string().into(), partitions: vec![task.1] };
            (!self.has_reported).then(|| tasks.iter().map(entry).collect())
        };
        let offsets = |offset: &dyn Fn(Task) -> i64| {
            let entry = |task: &Task| TaskOffset {
                subtopology_id: task.0.to_string().into(),
                partition: task.1,
                offset: offset(*task),
            };
            Some(self.holding.restoring_since.keys().map(entry).collect())
        };
        let [active_tasks, standby_tasks, warmup_tasks] = self.holding.tasks.each_ref().map(list);
        StreamsGroupHeartbeatRequest {
            group_id: GROUP.into(),
            member_id: self.id.as_str().into(),
            member_epoch,
            instance_id: self.instance.as_deref().map(Into::into),
            rebalance_timeout_ms: 900_000,
            topology: (member_epoch == 0).then(topology),
            process_id: Some(self.holding.process.to_string().into()),
            active_tasks,
            standby_tasks,
            warmup_tasks,
            task_offsets: offsets(&|task| self.holding.offset(task, now)),
            task_end_offsets: offsets(&|_| CHANGELOG_END),
            ..Default::default()
        }
    }

    async fn send(&mut self, epoch: i32) -> Option<StreamsGroupHeartbeatResponse> {
        let request = self.request(epoch);
        self.caller.connection(&To::Group(GROUP)).await?.call(HEARTBEAT, &request).await.ok()
    }

    fn hold(&mut self, tasks: [SortedSet<Task>; 3]) {
        let (now, since) = (self.app.cluster.exec.now(), &self.holding.restoring_since);
        let restoring_since =
            tasks[1].iter().chain(&tasks[2]).map(|it| (*it, since.get(it).copied().unwrap_or(now))).collect();
        self.closed_at = None;
        self.has_reported &= tasks == self.holding.tasks;
        self.holding = Holding { tasks, restoring_since, ..self.holding };
        self.app.note(&self.id, self.holding.clone());
    }

    /// Committing a revoked task may take longer than a change of the coordinator. Heartbeats go on meanwhile.
    fn is_still_closing(&mut self) -> bool {
        let cluster = &self.app.cluster;
        let (exec, is_slow) = (&cluster.exec, !cluster.faults_over.get() && cluster.exec.chance(40));
        let time = if is_slow { exec.micros(0, 8_000_000) } else { Duration::ZERO };
        exec.now() < *self.closed_at.get_or_insert(exec.now() + time)
    }

    /// Sends one heartbeat, and follows its response. Returns the time until the next.
    async fn beat(&mut self) -> Duration {
        let exec = self.app.cluster.exec.clone();
        let (lease, retry) = (exec.now() + SESSION, exec.micros(10_000, 300_000));
        let is_lost = !self.app.cluster.faults_over.get() && exec.chance(5);
        let response = self.send(self.epoch).await.filter(|_| !is_lost);
        self.has_reported = response.as_ref().is_some_and(|it| it.error_code == 0);
        let Some(response) = response.filter(|it| !(14..=16).contains(&it.error_code)) else {
            self.caller.disconnect();
            return retry;
        };
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => {}
            Some(
                ErrorCode::FencedMemberEpoch
                | ErrorCode::UnknownMemberId
                | ErrorCode::UnreleasedInstanceId
                | ErrorCode::FencedInstanceId,
            ) => {
                self.hold(Default::default());
                self.epoch = 0;
                return retry;
            }
            _ => panic!("a heartbeat is refused: {response:?}"),
        }
        let lists = [response.active_tasks, response.standby_tasks, response.warmup_tasks];
        let mut tasks = self.holding.tasks.clone();
        for (own, list) in tasks.iter_mut().zip(lists).filter_map(|(own, list)| Some((own, list?))) {
            let entries =
                list.iter().map(|it| (it.subtopology_id.parse().expect("a number"), &it.partitions));
            *own = entries
                .flat_map(|(index, partitions)| partitions.iter().map(move |it| (index, *it)))
                .collect();
        }
        (self.epoch, self.holding.lease) = (response.member_epoch, lease);
        if tasks != self.holding.tasks {
            // Closing and opening tasks takes time.
            self.app.note(&self.id, self.holding.clone());
            if !self.holding.tasks[0].is_subset(&tasks[0]) && self.is_still_closing() {
                self.has_reported = false;
                return retry;
            }
            exec.sleep(exec.micros(0, 300_000)).await;
        }
        self.hold(tasks);
        Duration::from_millis(if self.has_reported {
            response.heartbeat_interval_ms.unsigned_abs().into()
        } else {
            0
        })
    }

    /// A late commit of a task that another member has now must be refused.
    async fn commit_late(&mut self, epoch: i32, task: Task) {
        let partitions = vec![OffsetCommitRequestPartition { partition_index: task.1, ..Default::default() }];
        let request = OffsetCommitRequest {
            group_id: GROUP.into(),
            member_id: self.id.as_str().into(),
            generation_id_or_member_epoch: epoch,
            topics: vec![OffsetCommitRequestTopic {
                name: SOURCES[task.0].into(),
                partitions,
                ..Default::default()
            }],
            ..Default::default()
        };
        if let Some(connection) = self.caller.connection(&To::Group(GROUP)).await
            && let Ok(response) = connection.call::<OffsetCommitResponse>(api::OFFSET_COMMIT, &request).await
        {
            assert_ne!(
                response.topics[0].partitions[0].error_code, 0,
                "{} commits {task:?} after it was revoked",
                self.id
            );
        }
    }

    /// Works while `goes_on`, and then leaves or vanishes.
    pub(super) async fn run(mut self, goes_on: impl Fn() -> bool) {
        let (exec, mut revoked) = (self.app.cluster.exec.clone(), None);
        while goes_on() {
            let (epoch, active) = (self.epoch, self.holding.tasks[0].clone());
            let pause = self.beat().await;
            let late = revoked.take_if(|(epoch, _)| self.epoch > *epoch);
            if let Some((epoch, task)) = late {
                self.commit_late(epoch, task).await;
            }
            // A member that was fenced gets its tasks again with their former epochs.
            let lost = active.difference(&self.holding.tasks[0]).next().map(|task| (epoch, *task));
            revoked =
                revoked.or(lost).filter(|(_, task)| self.epoch > 0 && !self.holding.tasks[0].contains(task));
            exec.sleep(pause).await;
        }
        self.hold(Default::default());
        if exec.chance(70) {
            self.send(if self.instance.is_some() { -2 } else { -1 }).await;
        }
    }
}
