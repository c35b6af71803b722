//! StreamsGroupHeartbeat: members join, give up and receive tasks, report their state, and leave. All checks come before
//! the first change.

use super::group::{Delay, Report};
use super::member::{Profile, StreamsMember, profile_bytes, without_epochs};
use super::records::Key;
use super::{Refusal, SHORT_ID_BYTES, StreamsGroup, StreamsHeartbeat, StreamsHeartbeatReply, short};
use crate::consumer::{LEAVE_GROUP_STATIC_MEMBER_EPOCH, NO_MEMORY};
use crate::coordinator::StepContext;
use crate::rebalance_history::RebalanceReason;
use ringlog_base::limits::{group_bytes_max, group_members_max};
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_conf::streams::StreamsSettings;
use ringlog_streams::{Layout, Progress, Role, StatusCode, Tasks};
use ringlog_wire::Str;
use ringlog_wire::generated::StreamsGroupHeartbeatResponse;
use ringlog_wire::generated::streams_group_heartbeat_response::{Status, TaskIds};

/// While tasks move, members send their heartbeats sooner, because a task stands still until its new member has asked. The
/// interval is this long for each member, and at least the second time.
const BUSY_HEARTBEAT_MS: (usize, i32) = (10, 200);

/// How often a member reports its offsets while it builds or closes copies.
const WARMUP_OFFSET_INTERVAL_MS: i32 = 1000;

/// One response describes all members. Tasks take far more memory here than there, so the limit is twice the usual.
fn bytes_max(record_bytes_max: usize) -> usize {
    2 * group_bytes_max(record_bytes_max)
}

impl StreamsGroup {
    pub(crate) fn heartbeat(
        &mut self,
        heartbeat: &StreamsHeartbeat,
        is_new: bool,
        context: &mut StepContext<'_>,
    ) -> Result<StreamsHeartbeatReply, Refusal> {
        if let Some(topology) = self.new_topology(heartbeat)
            && self.members().values().all(StreamsMember::is_away)
        {
            return self.change_topology(topology, heartbeat, context);
        }
        self.serve(heartbeat, is_new, context)
    }

    fn serve(
        &mut self,
        heartbeat: &StreamsHeartbeat,
        is_new: bool,
        context: &mut StepContext<'_>,
    ) -> Result<StreamsHeartbeatReply, Refusal> {
        let (request, settings) = (&heartbeat.request, context.settings.streams.clone());
        let (id, settings, known) = (&request.member_id, settings.of(self.id()), self.identify(heartbeat)?);
        if request.member_epoch < 0 {
            return Ok(self.leave(heartbeat, context));
        }
        self.resolve(context);
        let before = known.as_ref().map(|known| &self.members()[known]);
        let reported = self.check_tasks(heartbeat, before)?;
        // The schema's default for these two is an empty string, which would make the member static.
        let blank = Profile { instance_id: None, rack_id: None, ..Profile::default() };
        let mut profile = heartbeat.profile(before.map_or(&blank, |member| &member.profile));
        let is_successor = request.member_epoch == 0 && before.is_some_and(|it| it.current.epoch < 0);
        if is_successor {
            profile.shutdown_by = Str::EMPTY;
        }
        let old_bytes = known.as_ref().zip(before).map_or(0, |(id, it)| profile_bytes(id, &it.profile));
        let growth =
            profile_bytes(id, &profile).saturating_sub(old_bytes) + if is_new { self.bytes() } else { 0 };
        self.check_room(heartbeat, (before, &profile), growth, settings, context)?;
        let report = self.report(heartbeat, before, growth, context);
        // After any error, the client sends all of its fields again.
        if self.take_owed_report(id)
            && heartbeat.reports_offsets()
            && request.task_end_offsets.is_none()
            && request.member_epoch > 0
        {
            let why =
                "The coordinator has loaded the group again, and needs the offsets of the member's tasks.";
            return Err((ErrorCode::CoordinatorLoadInProgress, why.to_owned()));
        }

        let mut lost = Vec::new();
        if let Some(old) = known.filter(|_| is_successor) {
            lost = self.lost_tasks(&old, &report, settings);
            self.replace_member(&old, id, &lost, context);
        }
        let has_joined = self.put_member(id, profile, !lost.is_empty(), settings, context);
        let is_warm = self.take_progress(id, report, settings, context.now.mono_ms);
        // An assignment that is due anyway promotes the task.
        let promotes = is_warm && self.epoch() == self.assignment_epoch();
        context
            .out
            .causes
            .extend(promotes.then(|| self.members()[id].cause(&id.detached(), RebalanceReason::WarmedUp)));
        self.update_epoch(has_joined || promotes, settings, context);
        let delay = self.update_targets(settings, context);
        let has_new_tasks = self.reconcile(id, reported.as_ref(), context);
        self.renew_session(id, settings, context);
        self.look_up_changelogs(context);
        if request.shutdown_application {
            self.request_shutdown(id, context);
        }

        let mut response = self.response(heartbeat, delay, settings, context.now.mono_ms);
        // A member reports other tasks than its own if a response was lost.
        let assigned = || without_epochs(&self.members()[id].current.assigned);
        if request.member_epoch == 0
            || has_new_tasks
            || reported.is_some_and(|reported| reported != assigned())
        {
            let task_ids = |subtopology_id, partitions| TaskIds { subtopology_id, partitions };
            [response.active_tasks, response.standby_tasks, response.warmup_tasks] =
                super::records::by_role(&assigned(), self.topology(), task_ids).map(Some);
        }
        Ok(StreamsHeartbeatReply {
            response,
            missing: self.not_ready().map(|it| it.missing.clone()).unwrap_or_default(),
        })
    }

