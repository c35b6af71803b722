//! One simulation run of a single broker: clients produce and consume while the broker is killed, loses power and
//! restarts.

use super::broker::{ProcessEnd, SimNode};
use super::client::{Client, FETCH, LIST_OFFSETS};
use super::exec::{Exec, TaskGroup};
use super::groups::{self, GroupHistory};
use super::history::PartitionHistory;
use super::net::Network;
use super::producer::Producer;
use super::progress::{Progress, Work};
use super::txn_history::{self, TxnHistory};
use super::{admin, compacted_topic, mixed, moves, txns};
use ringlog_base::{Offset, SortedMap};
use ringlog_conf::{BrokerConf, ConfigLayers, DurabilityLevel, ValueSource};
use ringlog_wire::generated::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use ringlog_wire::generated::fetch_response::{FetchResponse, PartitionData};
use ringlog_wire::generated::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ringlog_wire::generated::list_offsets_response::ListOffsetsResponse;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// The task group of all clients. It is never killed.
pub(super) const CLIENTS: TaskGroup = TaskGroup(0);

/// A run that takes more steps counts as hanging.
const STEPS_MAX: u64 = 3_000_000;

/// Time limit for the clients to do their work after the faults.
const FINISH_TIME_MAX: Duration = Duration::from_secs(30);

/// A partition: the index of its topic, and its own index.
pub type SimPartition = (u32, i32);

/// The state that all clients of a run share.
pub struct SimRun {
    pub exec: Exec,
    pub node: Rc<SimNode>,
    pub histories: RefCell<SortedMap<SimPartition, PartitionHistory>>,
    /// History of the group that uses only the classic protocol.
    pub group: RefCell<GroupHistory>,
    /// History of the group that uses both protocols.
    pub mixed: RefCell<GroupHistory>,
    pub txn_history: RefCell<TxnHistory>,
    pub progress: Progress,
    /// Number of clients that still have work to do.
    pub busy: Cell<u32>,
    /// Number of replicas that have moved to another disk.
    moves: Cell<u64>,
}

/// The result of a run. Only work that was acknowledged before the faults ended is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunResult {
    /// A hash over all steps of the run, to check determinism.
    pub trace: u64,
    pub steps: u64,
    /// Number of acknowledged records.
    pub acknowledged: u64,
    /// Number of acknowledged offset commits.
    pub commits: u64,
    /// Number of acknowledged offset commits in the group that uses both protocols.
    pub mixed_commits: u64,
    /// Number of transactions whose commit was acknowledged.
    pub transactions: u64,
    /// Number of reads of unsorted batches from the disk.
    pub backlog_reads: u64,
    /// Number of replicas that have moved to another disk.
    pub moves: u64,
}

#[must_use]
pub fn topic_name(topic: u32) -> String {
    format!("topic-{topic}")
}

/// Runs one seed.
///
/// # Panics
/// The broker violated a guarantee, or the run hangs.
#[must_use]
pub fn run(seed: u64) -> RunResult {
    run_with(seed, ConfigLayers::default())
}

/// Runs one seed with further settings.
pub(super) fn run_with(seed: u64, layers: ConfigLayers) -> RunResult {
    run_on_disks(seed, layers, 1)
}

/// Runs one seed. With several disks, replicas move between them all the time.
pub(super) fn run_on_disks(seed: u64, mut layers: ConfigLayers, disks: u64) -> RunResult {
    let exec = Exec::new(seed);
    draw_settings(&exec, &mut layers);
    let run = SimRun::new(&exec, layers);
    run.node.add_disks(disks - 1);
    run.run_to_end(run.clone().run_workload());
    RunResult {
        trace: exec.trace(),
        steps: exec.steps(),
        acknowledged: run.progress.under_faults(Work::Record),
        commits: run.progress.under_faults(Work::Commit),
        mixed_commits: run.progress.under_faults(Work::MixedCommit),
        transactions: run.progress.under_faults(Work::Transaction),
        backlog_reads: run.node.backlog_reads(),
        moves: run.moves.get(),
    }
}

