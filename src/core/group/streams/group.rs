//! The state of a streams group. A change of the members, the topics or the settings increases the group epoch, and so does
//! a warm-up task that has caught up. A new epoch leads to a new target assignment, and each member then moves towards its
//! target. Every change writes its record, except while the log is replayed.

use super::assigning::AssigningTasks;
use super::member::{Profile, StreamsMember, of_role};
use super::records::{self, Change, Header, Key, StreamsRecord};
use super::short;
use crate::consumer::{LEAVE_GROUP_STATIC_MEMBER_EPOCH, Topics};
use crate::coordinator::StepContext;
use crate::job::{GroupJob, PendingJob, Work};
use crate::rebalance_history::{RebalanceCause, RebalanceReason};
use crate::reconcile::{CurrentAssignment, MemberState};
use crate::record::GroupRecord;
use crate::timers::Timer;
use ringlog_base::SortedMap;
use ringlog_conf::streams::StreamsSettings;
use ringlog_streams::{
    Changelogs, LagLimit, Layout, NotReady, Role, Task, TaskKind, Tasks, Topology, topics_of,
};
use ringlog_wire::Str;
use std::sync::Arc;

/// The threads of a process that ends are lost one by one, within this many heartbeat intervals of each other.
const FAILOVER_HEARTBEATS: u64 = 3;

/// The topology beside the cluster's topics.
#[derive(Clone, Debug, PartialEq)]
struct Resolved {
    topics: Topics,
    /// A hash of those topics that the topology names.
    hash: i64,
    /// The room for a member's tasks in one record.
    value_bytes_max: usize,
    layout: Result<Layout, NotReady>,
}

/// Whether a member reports about its state, and the offsets and the ends of its tasks if they have changed.
pub(super) type Report = (bool, [Option<SortedMap<Task, i64>>; 2]);

/// Why the target assignment isn't computed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delay {
    Initial,
    Interval,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StreamsGroup {
    id: Str,
    header: Header,
    topology: Arc<Topology>,
    members: SortedMap<Str, StreamsMember>,
    /// The group epoch of the members' targets, and the wall clock time at which they were computed. In a group without
    /// members, it is the time at which the last member left.
    assigned: (i32, i64),
    /// The fields from here on aren't stored.
    resolved: Option<Resolved>,
    job: PendingJob,
    /// The end of the wait for further members, after the first member has joined.
    gathers_until_ms: u64,
    /// When a process has last lost one of several threads, unless the group has been balanced since.
    failover_ms: Option<u64>,
    /// Changes with the tasks of any member that has an endpoint for interactive queries.
    endpoint_epoch: i32,
    /// Approximate memory of the topology, and of the members as last counted.
    bytes: (usize, usize),
    /// Exists while any task warms up.
    warming: Option<Warming>,
}

/// The changelogs' offsets, and the job that looks them up.
#[derive(Clone, Debug, Default, PartialEq)]
struct Warming {
    changelogs: Changelogs,
    job: PendingJob,
}

// The generated messages have no floating point numbers here.
impl Eq for StreamsGroup {}

impl StreamsGroup {
    /// A group that isn't stored yet. As in Kafka, it begins in epoch 1.
    pub(crate) fn new(id: Str, topology: Arc<Topology>) -> Self {
        let (members, resolved, job, gathers_until_ms, endpoint_epoch, warming) = Default::default();
        let (header, assigned, bytes) =
            (Header { epoch: 1, ..Header::default() }, (1, 0), (topology.group_bytes(), 0));
        StreamsGroup {
            id,
            header,
            topology,
            members,
            assigned,
            resolved,
            job,
            gathers_until_ms,
            failover_ms: None,
            endpoint_epoch,
            bytes,
            warming,
        }
    }

    /// An empty group with another topology. The epochs go on, so that former members stay fenced.
    pub(super) fn with_topology(&self, topology: Arc<Topology>) -> Self {
        let (header, endpoint_epoch) = (self.header.clone(), self.endpoint_epoch.wrapping_add(1));
        StreamsGroup {
            header,
            assigned: self.assigned,
            endpoint_epoch,
            ..Self::new(self.id.clone(), topology)
        }
    }

