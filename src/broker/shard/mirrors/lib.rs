//! Mirrors: copies of other clusters' topics and offsets (`docs/internals/design/mirrors.md`). `ringlog-mirror` makes
//! the decisions.
//!
//! | file | duty |
//! |---|---|
//! | `source` | connections to a source, and the questions to it |
//! | `copier`, `link` | the partitions of one mirror that this shard leads, and the fetches from one of its brokers |
//! | `entries` | tracks the quiet partitions, which fetches and metrics skip |
//! | `supervisor` | follows the source's topics, settings, ACLs and groups; one broker does that for the cluster |
//! | `standby` | another broker supervises while that broker can't reach the source |
//! | `survey`, `hidden`, `groups`, `group_settings`, `share_groups`, `delivery` | one round of that work |
//! | `log_starts` | raises copied offsets that lie before their logs |
//! | `promoter` | takes topics from `promoting` to `promoted`; it runs beside the supervisor |
//! | `calls` | gathers reports from all brokers, and stores offsets at their coordinators |
//! | `admin`, `plan`, `inspection` | the requests of administrators, and the check before a mirror is created |
//! | `reversal`, `divergence` | turns topics into copies after a failover, and finds where their logs have to be cut |
//!
//! All that must survive a crash is in the metadata or in the logs. The tasks here can end and begin again at any time.

mod admin;
mod calls;
mod copier;
mod delivery;
mod divergence;
mod entries;
mod group_settings;
mod groups;
mod hidden;
mod inspection;
mod link;
mod log_starts;
mod plan;
mod promoter;
mod reversal;
mod schemas;
mod share_groups;
mod source;
mod standby;
mod supervisor;
mod survey;

use copier::Copier;
use ringlog_base::notify::Notify;
use ringlog_base::{SortedMap, SortedSet, join_all};
use ringlog_metrics::condition::Condition;
use ringlog_mirror::call::MirrorReply;
use ringlog_mirror::coverage::State;
use ringlog_mirror::supervision::not_compared;
use ringlog_shard_context::log_access::MirrorLog;
use ringlog_shard_context::message::ToMirrors;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::outbox::Outbox;
use ringlog_storage::Backpressure;
use ringlog_wire::Str;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use supervisor::Supervisor;

/// How often a shard reconciles while a partition waits for its leader to serve, or for markers.
const TICK: Duration = Duration::from_millis(250);

/// The time between two updates of the metrics, as for the replicas' metrics.
const METRICS_PAUSE: Duration = Duration::from_secs(1);

/// The mirrors, as far as this shard works for them.
pub struct Mirrors {
    node: Rc<NodeContext>,
    logs: Rc<dyn MirrorLog>,
    backpressure: Backpressure,
    copiers: RefCell<SortedMap<Str, Rc<Copier>>>,
    supervisors: RefCell<SortedMap<Str, Rc<Supervisor>>>,
    /// The mirrors that this broker supervises in the place of the first broker.
    stands_in: RefCell<SortedSet<Str>>,
    /// Notified when the metadata or `stands_in` has changed.
    duties_changed: Notify,
}

impl Mirrors {
    pub fn new(node: Rc<NodeContext>, logs: Rc<dyn MirrorLog>, backpressure: Backpressure) -> Rc<Self> {
        let (copiers, supervisors, stands_in, duties_changed) = Default::default();
        Rc::new(Mirrors { node, logs, backpressure, copiers, supervisors, stands_in, duties_changed })
    }

    pub fn start(self: &Rc<Self>) {
        self.node.world().spawn(self.clone().reconcile_task());
    }

    pub fn handle(&self, message: ToMirrors, out: &mut Outbox) {
        let (node, world) = (self.node.clone(), self.node.world());
        match message {
            ToMirrors::Alter { from, request } => world.spawn(async move {
                let response = admin::alter(&node, &request).await;
                node.with_outbox(|out| out.answer(from, Box::new(response)));
            }),
            ToMirrors::Describe { from, request } => world.spawn(async move {
                let response = admin::describe(&node, &request).await;
                node.with_outbox(|out| out.answer(from, Box::new(response)));
            }),
            ToMirrors::Serve { from, call } => world.spawn(async move {
                let reply = calls::serve(&node, call).await;
                node.with_outbox(|out| out.answer(from, Box::new(reply)));
            }),
            ToMirrors::Commit { from, coordinator, is_final, offsets } => world.spawn(async move {
                let reply = calls::commit_here(&node, coordinator, is_final, offsets).await;
                node.with_outbox(|out| out.answer(from, Box::new(reply)));
            }),
            ToMirrors::Keep { from, coordinator, mirror } => world.spawn(async move {
                let reply = calls::keep_here(&node, coordinator, &mirror).await;
                node.with_outbox(|out| out.answer(from, Box::new(reply)));
            }),
            ToMirrors::Report { from, mirror, with_partitions } => {
                let copier = self.copiers.borrow().get(&mirror).filter(|_| with_partitions).cloned();
                let partitions = copier.map(|it| it.reports()).unwrap_or_default();
                let is_due = node.is_first() && node.view().read().first_active_broker() == Some(node.id());
                let found = self.supervisors.borrow().get(&mirror).map(|it| it.supervision().findings());
                let mut findings = found.unwrap_or_else(|| Vec::from_iter(is_due.then(not_compared)));
                findings.extend(self.stands_in.borrow().contains(&mirror).then(|| standby::note(node.id())));
                out.answer(from, Box::new(MirrorReply { partitions, findings, ..MirrorReply::default() }));
            }
            ToMirrors::Outline { from, epochs } => {
                let outlines =
                    epochs.into_iter().filter_map(|(key, epoch)| self.logs.outline(key, epoch)).collect();
                out.answer(from, Box::new(MirrorReply { outlines, ..MirrorReply::default() }));
            }
            ToMirrors::RateUsed { mirror, bytes, backlog } => {
                self.copiers
                    .borrow()
                    .get(&mirror)
                    .into_iter()
                    .for_each(|copier| copier.spend(bytes, backlog));
            }
            ToMirrors::MetadataApplied => self.duties_changed.notify(),
        }
    }

