//! Requests to brokers.

use bytes::Bytes;
use futures_lite::future::block_on;
use ringlog_admin::retry::{RETRY_PAUSE, is_coordinator_unready};
use ringlog_admin::routing::{self, Outage, Route, Transport};
use ringlog_admin::{
    CoordinatorType, Failure, Operation, Recipient, Refusal, Reply, Request, SupportedApi, api, cluster,
};
use ringlog_base::{ErrorCode, NodeId};
use std::time::{Duration, Instant};

/// Identifies the console in metrics and logs.
const CLIENT_ID: &str = "console";

/// Maximum number of brokers that are asked at the same time. The relaying broker forwards only a few requests at a
/// time.
const CONCURRENT_MAX: usize = 16;

/// The size of the length with which a frame begins.
const LENGTH_BYTES: usize = size_of::<i32>();

/// How long a broker may take for a change.
pub(crate) const TIMEOUT_MS: i32 = 10_000;

/// How long to keep retrying while a coordinator or the controller isn't ready.
const TRY_TIME: Duration = Duration::from_secs(5);

/// Passes requests to brokers of the cluster.
pub trait Relay: Send + Sync {
    /// Sends request frames without their length prefix, each to the given broker or, with `None`, to the local broker.
    /// Returns the response frames in the same order. A response that doesn't arrive in time is `None`.
    fn relay(&self, requests: Vec<(Option<NodeId>, Vec<u8>)>) -> Vec<Option<Bytes>>;
}

/// Why a console request failed. The texts are for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Problem {
    /// The request is wrong, or a broker has rejected it.
    Request(String),
    /// A broker doesn't answer.
    Unavailable(String),
}

impl Problem {
    pub(crate) fn into_text(self) -> String {
        let (Problem::Request(text) | Problem::Unavailable(text)) = self;
        text
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        refused(refusal.code, refusal.message.as_deref())
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Malformed { broker, .. } => no_answer(&broker),
            Failure::Refused(refusal) => refusal.into(),
        }
    }
}

/// The version of an API that the console uses. It can't ask each broker for its versions, but all run Ringlog.
pub(crate) fn version(api: SupportedApi) -> i16 {
    match api {
        // Version 5 describes a group that doesn't exist as dead, so the page of a deleted group shows no error.
        api::DESCRIBE_GROUPS => 5,
        _ => api.max,
    }
}

/// The console's client for sending Kafka requests to the cluster's brokers.
pub(crate) struct Cluster<'a>(pub(crate) &'a dyn Relay);

impl Cluster<'_> {
    /// Performs an operation. The local broker takes the requests that aren't for a certain broker or a coordinator.
    pub(crate) fn run<T>(&self, operation: Operation<T>) -> Result<T, Problem> {
        let mut result = None;
        self.send(&operation.request, &mut |reply| result = Some(operation.read(reply)))?;
        Ok(result.expect("a response was read")?)
    }

    /// Performs an operation with each of these brokers, at the same time. Returns the results in the same order.
    pub(crate) fn run_each<T>(
        &self,
        brokers: impl IntoIterator<Item = i32>,
        operation: impl Fn(i32) -> Operation<T>,
    ) -> Result<Vec<Answer<T>>, Problem> {
        let (brokers, operations): (Vec<i32>, Vec<_>) =
            brokers.into_iter().map(|id| (id, operation(id))).unzip();
        Ok(brokers.into_iter().zip(self.run_all(&operations)?).collect())
    }

    /// Performs operations that are each for a certain broker, at the same time. Returns the results in the same order.
    pub(crate) fn run_all<T>(&self, operations: &[Operation<T>]) -> Result<Vec<Result<T, Problem>>, Problem> {
        let mut results = Vec::new();
        for some in operations.chunks(CONCURRENT_MAX) {
            let requests: Vec<_> = some.iter().map(|it| (certain_broker(&it.request), &it.request)).collect();
            results.extend(some.iter().zip(self.relay(&requests)?).map(|(it, reply)| Ok(it.read(&reply?)?)));
        }
        Ok(results)
    }

    /// The broker that coordinates a group or a transactional ID.
    pub(crate) fn coordinator(&self, kind: CoordinatorType, name: &str) -> Result<i32, Problem> {
        block_on(routing::coordinator(&mut Call::begin(self), kind, name))
    }

    /// The IDs of all brokers that run.
    pub(crate) fn brokers(&self) -> Result<Vec<i32>, Problem> {
        Ok(self.run(cluster::describe(false))?.brokers.iter().map(|broker| broker.broker_id).collect())
    }

    fn send(&self, request: &Request, read: &mut dyn FnMut(&Reply)) -> Result<(), Problem> {
        block_on(routing::send(&mut Call::begin(self), request, read))
    }

    fn relay(&self, requests: &[(Option<i32>, &Request)]) -> Result<Vec<Result<Reply, Problem>>, Problem> {
        let mut frames = Vec::new();
        for (to, Request { api, body, .. }) in requests {
            let frame = api.frame(version(*api), 0, CLIENT_ID, &**body);
            let frame =
                frame.map_err(|error| Problem::Request(format!("The request can't be sent: {error}")))?;
            frames.push((to.map(NodeId), frame.concat().split_off(LENGTH_BYTES)));
        }
        let mut responses = self.0.relay(frames).into_iter();
        let replies = requests.iter().map(|(to, request)| {
            let broker = to.map_or_else(|| "This broker".to_owned(), |to| format!("Broker {to}"));
            let frame = responses.next().flatten().filter(|frame| frame.len() >= LENGTH_BYTES);
            let frame = frame.ok_or_else(|| no_answer(&broker))?.slice(LENGTH_BYTES..);
            Ok(Reply::new(request.api, version(request.api), frame, broker))
        });
        Ok(replies.collect())
    }
}

