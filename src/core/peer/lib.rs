//! The protocol between the nodes of a cluster: its requests and responses, and their encoding.
//!
//! Nodes connect to each other on a separate listener (`docs/internals/design/metadata.md`). The frames look like
//! Kafka's: a length, the request header version 2, and a body in flexible primitives. The API keys are our own and far
//! above Kafka's. The client listener doesn't support them, and ApiVersions doesn't list them. Two nodes name their
//! versions in `Hello` (`profile`), so nodes of two builds can work together during a rolling upgrade.
//!
//! `codec` states the layouts. Replica fetches are encoded by hand, and their records are sent without copying. Input is
//! bounded: a count is checked against the bytes that are present, and the memory for decoded elements has the same limit
//! as in a client's request.

mod codec;
mod fetch;
mod frame;
mod profile;
pub mod query;
mod range;
mod reply;
mod request;
mod share;
#[cfg(test)]
mod tests;
mod txn_request;

pub use fetch::{FetchSession, ReplicaData, ReplicaFetch, ReplicaFetchReply, ReplicaRead, SessionReply};
pub use frame::{
    FrameError, Header, UNCONFIRMED, VERSION, read_reply, read_request, write_reply, write_request,
};
pub use profile::NodeProfile;
pub use range::{RangeRead, RangeReply};
pub use reply::{HelloReply, MetadataEntries, NotController, PeerReply, ProposeReply};
pub use request::{Hello, HelloCredentials, OperatorRequest, PeerRequest, PeerRequestKind};
pub use txn_request::{PartitionErrors, TxnRequest};