    /// Begins and ends the work that the metadata gives to this shard.
    async fn reconcile_task(self: Rc<Self>) {
        self.node.ready().await;
        let (mut has_standby, mut is_due) = (false, true);
        let must_reconcile = || self.copiers.borrow().values().any(|copier| copier.must_reconcile());
        loop {
            if is_due || self.node.is_draining() {
                self.reconcile();
            }
            if self.node.is_first()
                && !self.copiers.borrow().is_empty()
                && !std::mem::replace(&mut has_standby, true)
            {
                self.node.world().spawn(self.clone().standby_task());
            }
            self.update_metrics();
            is_due = if self.copiers.borrow().is_empty() {
                self.duties_changed.notified().await;
                true
            } else {
                let pause =
                    self.node.world().rest_of_period(if must_reconcile() { TICK } else { METRICS_PAUSE });
                self.node.within(pause, self.duties_changed.notified()).await || must_reconcile()
            };
        }
    }

    async fn standby_task(self: Rc<Self>) {
        while !self.node.is_draining() {
            self.node.world().sleep(standby::PAUSE).await;
            let mirrors: Vec<_> = self.node.view().read().mirrors().cloned().collect();
            let needs = join_all(mirrors.iter().map(|it| standby::is_needed(&self.node, it))).await;
            let needed: SortedSet<_> =
                mirrors.into_iter().zip(needs).filter(|it| it.1).map(|it| it.0.name).collect();
            if self.stands_in.replace(needed.clone()) != needed {
                self.duties_changed.notify();
            }
        }
    }

    fn reconcile(&self) {
        let (cluster, node) = (self.node.view().read(), &self.node);
        let is_first = node.is_first() && cluster.first_active_broker() == Some(node.id());
        let supervises = |name: &Str| is_first || self.stands_in.borrow().contains(name);
        let (mut copiers, mut supervisors) = (self.copiers.borrow_mut(), self.supervisors.borrow_mut());
        let current = |name: &Str| cluster.mirror(name).filter(|_| !node.is_draining());
        let obsolete =
            copiers.extract_if(.., |name, it| current(name).is_none_or(|mirror| !it.works_for(mirror)));
        obsolete.for_each(|(_, copier)| copier.end());
        let obsolete = supervisors.extract_if(.., |name, it| {
            !supervises(name)
                || current(name).is_none_or(|mirror| !it.supervision().works_for(&cluster, mirror))
        });
        obsolete.for_each(|(_, supervisor)| supervisor.end());
        for mirror in cluster.mirrors().filter(|_| !node.is_draining()) {
            let start = || Copier::start(node, mirror, self.logs.clone(), self.backpressure.clone());
            copiers.entry(mirror.name.clone()).or_insert_with(start).reconcile(&cluster);
            if supervises(&mirror.name) {
                supervisors
                    .entry(mirror.name.clone())
                    .or_insert_with(|| Supervisor::start(node, &cluster, mirror))
                    .wake();
            }
        }
    }

    pub fn conditions(&self) -> Vec<Condition> {
        let mut found: Vec<_> =
            self.copiers.borrow().values().flat_map(|copier| copier.conditions()).collect();
        found.extend(self.supervisors.borrow().values().flat_map(|supervisor| supervisor.conditions()));
        found
    }

    fn update_metrics(&self) {
        let reports: Vec<_> =
            self.copiers.borrow().values().flat_map(|copier| copier.awake_reports()).collect();
        let problems = |is_stop| {
            reports.iter().filter(|it| it.problem.as_ref().is_some_and(|it| it.is_stop == is_stop)).count()
        };
        let metrics = self.node.metrics();
        let lags = reports.iter().filter_map(|it| it.lag());
        metrics.mirror_lag_records.set(usize::try_from(lags.fold(0, i64::saturating_add)).unwrap_or(0));
        let quiet_ms = self.copiers.borrow().values().map(|copier| copier.quiet_lag_ms()).max();
        let lag_ms = reports.iter().map(|it| it.lag_ms).fold(quiet_ms.unwrap_or(0), i64::max);
        metrics.mirror_lag_seconds.set(usize::try_from(lag_ms).unwrap_or(0));
        let count = |states: &[State]| {
            self.supervisors.borrow().values().map(|it| it.supervision().count(states)).sum::<usize>()
        };
        metrics.mirror_subjects_left_out.set(count(&[State::LeftOut]));
        metrics.mirror_subjects_unknown.set(count(&[State::Starting, State::Unknown]));
        metrics.mirror_partitions_stopped.set(problems(true));
        metrics.mirror_partitions_failing.set(problems(false));
    }
}