/// One request with its lookups and retries. All of them pass the relay, which applies the rights of the console's user.
struct Call<'a> {
    cluster: &'a Cluster<'a>,
    begun: Instant,
}

impl<'a> Call<'a> {
    #[expect(clippy::disallowed_methods, reason = "no shard runs on the threads that use the console")]
    fn begin(cluster: &'a Cluster<'a>) -> Self {
        Call { cluster, begun: Instant::now() }
    }
}

impl Transport for Call<'_> {
    type Connection = i32;
    type Error = Problem;

    async fn connect(&mut self, id: i32, _: &str) -> Result<i32, Problem> {
        Ok(id)
    }

    async fn ask(&mut self, route: Route<i32>, request: &Request) -> Result<Reply, Problem> {
        let to = if let Route::Broker(id) | Route::Over(id) = route { Some(id) } else { None };
        self.cluster.relay(&[(to, request)])?.swap_remove(0)
    }

    fn outage(&self, _: &Problem) -> Option<Outage> {
        None
    }

    fn timeout_error(&self, code: i16) -> Option<Problem> {
        let name = error_name(code).filter(|_| is_coordinator_unready(code))?;
        Some(Problem::Unavailable(format!("The coordinator isn't ready ({name}). Try again.")))
    }

    fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    fn retry_until(&self) -> Duration {
        self.now() + TRY_TIME
    }

    #[expect(clippy::disallowed_methods, reason = "no shard runs on the threads that use the console")]
    async fn back_off(&self, until: Duration) -> bool {
        (self.now() < until).then(|| std::thread::sleep(RETRY_PAUSE)).is_some()
    }
}

/// A broker, and the result of an operation with it.
pub(crate) type Answer<T> = (i32, Result<T, Problem>);

fn certain_broker(request: &Request) -> Option<i32> {
    if let Recipient::Broker(id) = request.to { Some(id) } else { None }
}

fn no_answer(who: &str) -> Problem {
    Problem::Unavailable(format!("{who} doesn't answer. It may be starting, stopping or very busy."))
}

/// Turns a broker's error code into a result.
pub(crate) fn check(code: i16) -> Result<(), Problem> {
    if code == 0 { Ok(()) } else { Err(refused(code, None)) }
}

fn refused(code: i16, message: Option<&str>) -> Problem {
    let error = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
    let text = match (error, message) {
        _ if error.name().ends_with("AUTHORIZATION_FAILED") => "The ACLs don't allow this.",
        (_, Some(message)) if !message.is_empty() => message,
        (ErrorCode::UnknownTopicOrPartition, _) => "The topic or the partition doesn't exist.",
        (ErrorCode::GroupIdNotFound, _) => "The group doesn't exist.",
        (ErrorCode::NotEnoughReplicas, _) => "Too few replicas are in sync.",
        (ErrorCode::NotEnoughReplicasAfterAppend | ErrorCode::RequestTimedOut, _) => {
            "The brokers haven't confirmed this in time. A change may have been made all the same."
        }
        (ErrorCode::NotLeaderOrFollower | ErrorCode::LeaderNotAvailable, _) => {
            "The partition's leader is changing. Try again."
        }
        _ => "The broker has refused this.",
    };
    Problem::Request(format!("{text} ({})", error.name()))
}

/// The name of an error code; `None` for success.
pub(crate) fn error_name(code: i16) -> Option<&'static str> {
    (code != 0).then(|| ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError).name())
}
