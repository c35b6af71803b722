//! The clients of the load generator: threads with producers and consumers, and the conductor that merges their
//! measurements. This is the only part of the load generator that waits.
//!
//! | file | duty |
//! |---|---|
//! | `phase_state` | the times of a phase and other state shared by all threads |
//! | `conductor` | warm-up, intervals, progress; has a thread of its own |
//! | `thread` | one thread: starts its clients, reports, ends |
//! | `context` | state shared by the clients of one thread |
//! | `producer` | a producer: records into batches, batches into requests, retries |
//! | `sender` | a producer's connection to one broker |
//! | `batch_pool`, `templates`, `drawn` | batches: copies of prepared ones, or with a value drawn for each record |
//! | `consumer`, `receipts` | a consumer, and the checks of what it receives |
//! | `subscriber`, `membership` | a consumer's part in its group, and the group protocol |
//! | `backlog` | when consumers that are held back go on |
//! | `leaders` | the leader of each partition |
//! | `churn`, `groups` | connections and group members that come and go |
//! | `transactions` | producers that run one transaction after the other |
//! | `share` | the members of a share group |
//! | `setup` | topics and offsets before and after a run |

mod backlog;
mod batch_pool;
mod churn;
mod conductor;
mod consumer;
mod context;
mod drawn;
mod groups;
mod leaders;
mod membership;
mod phase_state;
mod producer;
mod receipts;
mod sender;
mod setup;
mod share;
mod subscriber;
mod templates;
mod thread;
mod transactions;

pub use conductor::{PhaseRun, Sink};
pub use setup::TargetTopics;
pub use share::{SharePlan, ShareRun};

use crate::job::{Load, Machine, StopAt, Warmup};
use crate::measure::ThreadInterval;
use crate::verify::RecordLedger;
use conductor::Conductor;
use phase_state::{PhaseState, Reading};
use ringlog_admin::partitions::LATEST;
use ringlog_base::SortedMap;
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use ringlog_rt::{RtConf, RtWorld};
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use thread::{NextSequences, ThreadResults};

/// An error that ends a run.
#[derive(Debug)]
pub enum EngineError {
    /// The runtime can't start.
    Start(ringlog_rt::StartError),
    /// A broker can't be reached or returned an error.
    Client(ClientError),
    /// The user has stopped the run outside of a phase.
    Interrupted,
}

impl fmt::Display for EngineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EngineError::Start(error) => write!(f, "{error}"),
            EngineError::Client(error) => write!(f, "{error}"),
            EngineError::Interrupted => f.write_str("interrupted"),
        }
    }
}

impl std::error::Error for EngineError {}

impl From<ClientError> for EngineError {
    fn from(error: ClientError) -> Self {
        EngineError::Client(error)
    }
}

/// The parameters of a phase, for all its threads.
struct PhasePlan {
    load: Load,
    target: TargetTopics,
    phase: Arc<PhaseState>,
    /// `None` ends the conductor.
    reports: Sender<Option<ThreadInterval>>,
    run: u32,
    /// Counts the phases of the run, so that each has groups of its own.
    number: u32,
    /// The machine's part in the whole run, whereas it reads all partitions for verification.
    machine: Machine,
    track_acks: bool,
    track_receipts: bool,
    next_sequences: NextSequences,
}

impl PhasePlan {
    fn group_name(&self, group: u32) -> String {
        format!("ringlog-load-{:08x}-{}-{group}", self.run, self.number)
    }

    /// Whether this machine can tell that consumers have read all records. For several machines, only their merged counts can.
    fn awaits_receipts(&self) -> bool {
        self.load.reads_what_it_sends() && self.load.machine.count == 1
    }
}

/// What a phase records in the ledger for verification.
#[derive(Clone, Copy, Debug, Default)]
pub struct LedgerOptions {
    pub acks: bool,
    /// Records received by consumers.
    pub receipts: bool,
}

/// A run: its topics, and the ledger of all records acknowledged so far.
pub struct Engine {
    /// The run ID that is written into the verification stamp of each record.
    run: u32,
    target: TargetTopics,
    ledger: RecordLedger,
    machine: Machine,
    phases: u32,
    /// The names of the subscriptions' groups.
    groups: Vec<String>,
}

impl Engine {
    /// Connects to the cluster and creates the topics of a run.
    ///
    /// # Errors
    /// The cluster can't be reached, or returned an error.
    pub fn prepare(load: &Load) -> Result<Engine, EngineError> {
        let wanted = load.clone();
        let (run, target) = run_on_one_thread(load, move |world| {
            let load = wanted.clone();
            async move {
                // The machines of a run must agree without talking to each other.
                let run = match load.start_at.filter(|_| load.machine.count > 1) {
                    Some(at) => crc32c::crc32c(format!("{at} {}", load.topic).as_bytes()),
                    None => world.random() as u32,
                };
                Ok((run, setup::prepare(&world, &load, run).await?))
            }
        })?;
        Ok(Engine {
            run,
            target,
            ledger: RecordLedger::default(),
            machine: load.machine,
            phases: 0,
            groups: Vec::new(),
        })
    }

    /// The topics that the run writes to and reads from.
    #[must_use]
    pub fn target(&self) -> &TargetTopics {
        &self.target
    }

    /// The ledger of acknowledged and received records.
    pub fn ledger(&mut self) -> &mut RecordLedger {
        &mut self.ledger
    }