/// Draws the settings of the broker.
pub(super) fn draw_settings(exec: &Exec, layers: &mut ConfigLayers) {
    // A small memory budget makes some reads miss the cache and go to the disk.
    let mut set = |key: &str, value: u64| {
        layers.set(key, &value.to_string(), ValueSource::Flag("the run".to_owned()));
    };
    set("memory.bytes", 192 << 10 << exec.below(8));
    set("journal.bytes", [512 << 10, 64 << 10, 128 << 10, 8 << 20][exec.below(4) as usize]);
    // With short timeouts, members time out while others work.
    set("group.min.session.timeout.ms", 1);
    set("group.consumer.session.timeout.ms", 300);
    set("group.initial.rebalance.delay.ms", exec.below(30));
    set("offsets.topic.num.partitions", 1 + exec.below(4));
    set("offsets.topic.segment.bytes", 1 << 20);
    set("transaction.state.log.num.partitions", 1 + exec.below(3));
    set("transaction.state.log.segment.bytes", 1 << 20);
    set("log.cleaner.backoff.ms", 1 + exec.below(20));
    if exec.chance(50) {
        // Roll segments often, so that `__consumer_offsets` is compacted too.
        set("log.roll.ms", 1 + exec.below(30));
    }
}

/// Ends all tasks when it is dropped. Tasks and executor refer to each other, so the memory of a run would never be
/// freed otherwise, not even after a panic.
pub(super) struct EndTasksOnDrop(pub(super) Exec);

impl Drop for EndTasksOnDrop {
    fn drop(&mut self) {
        self.0.end_all_tasks();
    }
}

impl SimRun {
    /// Creates a run on a node with these settings. The node isn't started yet.
    pub(super) fn new(exec: &Exec, layers: ConfigLayers) -> Rc<Self> {
        let conf = BrokerConf::check(layers, 512 << 20).expect("the settings are valid");
        let shards = u16::try_from(1 + exec.below(3)).expect("at most 3");
        Rc::new(SimRun {
            exec: exec.clone(),
            node: SimNode::new(&Network::new(exec), exec, conf, shards),
            histories: RefCell::default(),
            group: RefCell::default(),
            mixed: RefCell::default(),
            txn_history: RefCell::default(),
            progress: Progress::default(),
            busy: Cell::new(0),
            moves: Cell::new(0),
        })
    }

    /// Runs `life` to its end and frees the run's tasks.
    pub(super) fn run_to_end(&self, life: impl Future<Output = ()>) {
        let _end = EndTasksOnDrop(self.exec.clone());
        self.exec.run(life, STEPS_MAX);
        self.exec.end_all_tasks();
    }

    /// Lets the clients complete their work, and waits until they have.
    pub(super) async fn finish(&self) {
        self.progress.end_faults();
        let until = self.exec.now() + FINISH_TIME_MAX;
        while self.busy.get() > 0 {
            assert!(
                self.exec.now() < until,
                "a workload can't do its work after the faults: {:?}",
                self.progress
            );
            self.exec.sleep(Duration::from_millis(5)).await;
        }
    }

    async fn run_workload(self: Rc<Self>) {
        let exec = &self.exec;
        self.node.start().await;
        let topics = 1 + u32::try_from(exec.below(3)).expect("small");
        for topic in 0..topics {
            let partitions = admin::create_topic(&self, &topic_name(topic)).await;
            let mut histories = self.histories.borrow_mut();
            histories
                .extend((0..partitions).map(|partition| ((topic, partition), PartitionHistory::default())));
        }
        let places: Vec<SimPartition> = self.histories.borrow().keys().copied().collect();
        for id in 0..1 + u32::try_from(exec.below(4)).expect("small") {
            self.spawn(Producer::new(self.clone(), id, &places).run());
        }
        // The few runs with `durability = replicated` are all about the coordinators.
        let grouped = exec.chance(40) || self.is_replicated();
        if grouped {
            let shared = self.partitions_of(0);
            for number in 0..1 + exec.below(4) {
                self.spawn(groups::run_member(self.clone(), number, shared));
            }
        }
        let is_mixed = exec.chance(50);
        if is_mixed {
            let shared = self.partitions_of(0);
            for number in 0..2 + exec.below(4) {
                self.spawn(mixed::run_member(self.clone(), number, shared));
            }
        }
        let compacted = self.start_compacted_topic().await;
        for place in &places {
            if exec.chance(40) {
                self.spawn(self.clone().consume(*place));
            }
        }
        let producers = if exec.chance(50) || self.is_replicated() { 1 + exec.below(3) } else { 0 };
        if producers > 0 {
            self.start_transactions(producers).await;
        }
        if exec.chance(30) {
            self.spawn(admin::delete_records(self.clone(), places.clone()));
        }
        if exec.chance(30) {
            self.spawn(admin::churn_topics(self.clone()));
        }
        self.start_moves();
        for _ in 0..1 + exec.below(4) {
            self.inject_faults(producers > 0).await;
        }
        exec.sleep(exec.micros(0, 20_000)).await;
        self.finish().await;
        self.crash().await;
        for place in places {
            self.check_partition(place).await;
        }
        if grouped {
            groups::check_at_end(&self, &self.group, groups::GROUP, self.partitions_of(0)).await;
        }
        if is_mixed {
            mixed::check_at_end(&self, self.partitions_of(0)).await;
        }
        if producers > 0 {
            txn_history::check_at_end(&self, producers).await;
        }
        if let Some(compacted) = compacted {
            compacted_topic::check_at_end(&self, &compacted).await;
        }
    }