    /// The ID of the member that sends a heartbeat, or of the static member that the sender replaces.
    fn identify(&self, heartbeat: &StreamsHeartbeat) -> Result<Option<Str>, Refusal> {
        let (id, joins) = (&heartbeat.request.member_id, heartbeat.request.member_epoch == 0);
        let Some(instance) = &heartbeat.request.instance_id else {
            return match self.members().get_key_value(id) {
                None if !joins => Err((
                    ErrorCode::UnknownMemberId,
                    format!("Member {} is not a member of group {}.", short(id), short(self.id())),
                )),
                found => Ok(found.map(|(id, _)| id.clone())),
            };
        };
        let sender = || format!("Static member {} with instance id {}", short(id), short(instance));
        match self.static_member(instance, id) {
            Some((known, _)) if known == id => Ok(Some(known.clone())),
            None if !joins => {
                Err((ErrorCode::UnknownMemberId, format!("Instance id {} is unknown.", short(instance))))
            }
            None => Ok(self.members().get_key_value(id).map(|(id, _)| id.clone())),
            Some((known, _)) if !joins => Err((
                ErrorCode::FencedInstanceId,
                format!("{} was fenced by member {}.", sender(), short(known)),
            )),
            Some((known, it)) if it.is_away() && !self.members().contains_key(id) => Ok(Some(known.clone())),
            Some((known, _)) => Err((
                ErrorCode::UnreleasedInstanceId,
                format!(
                    "{} cannot join the group because the instance id is owned by {} member.",
                    sender(),
                    short(known)
                ),
            )),
        }
    }

    /// Checks the topology, the tasks and the epoch of a heartbeat. Returns the tasks that it reports.
    fn check_tasks(
        &self,
        heartbeat: &StreamsHeartbeat,
        member: Option<&StreamsMember>,
    ) -> Result<Option<Tasks>, Refusal> {
        if self.new_topology(heartbeat).is_some() {
            return Err((ErrorCode::InvalidRequest, "Topology updates are not supported yet.".to_owned()));
        }
        let has = |task| member.is_some_and(|it| Role::ALL.iter().any(|role| it.holds(*role, task)));
        let reported = heartbeat.tasks(self.topology(), self.layout().map(Layout::tasks), has)?;
        let epoch = heartbeat.request.member_epoch;
        match member
            .filter(|it| epoch != 0 && !it.accepts(epoch, reported.as_ref()))
            .map(|it| it.current.epoch)
        {
            None => Ok(reported),
            Some(known) => Err((
                ErrorCode::FencedMemberEpoch,
                format!(
                    "The streams group member has a {} member epoch ({epoch}) than the one known by the group coordinator ({known}). \
                     The member must abandon all its partitions and rejoin.",
                    if epoch > known { "greater" } else { "smaller" }
                ),
            )),
        }
    }