    /// Runs one phase.
    ///
    /// # Errors
    /// A client can't start.
    pub fn run_phase(
        &mut self,
        load: &Load,
        ledger_options: LedgerOptions,
        sink: Box<dyn Sink>,
    ) -> Result<PhaseRun, EngineError> {
        if load.consumes() && self.phases > 0 && !self.target.partitions.is_empty() {
            self.refresh_end_offsets(load)?;
        }
        self.phases += 1;
        let reading = Reading {
            subscriptions: load.readers(),
            first_offsets: self.target.first_offsets(load.from),
            end_offsets: &self.target.end_offsets,
            stops: load.consumes() && load.until == StopAt::End,
        };
        let phase = Arc::new(PhaseState::new(load.threads.into(), &reading, planned_measurement(load)));
        let (reports, received) = channel();
        let conductor = Conductor::new(load, Arc::clone(&phase), sink);
        let conductor = conductor.spawn(received);
        let plan = Arc::new(PhasePlan {
            load: load.clone(),
            target: self.target.clone(),
            phase: Arc::clone(&phase),
            reports,
            run: self.run,
            number: self.phases,
            machine: self.machine,
            track_acks: ledger_options.acks,
            track_receipts: ledger_options.receipts,
            next_sequences: self.next_sequences(load),
        });
        self.groups.extend((0..load.subscriptions * load.topic_sets()).map(|group| plan.group_name(group)));
        let ended = run_threads(load, &plan);
        let _ = plan.reports.send(None);
        let mut run = conductor.join().expect("the conductor doesn't panic");
        for thread in ended? {
            let (ledger, shapes) = thread?;
            self.ledger.merge(&ledger);
            run.shapes.merge(&shapes);
        }
        run.interrupted |= is_stopped(load);
        Ok(run)
    }

    /// Lets a share group accept all records of the run's topic.
    ///
    /// # Errors
    /// A broker can't be reached, or returned an error.
    pub fn run_share_group(&mut self, load: &Load, plan: &SharePlan) -> Result<ShareRun, EngineError> {
        self.refresh_end_offsets(load)?;
        let all = Arc::new((load.clone(), plan.clone(), self.target.clone()));
        let ran = ringlog_rt::run::<(), _, _, _>(&conf(load, 1), move |_, world, _| {
            let all = Arc::clone(&all);
            async move {
                let (load, plan, target) = &*all;
                share::run(&world, load, plan, (&target.topics, &target.end_offsets)).await
            }
        });
        Ok(ran.map_err(EngineError::Start)?.pop().expect("one shard returns one result")?)
    }

    /// Updates the end offsets of the partitions, which may have changed since the last phase.
    fn refresh_end_offsets(&mut self, load: &Load) -> Result<(), EngineError> {
        let (wanted, target) = (load.clone(), self.target.clone());
        self.target.end_offsets = run_on_one_thread(load, move |world| {
            let (load, target) = (wanted.clone(), target.clone());
            async move { Ok(setup::request_offsets(&world, &load, &target, LATEST).await?) }
        })?;
        Ok(())
    }

    fn next_sequences(&self, load: &Load) -> NextSequences {
        let mut next = SortedMap::new();
        for ((part, producer), sequence) in self.ledger.next_sequences() {
            if producer < load.producers {
                next.insert((part as usize, producer), sequence);
            }
        }
        next
    }

    /// Deletes the topics that were created for the run, and then its groups.
    ///
    /// # Errors
    /// A broker can't be reached or returned an error.
    pub fn delete_topics(&self, load: &Load) -> Result<(), EngineError> {
        let all = (load.clone(), self.target.clone(), self.groups.clone());
        run_on_one_thread(load, move |world| {
            let (load, target, groups) = all.clone();
            async move { Ok(setup::delete_topics(&world, &load, &target, &groups).await?) }
        })
    }
}

/// The measured time in nanoseconds from the start, if the warm-up has a fixed length. The warm-up is rounded up to
/// whole intervals.
fn planned_measurement(load: &Load) -> Option<std::ops::Range<u64>> {
    let Warmup::Fixed(warmup) = load.warmup else { return None };
    let from = producer::nanos(warmup).next_multiple_of(producer::nanos(load.interval));
    // The conductor sets the end when the backlog is drained.
    let length = if load.hold_back > 0 { phase_state::NEVER } else { producer::nanos(load.duration) };
    Some(from..from.saturating_add(length))
}

fn is_stopped(load: &Load) -> bool {
    load.stop.requests() > 0
}

fn conf(load: &Load, threads: u16) -> RtConf {
    RtConf {
        pin: load.pin,
        spin: load.spin,
        slow_frame_max: load.request_timeout,
        send_stall_max: load.request_timeout,
        signals: true,
        stop: load.stop.clone(),
        ..RtConf::without_files(threads)
    }
}

/// Runs a short task on one thread.
fn run_on_one_thread<T, F, Fut>(load: &Load, task: F) -> Result<T, EngineError>
where
    T: Send + 'static,
    F: Fn(RtWorld) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = Result<T, EngineError>> + 'static,
{
    let unless_stopped = move |_, world: RtWorld, _| {
        futures_lite::future::or(task(world.clone()), async move {
            world.stopping().await;
            Err(EngineError::Interrupted)
        })
    };
    let mut answers =
        ringlog_rt::run::<(), _, _, _>(&conf(load, 1), unless_stopped).map_err(EngineError::Start)?;
    answers.pop().expect("one shard returns one result")
}

fn run_threads(
    load: &Load,
    plan: &Arc<PhasePlan>,
) -> Result<Vec<Result<ThreadResults, ClientError>>, EngineError> {
    let plan = Arc::clone(plan);
    ringlog_rt::run::<(), _, _, _>(&conf(load, load.threads), move |shard, world, _| {
        thread::run(world, u32::from(shard.0), Arc::clone(&plan))
    })
    .map_err(EngineError::Start)
}