    fn start_moves(self: &Rc<Self>) {
        if self.node.disks().len() > 1 {
            let run = self.clone();
            self.spawn(async move {
                run.moves.set(
                    moves::move_at_random(&run.exec, &run.node, 6_000, || !run.progress.are_faults_over())
                        .await,
                );
            });
        }
    }

    async fn start_transactions(self: &Rc<Self>, producers: u64) {
        let partitions = admin::create_topic(self, txn_history::TOPIC).await;
        self.txn_history.borrow_mut().set_partitions(partitions);
        for number in 0..producers {
            self.spawn(txns::run_producer(self.clone(), number));
        }
        for place in 0..partitions {
            self.spawn(txn_history::read(self.clone(), place));
        }
        self.spawn(txn_history::check_offsets(self.clone()));
    }

    /// Fills the disk in some cases, then crashes the broker.
    pub(super) async fn inject_faults(&self, transactions: bool) {
        let exec = &self.exec;
        exec.sleep(exec.micros(0, 60_000)).await;
        if exec.chance(15) {
            self.node.fill_disk();
            exec.sleep(exec.micros(0, 400_000)).await;
        }
        if transactions && exec.chance(50) {
            self.wait_for_end_txn().await;
        }
        self.crash().await;
    }

    /// Waits a limited time for a producer to send EndTxn. A crash soon afterwards often hits the window between the
    /// coordinator's decision and the last marker.
    async fn wait_for_end_txn(&self) {
        let before = self.txn_history.borrow().ends_requested();
        for _ in 0..200 {
            if self.txn_history.borrow().ends_requested() > before {
                break;
            }
            self.exec.sleep(self.exec.micros(10, 100)).await;
        }
        self.exec.sleep(self.exec.micros(0, 2_000)).await;
    }

    /// In some runs, creates a compacted topic with writers and readers.
    async fn start_compacted_topic(self: &Rc<Self>) -> Option<Rc<compacted_topic::CompactedTopic>> {
        if !self.exec.chance(40) {
            return None;
        }
        let (compacted, settings) = compacted_topic::settings(self);
        admin::create_with(self, compacted_topic::TOPIC, 1, &settings).await;
        let compacted = Rc::new(compacted);
        for id in 0..1 + u32::try_from(self.exec.below(3)).expect("small") {
            self.spawn(compacted_topic::write(self.clone(), compacted.clone(), id));
        }
        for _ in 0..self.exec.below(3) {
            self.spawn(compacted_topic::read(self.clone(), compacted.clone()));
        }
        Some(compacted)
    }

    fn is_replicated(&self) -> bool {
        self.node.conf().durability == DurabilityLevel::Replicated
    }

    fn partitions_of(&self, topic: u32) -> i32 {
        let histories = self.histories.borrow();
        let count = histories.keys().filter(|place| place.0 == topic).count();
        i32::try_from(count).expect("few")
    }

    pub(super) fn spawn(self: &Rc<Self>, task: impl Future<Output = ()> + 'static) {
        self.busy.set(self.busy.get() + 1);
        let run = self.clone();
        self.exec.spawn(CLIENTS, async move {
            task.await;
            run.busy.set(run.busy.get() - 1);
        });
    }

    async fn crash(&self) {
        let how = match self.exec.below(10) {
            // Only a clean stop keeps every record that a single broker has acknowledged from its memory.
            _ if self.is_replicated() => ProcessEnd::Stop,
            0..4 => ProcessEnd::PowerCut,
            4..7 => ProcessEnd::Kill,
            7..9 => ProcessEnd::Stop,
            _ => ProcessEnd::DiskError,
        };
        tracing::info!(at = ?self.exec.now(), ?how, "the process ends");
        self.node.end(how).await;
        self.exec.sleep(self.exec.micros(0, 5_000)).await;
        self.node.start().await;
    }

    /// Connects to the broker, as soon as it accepts connections.
    pub async fn client(&self) -> Client {
        loop {
            if let Some(end) = self.node.connect() {
                return Client::new(&self.exec, end);
            }
            self.exec.sleep(self.exec.micros(100, 2000)).await;
        }
    }