    pub(crate) fn id(&self) -> &Str {
        &self.id
    }

    pub(crate) fn epoch(&self) -> i32 {
        self.header.epoch
    }

    pub(super) fn assignment_epoch(&self) -> i32 {
        self.assigned.0
    }

    pub(super) fn endpoint_epoch(&self) -> i32 {
        self.endpoint_epoch
    }

    pub(super) fn topology(&self) -> &Topology {
        &self.topology
    }

    pub(crate) fn member_count(&self) -> usize {
        self.members.len()
    }

    pub(super) fn members(&self) -> &SortedMap<Str, StreamsMember> {
        &self.members
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(super) fn has_warmups(&self) -> bool {
        self.warming.is_some()
    }

    pub(super) fn lag_limit(&self, settings: &StreamsSettings, now_ms: u64) -> LagLimit<'_> {
        LagLimit {
            records: settings.acceptable_lag,
            changelogs: self.warming.as_ref().map(|it| &it.changelogs),
            now_ms,
        }
    }

    /// The tasks, as of the last heartbeat. `None` while no task can run.
    pub(super) fn layout(&self) -> Option<&Layout> {
        self.resolved.as_ref()?.layout.as_ref().ok()
    }

    pub(super) fn not_ready(&self) -> Option<&NotReady> {
        self.resolved.as_ref()?.layout.as_ref().err()
    }

    /// The static member with an instance ID. It is likely to have the member ID `id`.
    pub(super) fn static_member(&self, instance: &Str, id: &str) -> Option<(&Str, &StreamsMember)> {
        let is_it = |(_, it): &(&Str, &StreamsMember)| it.profile.instance_id.as_ref() == Some(instance);
        self.members.get_key_value(id).filter(is_it).or_else(|| self.members.iter().find(is_it))
    }