    /// A member never fails for its report. Without room for the report, its tasks move without warming up.
    fn report(
        &self,
        heartbeat: &StreamsHeartbeat,
        before: Option<&StreamsMember>,
        other_growth: usize,
        context: &mut StepContext<'_>,
    ) -> Report {
        let (offsets, old) = (heartbeat.offsets(self.topology()), before.map(|it| &it.progress));
        let lists = offsets.iter().zip([old.map(|it| &it.offsets), old.map(|it| &it.ends)]);
        let entries = lists.filter_map(|(new, old)| new.as_ref().or(old)).map(SortedMap::len).sum();
        let growth = Progress::bytes_of(entries).saturating_sub(old.map_or(0, Progress::bytes));
        let is_within = self.bytes() + growth <= bytes_max(context.settings.record_bytes_max);
        if growth == 0 || is_within && context.ledger.has_room(self.id(), other_growth + growth) {
            (heartbeat.reports_offsets(), offsets)
        } else {
            (false, [Some(SortedMap::new()), Some(SortedMap::new())])
        }
    }

    /// Checks the limits of the group. Tasks are counted only after they are assigned.
    fn check_room(
        &self,
        heartbeat: &StreamsHeartbeat,
        (before, profile): (Option<&StreamsMember>, &Profile),
        growth: usize,
        settings: &StreamsSettings,
        context: &mut StepContext<'_>,
    ) -> Result<(), Refusal> {
        let record_bytes_max = context.settings.record_bytes_max;
        let members_max = settings.members_max.min(group_members_max(record_bytes_max));
        if before.is_none() && self.members().len() >= members_max {
            let why = format!("The streams group has reached its maximum capacity of {members_max} members.");
            return Err((ErrorCode::GroupMaxSizeReached, why));
        }
        if before.is_none_or(|member| member.profile != *profile) {
            let record = Key::Member(&heartbeat.request.member_id).record(self.id(), profile);
            // The member's key must fit into half of a record, because its tasks may take the other half.
            let other_bytes = record.key.len() + record.key.len().max(self.topology().bytes().len());
            if !context.record_fits(self.id(), (record.bytes() + SHORT_ID_BYTES).max(other_bytes) + 64) {
                let why = "The topology or the member's tags exceed max.message.bytes of __consumer_offsets.";
                return Err((ErrorCode::InvalidRequest, why.to_owned()));
            }
        }
        if growth > 0 && self.bytes() + growth > bytes_max(record_bytes_max) {
            let why = "The streams group has reached its maximum size. Raise max.message.bytes of __consumer_offsets.";
            return Err((ErrorCode::GroupMaxSizeReached, why.to_owned()));
        }
        if context.ledger.has_room(self.id(), growth) {
            Ok(())
        } else {
            Err((NO_MEMORY.0, NO_MEMORY.1.to_owned()))
        }
    }

    fn leave(
        &mut self,
        heartbeat: &StreamsHeartbeat,
        context: &mut StepContext<'_>,
    ) -> StreamsHeartbeatReply {
        let (member_id, member_epoch) = (heartbeat.request.member_id.clone(), heartbeat.request.member_epoch);
        if heartbeat.request.shutdown_application {
            self.request_shutdown(&member_id, context);
        }
        match member_epoch {
            LEAVE_GROUP_STATIC_MEMBER_EPOCH => self.suspend(&member_id, context),
            _ => self.fence(&member_id, RebalanceReason::Left, context),
        }
        let response = StreamsGroupHeartbeatResponse {
            member_id,
            member_epoch,
            status: Some(Vec::new()),
            ..Default::default()
        };
        StreamsHeartbeatReply { response, missing: Vec::new() }
    }