    /// Reads a partition from the beginning and follows it, across crashes.
    async fn consume(self: Rc<Self>, place: SimPartition) {
        let mut position = 0;
        while !self.progress.are_faults_over() {
            let client = self.client().await;
            while !self.progress.are_faults_over() {
                let Some(answer) = self.fetch(&client, place, position).await else { break };
                position = match answer.error_code {
                    1 => match self.earliest(&client, place, position).await {
                        Some(start) => start,
                        None => break,
                    },
                    _ => self.check_fetch(place, position, &answer),
                };
            }
            self.exec.sleep(self.exec.micros(0, 3000)).await;
        }
    }

    pub(super) async fn fetch(
        &self,
        client: &Client,
        place: SimPartition,
        position: Offset,
    ) -> Option<PartitionData> {
        let request = fetch_request(&self.exec, &topic_name(place.0), place.1, position);
        let answer: FetchResponse = client.call(FETCH, &request).await?;
        answer.responses.into_iter().next()?.partitions.into_iter().next()
    }

    /// Fetches with isolation level read_committed.
    pub(super) async fn fetch_committed(
        &self,
        client: &Client,
        topic: &str,
        partition: i32,
        position: Offset,
    ) -> Option<PartitionData> {
        let request = fetch_request(&self.exec, topic, partition, position);
        let request = FetchRequest { isolation_level: 1, ..request };
        let answer: FetchResponse = client.call(FETCH, &request).await?;
        answer.responses.into_iter().next()?.partitions.into_iter().next()
    }

    /// Looks up the log start offset for a reader whose position is out of range.
    async fn earliest(&self, client: &Client, place: SimPartition, position: Offset) -> Option<Offset> {
        let request = offset_request(place, -1, -2);
        let answer: ListOffsetsResponse = client.call(LIST_OFFSETS, &request).await?;
        let found = &answer.topics[0].partitions[0];
        if found.error_code != 0 {
            return Some(position);
        }
        let deletion_requested = self.histories.borrow()[&place].deletion_requested();
        assert!(
            position < found.offset && found.offset <= deletion_requested,
            "an offset is out of range only after a deletion"
        );
        Some(found.offset)
    }

    /// Checks the result of a fetch, and returns the position of the next fetch.
    fn check_fetch(&self, place: SimPartition, position: Offset, data: &PartitionData) -> Offset {
        // The topic may not be known yet (3), or the disk may have failed (56). An offset that was read once is never
        // out of range, and no data is ever damaged.
        assert!(matches!(data.error_code, 0 | 3 | 6 | 56), "fetch at {position}: error {}", data.error_code);
        let mut histories = self.histories.borrow_mut();
        histories.get_mut(&place).expect("every partition has a history").check_fetch(position, data)
    }

    pub(super) async fn check_partition(&self, place: SimPartition) {
        let client = self.client().await;
        let (mut start, mut position) = (0, 0);
        loop {
            let data = self.fetch(&client, place, position).await.expect("there are no more crashes");
            if data.error_code == 1 {
                start = self.earliest(&client, place, position).await.expect("there are no more crashes");
                position = start;
                continue;
            }
            position = self.check_fetch(place, position, &data);
            if data.error_code == 0 && position >= data.high_watermark {
                break;
            }
        }
        self.histories.borrow()[&place].check_log(start, position);
    }
}

pub(super) fn offset_request(place: SimPartition, epoch: i32, timestamp: i64) -> ListOffsetsRequest {
    let partition = ListOffsetsPartition {
        partition_index: place.1,
        current_leader_epoch: epoch,
        timestamp,
        ..Default::default()
    };
    let topics = vec![ListOffsetsTopic { name: topic_name(place.0).into(), partitions: vec![partition] }];
    ListOffsetsRequest { replica_id: -1, topics, ..Default::default() }
}

/// A fetch of one partition with random limits. It may wait for a moment.
pub(super) fn fetch_request(exec: &Exec, topic: &str, partition: i32, position: Offset) -> FetchRequest {
    let bytes = 1 << (4 + exec.below(16));
    FetchRequest {
        replica_id: -1,
        max_wait_ms: i32::try_from(exec.below(20)).expect("small"),
        min_bytes: 1,
        max_bytes: 1 << 20,
        session_epoch: -1,
        topics: vec![FetchTopic {
            topic: topic.into(),
            partitions: vec![FetchPartition {
                partition,
                current_leader_epoch: -1,
                fetch_offset: position,
                last_fetched_epoch: -1,
                partition_max_bytes: bytes,
                ..FetchPartition::default()
            }],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    }
}
