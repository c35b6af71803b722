//! The steps that a request asks its shard to perform, up to the response.

use super::{Context, ShareFetchPlan, ShareFetched};
use bytes::{Bytes, BytesMut};
use ringlog_base::job::{Job, RunningJob};
use ringlog_base::{Call, TopicPartition};
use ringlog_cluster::{Command, CommandOutcome};
use ringlog_group::call::{GroupCall, GroupReply};
use ringlog_replica::call::{PartitionCall, PartitionReply, ReadOp, ReadReply};
use ringlog_security::delegation::TokenKeys;
use ringlog_security::sasl::{Handshake, SaslOutcome};
use ringlog_share::call::{ShareOp, ShareOpReply};
use ringlog_txn::call::{TxnCall, TxnReply, VerifyOp};
use ringlog_wire::Str;
use ringlog_wire::generated::{
    AlterMirrorRequest, AlterMirrorResponse, DescribeMirrorsRequest, DescribeMirrorsResponse,
};
use std::time::Duration;

/// A callback that continues a request with the results of its last step.
pub type PlanContinuation<T> = Box<dyn FnOnce(&Context<'_>, T) -> Plan>;

/// A callback that continues a fetch. It gets one reply per partition read, in order.
pub type FetchContinuation = PlanContinuation<FetchOutcome>;

/// An encoded response.
#[derive(Debug)]
pub struct Response {
    /// The pieces of the frame, including its length prefix.
    pub frame: Vec<Bytes>,
    /// The position of the throttle time field in `frame`, if the response has that field.
    pub(super) throttle_time_at: Option<usize>,
    /// The error codes in the response, each with its count.
    pub errors: Vec<ringlog_wire::ResponseError>,
}

impl Response {
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.frame.iter().map(Bytes::len).sum()
    }

    /// Writes the throttle time into the encoded response. The time is only known after encoding, because the
    /// response's size counts towards the quota.
    pub fn set_throttle_time(&mut self, ms: i32) {
        let Some(mut at) = self.throttle_time_at else { return };
        for piece in &mut self.frame {
            if at < piece.len() {
                let mut bytes = BytesMut::from(std::mem::take(piece));
                bytes[at..at + size_of::<i32>()].copy_from_slice(&ms.to_be_bytes());
                *piece = bytes.freeze();
                return;
            }
            at -= piece.len();
        }
    }
}

/// The next step of a request. The shard performs it and calls the continuation with the results.
pub enum Plan {
    /// The request is done.
    Respond(Response),
    /// The request is done and has no response (acks=0).
    NoResponse,
    /// Close the connection and log this reason.
    Close(&'static str),
    /// Let the shard serve other clients before the request continues. With `needs_memory`, also wait until there is
    /// memory for a large response.
    Pause { needs_memory: bool, then: PlanContinuation<()> },
    /// Call partitions, on whichever shards they live. Replies are in the order of the calls.
    Partitions(Vec<PartitionCall>, PlanContinuation<Vec<PartitionReply>>),
    /// Call group coordinators, on whichever shards they live. Replies are in the order of the calls.
    Groups(Vec<GroupCall>, PlanContinuation<Vec<GroupReply>>),
    /// Call transaction coordinators, on whichever shards they live. Replies are in the order of the calls.
    Txns(Vec<TxnCall>, PlanContinuation<Vec<TxnReply>>),
    /// Call share sessions and share partitions. Replies are in the order of the calls.
    Shares(Vec<Call<ShareOp>>, PlanContinuation<Vec<ShareOpReply>>),
    /// Ask transaction coordinators about partitions, on whichever brokers they live. Replies are in the order of the
    /// calls.
    Verify(Vec<Call<VerifyOp>>, PlanContinuation<Vec<TxnReply>>),
    /// Propose commands to the active controller. The request continues when they are committed and applied on every
    /// shard.
    Cluster(Vec<Command>, PlanContinuation<Vec<CommandOutcome>>),
    /// Wait until this broker has all schemas that are registered by now. The continuation learns whether that has
    /// succeeded. The connection's later requests wait until this request has resumed.
    CatchUp(PlanContinuation<bool>),
    /// Perform an action on a mirror, which may need its source and other brokers.
    AlterMirror(Box<AlterMirrorRequest>, PlanContinuation<Box<AlterMirrorResponse>>),
    /// Ask all brokers for the progress of mirrors.
    DescribeMirrors(DescribeMirrorsRequest, PlanContinuation<Box<DescribeMirrorsResponse>>),
    /// Read a page of this broker's audit log.
    ReadAudit { cursor: String, since_ms: i64, then: PlanContinuation<ringlog_audit::Page> },
    /// Write audit entries for changes that the handler has already made, such as new log levels.
    Audit(Vec<ringlog_audit::Entry>, PlanContinuation<()>),
    /// Wait until a change's audit entries are on the disk, and then continue.
    After(ringlog_audit::Written, PlanContinuation<()>),
    /// Run a CPU-intensive job on helper threads. The connection's later requests wait until this request has resumed.
    Compute(Box<dyn Job>, PlanContinuation<RunningJob>),
    /// Read from partitions, and wait for more data if there is too little.
    Fetch(Box<FetchPlan>),
    /// Acquire records for a member of a share group, and wait if there are none.
    ShareFetch(Box<ShareFetchPlan>, PlanContinuation<ShareFetched>),
    /// Start SASL authentication of the connection (SaslHandshake).
    ShakeHands { mechanism: Str, then: PlanContinuation<Handshake> },
    /// Process the next SASL message of the connection (SaslAuthenticate).
    Authenticate { message: Bytes, then: PlanContinuation<SaslOutcome> },
    /// Derive the keys of a new delegation token from its HMAC. Another thread does that, because it takes some
    /// milliseconds.
    DeriveTokenKeys { hmac: Bytes, then: PlanContinuation<TokenKeys> },
    /// The client has failed to authenticate. Send this frame, which may be empty, and close the connection after a
    /// pause.
    Refuse(Vec<Bytes>),
}

impl Plan {
    /// Runs a job on helper threads, and continues with the job, which may be unfinished.
    pub(crate) fn compute<J: Job>(job: J, then: impl FnOnce(&Context<'_>, J) -> Plan + 'static) -> Self {
        Plan::Compute(Box::new(job), Box::new(|context, job| then(context, job.into_job())))
    }

    /// Marks a response as the last before the connection closes, because the client has failed to authenticate.
    pub(super) fn refuse(self) -> Self {
        match self {
            Plan::Respond(response) => Plan::Refuse(response.frame),
            other => other,
        }
    }
}

/// A fetch: what to read, and how long to wait for how many bytes.
pub struct FetchPlan {
    /// The reads, in the order in which they are served.
    pub reads: Vec<(TopicPartition, ReadOp)>,
    /// The session, if `reads` may lack its quiet partitions.
    pub session_id: Option<i32>,
    pub max_wait: Duration,
    /// The fetch waits until it has this many bytes or `max_wait` is over.
    pub min_bytes: usize,
    /// The response has at most this many bytes, except that its first batch is always whole.
    pub max_bytes: usize,
    pub then: FetchContinuation,
}

/// How the wait of a fetch has ended.
pub enum FetchOutcome {
    /// One reply for each read.
    Read(Vec<ReadReply>),
    /// A quiet partition of the session has changed, so the fetch needs further reads.
    Woken { time_left: Duration, min_bytes: usize },
}
