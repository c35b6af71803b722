//! Members of a share group that work off a backlog. They run on one thread, so that one ledger sees all deliveries in
//! the order of their arrival.

use super::setup::connect_options;
use crate::job::Load;
use crate::observe::ResourceMonitor;
use crate::verify::DeliveryLedger;
use ringlog_admin::groups;
use ringlog_admin::settings::{self, Resource};
use ringlog_client::{Acknowledgement, ClientError, ClusterClient, ShareMember};
use ringlog_io::Runtime as _;
use ringlog_rt::RtWorld;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// Records are lost if none was delivered for this long. It's longer than the longest lock that brokers allow by default.
const SILENCE_MAX: Duration = Duration::from_secs(70);

/// What the members do.
#[derive(Clone)]
pub struct SharePlan {
    pub members: usize,
    /// The time that a member needs for one record.
    pub work: Duration,
    /// The share of the first deliveries that members release.
    pub release: f64,
    pub poll_records: i32,
    /// Settings of the group.
    pub settings: Vec<(String, String)>,
    pub is_ordered: bool,
}

/// What the members have done.
#[derive(Default)]
pub struct ShareRun {
    pub ledger: DeliveryLedger,
    /// The deliveries to each member.
    pub by_member: Vec<u64>,
    /// From the moment when all members had partitions to the end of the last work.
    pub elapsed: Duration,
    pub broker_cpu_seconds: f64,
    began: Option<Duration>,
    joined: usize,
    ended: usize,
    monitor: Option<ResourceMonitor>,
    error: Option<ClientError>,
}

/// Runs a new group until it has accepted the records of `topics` up to `ends`, and deletes the group.
pub(super) async fn run(
    world: &RtWorld,
    load: &Load,
    plan: &SharePlan,
    (topics, ends): (&[String], &[i64]),
) -> Result<ShareRun, ClientError> {
    let (group, options) = (topics[0].as_str(), connect_options(load));
    let client = || ClusterClient::new(world, &options, &load.bootstrap);
    let alter_settings = |sets: bool| {
        let changes = plan.settings.iter().map(|(name, value)| (&**name, sets.then_some(&**value)));
        settings::alter(&Resource::Group(group.to_owned()), &Vec::from_iter(changes), false)
    };
    client().run(alter_settings(true)).await?;
    let shared = Rc::new(RefCell::new(ShareRun {
        ledger: DeliveryLedger::new(ends, plan.is_ordered),
        by_member: vec![0; plan.members],
        monitor: ResourceMonitor::new(&load.pids, "", &[], &load.security.page_login()),
        ..ShareRun::default()
    }));
    for number in 0..plan.members {
        let mut member = ShareMember::new(world, &options, &load.bootstrap, group, topics);
        let (own, plan, shared) = (world.clone(), plan.clone(), Rc::clone(&shared));
        world.spawn(async move {
            if let Err(error) = work(&own, &plan, &mut member, number, &shared).await {
                shared.borrow_mut().error = Some(error);
            }
            member.leave().await;
            shared.borrow_mut().ended += 1;
        });
    }
    while shared.borrow().ended < plan.members {
        world.sleep(Duration::from_millis(50)).await;
    }
    let mut ran = shared.take();
    ran.broker_cpu_seconds = ran.monitor.take().map_or(0.0, |mut monitor| monitor.read().cpu_seconds);
    if !load.keep_topic && ran.error.is_none() {
        client().run(alter_settings(false)).await?;
        // A group that the broker refuses to delete doesn't spoil the measurement.
        let _ = client().run(groups::delete(group).catching()).await?;
    }
    ran.error.take().map_or(Ok(ran), Err)
}

async fn work(
    world: &RtWorld,
    plan: &SharePlan,
    member: &mut ShareMember,
    number: usize,
    shared: &RefCell<ShareRun>,
) -> Result<(), ClientError> {
    let (created, mut has_joined) = (world.mono(), false);
    loop {
        let began = {
            let mut run = shared.borrow_mut();
            if !has_joined && member.has_partitions() {
                (has_joined, run.joined) = (true, run.joined + 1);
                if run.joined == plan.members {
                    run.began = Some(world.mono());
                    run.monitor.as_mut().map(ResourceMonitor::read);
                }
            }
            let is_silent = world.mono() > run.began.unwrap_or(created) + run.elapsed + SILENCE_MAX;
            if is_silent && run.began.is_none() {
                let why = "some members got no partitions; a single Apache Kafka broker needs \
                           share.coordinator.state.topic.replication.factor=1"
                    .to_owned();
                return Err(ClientError::Missing { what: "assignment", why });
            }
            if run.ledger.unfinished == 0 || run.error.is_some() || is_silent || world.stop_requests() > 0 {
                return Ok(());
            }
            run.began
        };
        let deliveries = member.poll(began.map_or(0, |_| plan.poll_records), false).await?;
        let mut held = Vec::new();
        {
            let run = &mut *shared.borrow_mut();
            for answer in member.answers.drain(..).filter(|it| it.kind == Acknowledgement::Accept) {
                let (partition, is_confirmed) = (answer.partition.partition.0, answer.error_code == 0);
                answer.offsets.for_each(|offset| run.ledger.answer(partition, offset, is_confirmed));
            }
            for delivery in &deliveries {
                let partition = delivery.partition.partition.0;
                let runs = delivery.visit(&mut |record, count| {
                    run.ledger.deliver(partition, record.offset, record.key);
                    // Only first deliveries are released, so that no record reaches the limit of deliveries.
                    let releases = plan.release > 0.0
                        && count == 1
                        && (world.random() as f64) < plan.release * u64::MAX as f64;
                    held.push((partition, record.offset, !releases));
                    if releases { Acknowledgement::Release } else { Acknowledgement::Accept }
                })?;
                member.acknowledge(delivery, runs);
            }
        }
        let Some(began) = began.filter(|_| !held.is_empty()) else { continue };
        if !plan.work.is_zero() {
            world.sleep(plan.work.saturating_mul(held.len() as u32)).await;
        }
        let mut run = shared.borrow_mut();
        run.by_member[number] += held.len() as u64;
        run.elapsed = world.mono().saturating_sub(began);
        for (partition, offset, accepts) in held {
            run.ledger.decide(partition, offset, accepts);
        }
    }
}