    /// Kafka's name of the group's state.
    pub(crate) fn state(&self) -> &'static str {
        match () {
            () if self.is_empty() => "Empty",
            () if self.header.validated_epoch.is_none() => "NotReady",
            () if self.epoch() > self.assignment_epoch() => "Assigning",
            () if !self.is_settled() => "Reconciling",
            () => "Stable",
        }
    }

    /// Whether every member has its full target assignment.
    pub(crate) fn is_settled(&self) -> bool {
        self.members.values().all(|member| member.current.is_reconciled_to(self.epoch()))
    }

    /// When the retention time of the group's offsets starts; `None` if it starts at each offset's commit.
    pub(crate) fn expiry_base(&self) -> Option<i64> {
        self.is_empty().then_some(self.assigned.1)
    }

    /// Approximate memory of the group.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.0 + self.bytes.1 + self.warming.as_ref().map_or(0, |it| it.changelogs.bytes())
    }

    /// Visits every member, so it is only done after changes.
    pub(crate) fn recount(&mut self) {
        self.bytes.1 = self.members.iter().map(|(id, member)| member.bytes(id)).sum();
        self.update_warming();
    }

    fn update_warming(&mut self) {
        let has_warmups = self.members.values().any(|member| member.warmups().next().is_some());
        self.warming = has_warmups.then(|| self.warming.take().unwrap_or_default());
    }

    /// Orders a round of lookups, if tasks warm up and a round is due.
    pub(super) fn look_up_changelogs(&mut self, context: &mut StepContext<'_>) {
        let warmups = self.members.values().flat_map(StreamsMember::warmups);
        if let Some(Warming { changelogs, job }) = self.warming.as_mut().filter(|it| !it.job.exists())
            && let Some(Resolved { layout: Ok(layout), .. }) = &self.resolved
            && let Some(lookups) =
                changelogs.begin_round((&self.topology, layout), warmups, context.now.mono_ms)
        {
            context.out.jobs.push(job.begin(&self.id, Work::LookingUp(lookups)));
        }
    }

    /// Compares the topology with the cluster's topics, if those have changed.
    pub(super) fn resolve(&mut self, context: &StepContext<'_>) {
        // The other half of a record is left for its key.
        let (topics, value_bytes_max) = (context.topics, context.settings.record_bytes_max / 2);
        self.resolved.take_if(|it| it.value_bytes_max != value_bytes_max);
        if self.resolved.as_ref().is_some_and(|it| Arc::ptr_eq(&it.topics, topics)) {
            return;
        }
        // FNV-1a, over words.
        let mix = |hash: u64, word: u64| (hash ^ word).wrapping_mul(0x100_0000_01b3);
        let hash = topics_of(self.topology.subtopologies()).fold(0, |hash, name| {
            let (id, count) = topics.get(name).copied().unwrap_or_default();
            id.0.iter().fold(mix(hash, count.unsigned_abs().into()), |hash, byte| mix(hash, (*byte).into()))
        });
        let (hash, partitions) = (hash.cast_signed(), |name: &str| topics.get(name).map(|(_, count)| *count));
        let known = self.resolved.take().filter(|it| it.hash == hash).map(|it| it.layout);
        let layout = known.unwrap_or_else(|| Layout::new(&self.topology, &partitions, value_bytes_max));
        self.resolved = Some(Resolved { topics: topics.clone(), hash, value_bytes_max, layout });
    }

    fn member(&mut self, id: &str) -> &mut StreamsMember {
        self.members.get_mut(id).expect("the heartbeat was checked")
    }

    /// Adds a member, or stores its changed profile. Returns whether that needs a new assignment.
    pub(super) fn put_member(
        &mut self,
        id: &Str,
        profile: Profile,
        has_lost_tasks: bool,
        settings: &StreamsSettings,
        context: &mut StepContext<'_>,
    ) -> bool {
        let before = self.members.get(id).map(|member| &member.profile);
        if before == Some(&profile) && !has_lost_tasks {
            return false;
        }
        if self.header == (Header { epoch: 1, ..Header::default() }) {
            context.out.records.push(records::topology(&self.id, &self.topology));
        }
        if self.is_empty() {
            self.gathers_until_ms = context.now.mono_ms + settings.initial_delay_ms;
        }
        // A static member comes back with another address or client ID, and keeps its tasks.
        let placement = |it: &Profile| {
            (it.process_id.clone(), it.rack_id.clone(), it.client_tags.clone(), it.topology_epoch)
        };
        let reason = match before {
            None => Some(RebalanceReason::Joined),
            Some(it)
                if it.instance_id.is_some() && placement(it) == placement(&profile) && !has_lost_tasks =>
            {
                None
            }
            Some(_) => Some(RebalanceReason::Rejoined),
        };
        if before.and_then(|it| it.user_endpoint.as_ref()) != profile.user_endpoint.as_ref() {
            self.endpoint_epoch = self.endpoint_epoch.wrapping_add(1);
        }
        context.out.records.push(Key::Member(id).record(&self.id, &profile));
        let member = self.members.entry(id.detached()).or_default();
        member.profile = profile;
        context.out.causes.extend(reason.map(|reason| member.cause(&id.detached(), reason)));
        reason.is_some()
    }

    /// Gives the profile and the tasks of a static member that has left to its successor, except for `lost` tasks.
    pub(super) fn replace_member(
        &mut self,
        old: &Str,
        id: &Str,
        lost: &[Task],
        context: &mut StepContext<'_>,
    ) {
        let new = self.take_member(old, context).expect("it was found").into_successor(lost);
        context.out.records.extend([
            Key::Member(id).record(&self.id, &new.profile),
            records::target(&self.id, id, &new.target, &self.topology),
            records::current(&self.id, id, &new.current, &self.topology),
        ]);
        self.members.insert(id.detached(), new);
    }

    pub(super) fn take_member(&mut self, id: &Str, context: &mut StepContext<'_>) -> Option<StreamsMember> {
        let member = self.members.remove(id)?;
        context.timers.cancel(&Timer::Session(self.id.clone(), id.clone()));
        context.timers.cancel(&Timer::Rebalance(self.id.clone(), id.clone()));
        context.out.records.extend(records::member_tombstones(&self.id, id));
        Some(member)
    }

    /// Whether a member has yet to repeat its reports. It is asked only once.
    pub(super) fn take_owed_report(&mut self, id: &Str) -> bool {
        self.members.get_mut(id).is_some_and(|member| std::mem::take(&mut member.owes_report))
    }

    /// Takes what a member reports about its state. Returns whether one of its warm-up tasks can be promoted.
    pub(super) fn take_progress(
        &mut self,
        id: &Str,
        (reports_offsets, [offsets, ends]): Report,
        settings: &StreamsSettings,
        now_ms: u64,
    ) -> bool {
        let member = self.members.get_mut(id).expect("the heartbeat was checked");
        let (before, progress) = (member.progress.bytes(), &mut member.progress);
        offsets.into_iter().for_each(|offsets| progress.offsets = offsets);
        ends.into_iter().for_each(|ends| progress.ends = ends);
        self.bytes.1 = (self.bytes.1 + progress.bytes()).saturating_sub(before);
        member.lacks_offsets = !reports_offsets;
        member.watch_warmups(now_ms);
        let (member, limit) = (&self.members[id], self.lag_limit(settings, now_ms));
        member
            .warmups()
            .any(|task| !reports_offsets || settings.warmups_max == 0 || member.is_caught_up(task, limit))
    }

    /// Tells the present members to shut down. A client repeats its request until it has ended, which must not reach the
    /// instances that have started since.
    pub(super) fn request_shutdown(&mut self, id: &Str, context: &mut StepContext<'_>) {
        if !self.members[id].profile.shutdown_by.is_empty() {
            return;
        }
        let sender = Str::from(short(id));
        for (id, member) in self.members.iter_mut().filter(|(_, it)| it.profile.shutdown_by.is_empty()) {
            member.profile.shutdown_by = sender.clone();
            context.out.records.push(Key::Member(id).record(&self.id, &member.profile));
        }
    }

    /// Increases the group epoch if a member `needs` that, or if the topics or the settings have changed, or
    /// after a failover.
    pub(super) fn update_epoch(
        &mut self,
        needs: bool,
        settings: &StreamsSettings,
        context: &mut StepContext<'_>,
    ) {
        let hash = self.resolved.as_ref().map_or(0, |it| it.hash);
        let validated_epoch = self.layout().map(|_| self.topology.epoch().max(0));
        let has_new_topics = (hash, validated_epoch) != (self.header.hash, self.header.validated_epoch);
        // A task can gain partitions without moving.
        if has_new_topics
            && self.members.values().any(|it| it.profile.user_endpoint.is_some() && !it.target.is_empty())
        {
            self.endpoint_epoch = self.endpoint_epoch.wrapping_add(1);
        }
        if has_new_topics && !needs {
            context.out.causes.push(RebalanceCause::without_member(RebalanceReason::TopicsChanged));
        }
        let wait_ms = FAILOVER_HEARTBEATS * u64::from(settings.heartbeat_ms.unsigned_abs());
        if self.failover_ms.take_if(|since_ms| context.now.mono_ms >= *since_ms + wait_ms).is_some()
            || needs
            || has_new_topics
            || (settings.standbys, &settings.tags) != (self.header.standbys, &self.header.tags)
        {
            let (standbys, tags) = (settings.standbys, settings.tags.clone());
            self.header = Header { epoch: self.epoch(), hash, validated_epoch, standbys, tags };
            self.bump_epoch(context);
        }
    }

    fn bump_epoch(&mut self, context: &mut StepContext<'_>) {
        self.header.epoch += 1;
        context.out.records.push(self.header.record(&self.id));
    }

    /// Computes the targets of a new group epoch, or has a background job do that. Returns why that has to wait.
    pub(super) fn update_targets(
        &mut self,
        settings: &StreamsSettings,
        context: &mut StepContext<'_>,
    ) -> Option<Delay> {
        let now = context.now;
        if now.mono_ms < self.gathers_until_ms {
            return Some(Delay::Initial);
        }
        if self.epoch() <= self.assignment_epoch() || self.job.exists() {
            return None;
        }
        let has_tasks = self.members.values().any(|member| !member.target.is_empty());
        if has_tasks && now.wall_ms.abs_diff(self.assigned.1) < settings.assignment_interval_ms {
            return Some(Delay::Interval);
        }
        let mut assigning = AssigningTasks::new(
            self.epoch(),
            (&self.topology, self.layout()),
            &self.members,
            settings,
            self.lag_limit(settings, now.mono_ms),
            self.failover_ms.is_some(),
        );
        if assigning.is_small() {
            assigning.run();
            self.store_targets(assigning, context);
        } else {
            context.out.jobs.push(self.job.begin(&self.id, Work::AssigningTasks(assigning)));
        }
        None
    }

    /// Applies the result of a background job, unless the job belongs to an earlier group with the same ID.
    pub(crate) fn finish_job(&mut self, mut job: GroupJob, context: &mut StepContext<'_>) {
        if let Some(warming) = self.warming.as_mut().filter(|_| job.lookups().is_some()) {
            if let Some(Work::LookingUp(lookups)) = warming.job.end(job) {
                warming.changelogs.end_round(&lookups);
            }
        } else if let Some(Work::AssigningTasks(assigning)) = self.job.end(job) {
            self.store_targets(assigning, context);
        }
    }

    /// Members that have joined during the computation wait for the next assignment.
    fn store_targets(&mut self, assigning: AssigningTasks, context: &mut StepContext<'_>) {
        let AssigningTasks { epoch, members, targets: Some(targets), .. } = assigning else { return };
        // The group may have been empty since the job began.
        if epoch <= self.assignment_epoch() {
            return;
        }
        for ((id, instance), target) in members.into_iter().zip(targets) {
            let id =
                instance.and_then(|it| self.static_member(&it, &id)).map_or(id.clone(), |(id, _)| id.clone());
            if let Some(member) = self.members.get_mut(&id).filter(|member| member.target != target) {
                context.out.records.push(records::target(&self.id, &id, &target, &self.topology));
                member.target = target;
            }
        }
        self.update_warming();
        self.complete_assignment(epoch, context);
    }

    fn complete_assignment(&mut self, epoch: i32, context: &mut StepContext<'_>) {
        self.assigned = (epoch, context.now.wall_ms);
        context.out.records.push(records::target_epoch(&self.id, self.assigned));
    }

    /// Takes a member one step closer to its target, if possible. Returns whether its tasks have changed.
    pub(super) fn reconcile(
        &mut self,
        id: &Str,
        reported: Option<&Tasks>,
        context: &mut StepContext<'_>,
    ) -> bool {
        let (member, epoch) = (&self.members[id], self.assignment_epoch());
        if member.current.is_reconciled_to(epoch) {
            return false;
        }
        let others = self.members.iter().filter(|(other, _)| *other != id).map(|(_, other)| other);
        let next = member.next(epoch, reported, others).filter(|next| *next != member.current);
        next.is_some_and(|next| self.set_current(id, next, context))
    }

    fn set_current(
        &mut self,
        id: &Str,
        current: CurrentAssignment<TaskKind>,
        context: &mut StepContext<'_>,
    ) -> bool {
        context.out.records.push(records::current(&self.id, id, &current, &self.topology));
        let member = self.member(id);
        let is_changed = member.set_current(current, context.now.mono_ms);
        if is_changed && member.profile.user_endpoint.is_some() {
            self.endpoint_epoch = self.endpoint_epoch.wrapping_add(1);
        }
        self.set_rebalance_timer(id, context);
        is_changed
    }

    /// A member must give up its tasks within its rebalance timeout.
    fn set_rebalance_timer(&self, id: &Str, context: &mut StepContext<'_>) {
        let (id, member) = self.members.get_key_value(id).expect("only a member has tasks");
        let timer = Timer::Rebalance(self.id.clone(), id.clone());
        match member.current.state {
            MemberState::Unrevoked if member.current.epoch > 0 => {
                let wait_ms = u64::try_from(member.profile.rebalance_timeout_ms).unwrap_or(0);
                context.timers.set(timer, context.now.mono_ms + wait_ms);
            }
            _ => context.timers.cancel(&timer),
        }
    }

    pub(super) fn renew_session(&self, id: &Str, settings: &StreamsSettings, context: &mut StepContext<'_>) {
        let (id, _) = self.members.get_key_value(id).expect("only a member has a session");
        context
            .timers
            .set(Timer::Session(self.id.clone(), id.clone()), context.now.mono_ms + settings.session_ms);
    }

    /// Lets a static member leave for a while. It keeps its tasks until its session ends.
    pub(super) fn suspend(&mut self, id: &Str, context: &mut StepContext<'_>) {
        let (epoch, revoking) = (LEAVE_GROUP_STATIC_MEMBER_EPOCH, SortedMap::new());
        self.set_current(
            id,
            CurrentAssignment { epoch, revoking, ..self.members[id].current.clone() },
            context,
        );
    }

    /// Removes a member. The others get its tasks with their next heartbeats.
    pub(crate) fn fence(&mut self, id: &Str, reason: RebalanceReason, context: &mut StepContext<'_>) {
        let Some(member) = self.take_member(id, context) else { return };
        context.out.causes.push(member.cause(&id.detached(), reason));
        if member.profile.user_endpoint.is_some() {
            self.endpoint_epoch = self.endpoint_epoch.wrapping_add(1);
        }
        if self.members.values().any(|it| it.profile.process_id == member.profile.process_id) {
            self.failover_ms = Some(context.now.mono_ms);
        }
        self.bump_epoch(context);
        if self.is_empty() {
            self.failover_ms = None;
            self.complete_assignment(self.epoch(), context);
        }
    }

    /// Starts the members' sessions after the group was loaded.
    pub(crate) fn start(&mut self, context: &mut StepContext<'_>) {
        // Members still have the epoch of the former coordinator, which must not pass for the present one.
        self.endpoint_epoch = i32::try_from(context.now.wall_ms.rem_euclid(1 << 30)).unwrap_or(0);
        self.recount();
        // The former coordinator may have put off the balancing.
        let loads = || self.members.values().map(|it| of_role(&it.target, Role::Active).count());
        let is_uneven = !self.has_warmups() && loads().max() > loads().min().map(|least| least + 1);
        self.failover_ms = is_uneven.then_some(context.now.mono_ms);
        for member in self.members.values_mut() {
            member.owes_report = member.target.keys().any(|(role, _)| *role != Role::Active);
        }
        let settings = context.settings.streams.clone();
        for id in self.members.keys() {
            self.renew_session(id, settings.of(&self.id), context);
            self.set_rebalance_timer(id, context);
        }
    }

    /// The tombstones that delete the group.
    pub(crate) fn tombstones(&self) -> Vec<GroupRecord> {
        let members = self.members.keys().flat_map(|id| records::member_tombstones(&self.id, id));
        members
            .chain([Key::TargetEpoch, Key::Topology, Key::Header].map(|key| key.tombstone(&self.id)))
            .collect()
    }

    /// Applies a record from the log. Returns false if the record deletes the group. Compaction may have removed a member's
    /// earlier records, but the topology comes before all tasks.
    pub(crate) fn replay(&mut self, record: StreamsRecord) -> bool {
        match record.change {
            Change::Header(None) => return false,
            Change::Header(Some(header)) => self.header = header,
            Change::Topology(Some(topology)) => {
                (self.bytes.0, self.topology) = (topology.group_bytes(), topology)
            }
            Change::TargetEpoch(Some(assigned)) => self.assigned = assigned,
            Change::Member(id, None) => drop(self.members.remove(&id)),
            Change::Member(id, Some(profile)) => self.members.entry(id).or_default().profile = profile,
            Change::Target(id, Some(it)) => {
                self.members.entry(id).or_default().target = records::read_target(it, &self.topology)
            }
            Change::Current(id, Some(it)) => {
                self.members.entry(id).or_default().current = records::read_current(it, &self.topology)
            }
            // The member's own tombstone is lost to compaction if the member has come back.
            Change::Target(id, None) => {
                self.members.get_mut(&id).into_iter().for_each(|it| it.target.clear())
            }
            Change::Current(id, None) => {
                self.members.get_mut(&id).into_iter().for_each(|it| it.current = CurrentAssignment::default())
            }
            // The tombstone of the group follows.
            Change::Topology(None) | Change::TargetEpoch(None) => {}
        }
        true
    }
}