    /// The response to a heartbeat, without tasks.
    fn response(
        &self,
        heartbeat: &StreamsHeartbeat,
        delay: Option<Delay>,
        settings: &StreamsSettings,
        now_ms: u64,
    ) -> StreamsGroupHeartbeatResponse {
        let request = &heartbeat.request;
        let member = &self.members()[&request.member_id];
        // Interactive queries must learn of the other members' moves too.
        let awaits_moves = match member.profile.user_endpoint {
            Some(_) => !self.is_settled(),
            None => !member.current.is_reconciled_to(self.epoch()),
        };
        // The client gives missing source topics twice the interval to appear, so a group that isn't ready keeps its pace.
        let is_busy = self.layout().is_some() && (self.has_warmups() || awaits_moves);
        let busy_ms = i32::try_from(self.members().len() * BUSY_HEARTBEAT_MS.0)
            .unwrap_or(i32::MAX)
            .max(BUSY_HEARTBEAT_MS.1);
        let is_awaited = member.must_report_soon(self.lag_limit(settings, now_ms));
        let offset_ms = if is_awaited { WARMUP_OFFSET_INTERVAL_MS } else { i32::MAX };
        let known_epoch = request.endpoint_information_epoch;
        let endpoints =
            (known_epoch != self.endpoint_epoch()).then(|| super::endpoints::list(self)).flatten();
        StreamsGroupHeartbeatResponse {
            member_id: request.member_id.clone(),
            member_epoch: member.current.epoch,
            heartbeat_interval_ms: settings.heartbeat_ms.min(if is_busy { busy_ms } else { i32::MAX }),
            task_offset_interval_ms: settings.offset_interval_ms.min(offset_ms),
            acceptable_recovery_lag: settings.acceptable_lag,
            status: Some(self.statuses(member, delay, settings)),
            endpoint_information_epoch: if endpoints.is_some() { self.endpoint_epoch() } else { known_epoch },
            partitions_by_user_endpoint: endpoints,
            ..Default::default()
        }
    }

    fn statuses(
        &self,
        member: &StreamsMember,
        delay: Option<Delay>,
        settings: &StreamsSettings,
    ) -> Vec<Status> {
        let (own, epoch) = (member.profile.topology_epoch, self.topology().epoch());
        let stale =
            || format!("The member's topology epoch {own} is behind the group's topology epoch {epoch}.");
        // With this status, Kafka Streams stops all tasks of the thread, and may discard a store that has just warmed up.
        let is_idle = member.current.assigned.is_empty() && member.current.revoking.is_empty();
        let delayed = delay.filter(|_| is_idle).map(|delay| match delay {
            Delay::Initial => "Assignment delayed due to the configured initial rebalance delay.",
            Delay::Interval => "Assignment delayed due to the configured assignment interval.",
        });
        let sender = &member.profile.shutdown_by;
        let shutdown = || {
            format!(
                "Streams group member {sender} encountered a fatal error and requested a shutdown for the entire application."
            )
        };
        // Older clients fail on the status for missing tags.
        let missing = settings.tags.iter().filter(|key| !member.lacks_offsets && member.tag(key).is_none());
        let missing = Vec::from_iter(missing.map(String::as_str)).join(", ");
        let tags = || {
            format!(
                "Missing required client tags for rack-aware standby assignment: [{missing}]. Configure them via 'client.tag.<tagKey>' in your Streams config."
            )
        };
        let all = [
            (own < epoch).then(|| StatusCode::StaleTopology.with(stale())),
            delayed.map(|text| StatusCode::AssignmentDelayed.with(text)),
            self.not_ready().map(|it| it.status.clone()),
            (!sender.is_empty()).then(|| StatusCode::ShutdownApplication.with(shutdown())),
            (!missing.is_empty()).then(|| StatusCode::MissingClientTags.with(tags())),
        ];
        all.into_iter().flatten().collect()
    }
}
