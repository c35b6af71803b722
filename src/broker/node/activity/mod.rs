//! Reports a shard's load by client and topic on the page `/activity`, for `ringlog top` and the diagnosis.
//!
//! Each shard remembers its counters of the last answer, and answers with the rates since then. So the page costs
//! nothing while nobody asks for it.
//!
//! | file | content |
//! |---|---|
//! | `recorder` | a shard's answer |
//! | `rates` | the busiest clients and topics |

mod rates;
mod recorder;

pub(super) use recorder::Recorder;
