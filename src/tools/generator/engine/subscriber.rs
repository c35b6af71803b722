//! Makes a consumer a member of its subscription's group: it reads the partitions that the group assigns, and commits.

use super::consumer::LoadConsumer;
use super::membership::Membership;
use super::producer::nanos;
use futures_lite::future::or;
use ringlog_admin::{Place, groups};
use ringlog_base::SortedMap;
use ringlog_client::{ClientError, api};
use ringlog_io::Runtime as _;
use ringlog_wire::Str;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// The default of Kafka's Java client. While the group lacks members, the short interval lets it notice them sooner.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
const FORMING_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Subscriber {
    consumer: Rc<LoadConsumer>,
    group: String,
    topics: Range<usize>,
    /// Whether the last rebalance has included all members.
    is_complete: Cell<bool>,
    error: RefCell<Option<ClientError>>,
    has_left: Cell<bool>,
}

impl Subscriber {
    /// Starts the member's task, which ends when the clients close.
    pub(super) fn start(consumer: Rc<LoadConsumer>, group: String, topics: Range<usize>) -> Rc<Self> {
        let (is_complete, error, has_left) = Default::default();
        let subscriber = Rc::new(Subscriber { consumer, group, topics, is_complete, error, has_left });
        let own = Rc::clone(&subscriber);
        subscriber.consumer.ctx.world.spawn(async move { own.run().await });
        subscriber
    }

    /// Waits until the group has all its members.
    pub(super) async fn await_group(&self, until: u64) -> Result<(), ClientError> {
        let ctx = &self.consumer.ctx;
        while !self.is_complete.get() && ctx.world.stop_requests() == 0 {
            let is_late = ctx.now() > until;
            if let Some(error) = self.error.borrow().clone().filter(|error| is_late || !error.is_passing()) {
                return Err(error);
            }
            if is_late {
                let why =
                    format!("group {} didn't get its {} members in time", self.group, ctx.load.group_size);
                return Err(ClientError::Missing { what: "member", why });
            }
            ctx.world.sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    pub(super) fn has_left(&self) -> bool {
        self.has_left.get()
    }

    async fn run(&self) {
        let (ctx, mut id) = (&self.consumer.ctx, Str::default());
        while !ctx.closing.get() {
            let stayed = async {
                let mut membership = Membership::open(ctx, &self.group, id.clone()).await?;
                let stayed = self.stay(&mut membership).await;
                id = membership.id;
                stayed
            };
            if let Err(error) = stayed.await {
                if ctx.is_begun() {
                    ctx.count_error(&error);
                }
                self.error.replace(Some(error));
                ctx.world.sleep(FORMING_INTERVAL).await;
            }
        }
        self.has_left.set(true);
    }

    /// Takes part in one generation after the other, and leaves when the clients close.
    async fn stay(&self, membership: &mut Membership) -> Result<(), ClientError> {
        let ctx = &self.consumer.ctx;
        while !ctx.closing.get() {
            let reached = self.offsets();
            self.consumer.assign(&mut std::iter::empty());
            let assignment = membership.join(ctx, self.topics.clone()).await?;
            let topics = assignment.partitions.iter();
            let places: Vec<Place> = topics
                .flat_map(|it| it.partitions.iter().map(|index| (it.topic.to_string(), *index)))
                .collect();
            let mut committed =
                membership.connection.run(&groups::committed_offsets(&self.group, Some(&places))).await?;
            let start = |place: &Place| {
                let offset = committed.get(place).max(reached.get(place)).copied();
                Some((ctx.part_of(place)?, offset))
            };
            self.consumer.assign(&mut places.iter().filter_map(start));
            self.error.take();
            self.is_complete.set(assignment.members >= ctx.load.group_size);
            self.serve_generation(membership, &mut committed).await?;
        }
        membership.leave().await
    }

    /// Sends heartbeats and commits until the group rebalances or the clients close.
    async fn serve_generation(
        &self,
        membership: &mut Membership,
        committed: &mut SortedMap<Place, i64>,
    ) -> Result<(), ClientError> {
        let ctx = &self.consumer.ctx;
        let heartbeat_interval =
            nanos(if self.is_complete.get() { HEARTBEAT_INTERVAL } else { FORMING_INTERVAL });
        let after_commit = || ctx.load.commit.map_or(u64::MAX, |interval| ctx.now() + nanos(interval));
        let (mut heartbeat_at, mut commit_at) = (ctx.now() + heartbeat_interval, after_commit());
        loop {
            let pause = Duration::from_nanos(heartbeat_at.min(commit_at).saturating_sub(ctx.now()));
            let moved = async {
                // `thread` sets the event when the clients close.
                loop {
                    self.consumer.has_moved.wait().await;
                    if ctx.load.commit.is_none() || ctx.closing.get() {
                        return;
                    }
                }
            };
            or(moved, ctx.world.sleep(pause)).await;
            let mut stays = !ctx.closing.get();
            if ctx.now() >= heartbeat_at {
                heartbeat_at = ctx.now() + heartbeat_interval;
                stays &= membership.heartbeat().await?;
            }
            if !stays || ctx.load.commit.is_none() || ctx.now() >= commit_at {
                commit_at = after_commit();
                stays &= self.commit(membership, committed).await?;
            }
            if !stays {
                return Ok(());
            }
        }
    }

    fn offsets(&self) -> SortedMap<Place, i64> {
        let names = &self.consumer.ctx.topics;
        let place =
            |((topic, index), offset): ((u32, i32), i64)| ((names[topic as usize].clone(), index), offset);
        self.consumer.offsets().into_iter().map(place).collect()
    }

    /// Commits the offsets that have changed. Returns false if the member has to join again.
    async fn commit(
        &self,
        membership: &mut Membership,
        committed: &mut SortedMap<Place, i64>,
    ) -> Result<bool, ClientError> {
        let mut offsets = self.offsets();
        offsets.retain(|place, offset| committed.get(place) != Some(offset));
        if offsets.is_empty() {
            return Ok(true);
        }
        let commit = groups::commit(&self.group, &offsets, Some((&membership.id, membership.generation)));
        match membership.connection.run(&commit).await {
            Ok(()) => {
                committed.extend(offsets);
                self.consumer.ctx.measures.borrow_mut().counts.offset_commits += 1;
                Ok(true)
            }
            Err(ClientError::Refused { code, .. }) => membership.is_accepted(api::OFFSET_COMMIT, code),
            Err(error) => Err(error),
        }
    }
}
