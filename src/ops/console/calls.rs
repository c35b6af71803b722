//! Requests to brokers.

use bytes::Bytes;
use ringlog_base::{ErrorCode, NodeId};
use ringlog_wire::generated::{self, SCHEMAS};
use ringlog_wire::{Decode, DecodeError, Encode, Reader, Writer};

/// Identifies the console in metrics and logs.
const CLIENT_ID: &str = "console";

/// Maximum number of brokers that are asked at the same time. The relaying broker forwards only a few requests at a
/// time.
const CONCURRENT_MAX: usize = 16;

/// Passes requests to brokers of the cluster.
pub trait Relay: Send + Sync {
    /// Sends request frames without their length prefix, each to the given broker or, with `None`, to the local broker.
    /// Returns the response frames in the same order. A response that doesn't arrive in time is `None`.
    fn relay(&self, requests: Vec<(Option<NodeId>, Vec<u8>)>) -> Vec<Option<Bytes>>;
}

/// Why a console request failed. The texts are for the operator.
#[derive(Debug, PartialEq, Eq)]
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

/// A request, with the API version that the console uses. These versions identify topics by name, not by ID.
pub(crate) trait Call: Encode {
    const KEY: i16;
    const VERSION: i16;
    type Response: Decode;
}

macro_rules! calls {
    ($($key:literal $version:literal $request:ident $response:ident,)*) => {
        $(impl Call for generated::$request {
            const KEY: i16 = $key;
            const VERSION: i16 = $version;
            type Response = generated::$response;
        })*
    };
}

calls! {
    0 11 ProduceRequest ProduceResponse,
    1 12 FetchRequest FetchResponse,
    2 8 ListOffsetsRequest ListOffsetsResponse,
    3 12 MetadataRequest MetadataResponse,
    8 9 OffsetCommitRequest OffsetCommitResponse,
    9 9 OffsetFetchRequest OffsetFetchResponse,
    10 4 FindCoordinatorRequest FindCoordinatorResponse,
    15 5 DescribeGroupsRequest DescribeGroupsResponse,
    16 5 ListGroupsRequest ListGroupsResponse,
    19 7 CreateTopicsRequest CreateTopicsResponse,
    20 6 DeleteTopicsRequest DeleteTopicsResponse,
    22 4 InitProducerIdRequest InitProducerIdResponse,
    29 3 DescribeAclsRequest DescribeAclsResponse,
    30 3 CreateAclsRequest CreateAclsResponse,
    31 3 DeleteAclsRequest DeleteAclsResponse,
    32 4 DescribeConfigsRequest DescribeConfigsResponse,
    35 4 DescribeLogDirsRequest DescribeLogDirsResponse,
    44 1 IncrementalAlterConfigsRequest IncrementalAlterConfigsResponse,
    45 0 AlterPartitionReassignmentsRequest AlterPartitionReassignmentsResponse,
    46 0 ListPartitionReassignmentsRequest ListPartitionReassignmentsResponse,
    48 1 DescribeClientQuotasRequest DescribeClientQuotasResponse,
    49 1 AlterClientQuotasRequest AlterClientQuotasResponse,
    50 0 DescribeUserScramCredentialsRequest DescribeUserScramCredentialsResponse,
    60 2 DescribeClusterRequest DescribeClusterResponse,
    65 0 DescribeTransactionsRequest DescribeTransactionsResponse,
    66 1 ListTransactionsRequest ListTransactionsResponse,
    69 1 ConsumerGroupDescribeRequest ConsumerGroupDescribeResponse,
    77 1 ShareGroupDescribeRequest ShareGroupDescribeResponse,
    90 1 DescribeShareGroupOffsetsRequest DescribeShareGroupOffsetsResponse,
}

fn is_flexible<C: Call>() -> bool {
    let schema = SCHEMAS.iter().find(|schema| schema.key == C::KEY);
    schema.is_some_and(|schema| C::VERSION >= schema.flexible_from)
}

fn encode<C: Call>(request: &C) -> Result<Vec<u8>, Problem> {
    let mut writer = Writer::new();
    writer.i32(0);
    writer.i16(C::KEY);
    writer.i16(C::VERSION);
    writer.i32(0);
    writer.nullable_string(Some(CLIENT_ID), false);
    if is_flexible::<C>() {
        writer.no_tagged_fields();
    }
    let encoded = request.encode(&mut writer, C::VERSION);
    encoded.map_err(|error| Problem::Request(format!("The request can't be sent: {error}")))?;
    Ok(writer.into_frame().concat().split_off(size_of::<i32>()))
}

fn decode<C: Call>(frame: Bytes) -> Result<C::Response, DecodeError> {
    let mut reader = Reader::new(frame);
    let (_length, _correlation) = (reader.i32()?, reader.i32()?);
    if is_flexible::<C>() {
        reader.skip_tagged_fields()?;
    }
    C::Response::decode(&mut reader, C::VERSION)
}

/// The console's client for sending Kafka requests to the cluster's brokers.
pub(crate) struct Cluster<'a>(pub(crate) &'a dyn Relay);

impl Cluster<'_> {
    /// Sends a request to the local broker.
    pub(crate) fn ask<C: Call>(&self, request: &C) -> Result<C::Response, Problem> {
        self.ask_broker(None, request)
    }

    /// Sends a request to the given broker or, with `None`, to the local broker.
    pub(crate) fn ask_broker<C: Call>(
        &self,
        to: Option<NodeId>,
        request: &C,
    ) -> Result<C::Response, Problem> {
        let frame = self.0.relay(vec![(to, encode(request)?)]).pop().flatten();
        frame.and_then(|frame| decode::<C>(frame).ok()).ok_or_else(|| no_answer(to))
    }

    /// Sends requests to several brokers at the same time. Returns the responses in the same order, with `None` for
    /// each response that doesn't arrive.
    pub(crate) fn ask_brokers<C: Call>(
        &self,
        requests: &[(NodeId, C)],
    ) -> Result<Vec<Option<C::Response>>, Problem> {
        let mut responses = Vec::new();
        for some in requests.chunks(CONCURRENT_MAX) {
            let frames: Result<Vec<_>, Problem> =
                some.iter().map(|(to, request)| Ok((Some(*to), encode(request)?))).collect();
            let decoded = |frame: Option<Bytes>| decode::<C>(frame?).ok();
            responses.extend(self.0.relay(frames?).into_iter().map(decoded));
        }
        Ok(responses)
    }
}

pub(crate) fn no_answer(to: Option<NodeId>) -> Problem {
    let who = to.map_or_else(|| "This broker".to_owned(), |to| format!("Broker {to}"));
    Problem::Unavailable(format!("{who} doesn't answer. It may be starting, stopping or very busy."))
}

/// Turns a broker's error code into a result.
///
/// # Errors
/// The code isn't 0. `message` is the broker's error message.
pub(crate) fn check(code: i16, message: Option<&str>) -> Result<(), Problem> {
    if code == 0 {
        return Ok(());
    }
    let name = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError).name();
    let is_denied = name.ends_with("AUTHORIZATION_FAILED");
    let message = if is_denied { Some("The ACLs don't allow this.") } else { message };
    let message = message.filter(|message| !message.is_empty());
    Err(Problem::Request(message.map_or_else(|| name.to_owned(), |message| format!("{message} ({name})"))))
}

/// The name of an error code; `None` for success.
pub(crate) fn error_name(code: i16) -> Option<&'static str> {
    (code != 0).then(|| ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError).name())
}
