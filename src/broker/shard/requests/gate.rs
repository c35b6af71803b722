//! Decides what the receiving task of a connection does next.
//!
//! The task asks again after every wait, so a request starts only if all conditions hold at the same moment. Whatever can
//! be checked without a frame is checked before the frame is read, because a frame takes memory.

use ringlog_base::limits::{DEEP_PIPELINE_MAX, PIPELINE_MAX};

/// A connection with small requests may exceed `PIPELINE_MAX`, up to this many bytes. A producer with batches
/// of 1 KiB would otherwise get 64 KiB for each flush.
const DEEP_PIPELINE_BYTES_MAX: usize = 1 << 20;

/// The requests beyond `PIPELINE_MAX` on all connections of a shard. No pool counts the memory of small requests, and
/// with 1,024 a saturated shard needed a third more time for each request.
const EXTRA_REQUESTS_MAX: usize = 256;

/// What the decision depends on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Conditions {
    pub(super) is_closing: bool,
    /// The connection ends once the requests in progress have their responses.
    pub(super) is_ending: bool,
    /// The client has hung up, and receives no responses.
    pub(super) is_abandoned: bool,
    /// The number of requests that have started and whose responses aren't being sent yet.
    pub(super) in_flight: usize,
    /// The size of the last request.
    pub(super) request_bytes: usize,
    /// The requests beyond `PIPELINE_MAX` on all connections of the shard.
    pub(super) extra_requests: usize,
    /// A request that is in progress must end before the next frame is read: it isn't a Produce request, it runs as a
    /// job, or its disk has no room.
    pub(super) is_occupied: bool,
    pub(super) is_throttled: bool,
    /// The logs and the other shards take further work.
    pub(super) has_write_room: bool,
    /// The frame that was read and hasn't started.
    pub(super) frame: Option<Frame>,
    pub(super) has_unsent_responses: bool,
    pub(super) memory: Memory,
    /// The connection has got its turn, and hasn't waited for anything else since.
    pub(super) has_turn: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frame {
    /// A Produce request, which may start while earlier ones are in progress.
    Produce,
    Other,
}

/// How much memory for responses the connection's user has left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Memory {
    #[default]
    Plenty,
    Little,
    /// Nothing is left, or the user's earlier requests wait for it.
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Read,
    Start,
    /// Drop the frame, because nobody would receive its response.
    Skip,
    Close,
    Wait(Wait),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// The progress of the connection's earlier requests or responses.
    Earlier,
    Throttle,
    WriteRoom,
    Memory,
    Turn,
}

fn is_pipeline_full(now: &Conditions) -> bool {
    now.in_flight >= PIPELINE_MAX
        && (now.in_flight >= DEEP_PIPELINE_MAX
            || now.in_flight * now.request_bytes >= DEEP_PIPELINE_BYTES_MAX
            || now.extra_requests >= EXTRA_REQUESTS_MAX)
}

pub(super) fn next_step(now: &Conditions) -> Step {
    let wait = match now.frame {
        _ if now.is_closing || now.is_ending && now.in_flight == 0 => return Step::Close,
        _ if now.is_ending => Wait::Earlier,
        None if now.is_occupied || is_pipeline_full(now) => Wait::Earlier,
        None if now.is_throttled => Wait::Throttle,
        None if !now.has_write_room => Wait::WriteRoom,
        None => return Step::Read,
        Some(Frame::Other) if now.in_flight > 0 => Wait::Earlier,
        Some(Frame::Other) if now.is_abandoned => return Step::Skip,
        // A client that doesn't receive its responses must not take the rest from the user's other connections.
        Some(_) if now.has_unsent_responses && now.memory != Memory::Plenty => Wait::Earlier,
        Some(Frame::Other) if now.memory == Memory::Nothing => Wait::Memory,
        Some(_) if !now.has_turn => Wait::Turn,
        Some(_) => return Step::Start,
    };
    Step::Wait(wait)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every combination of the conditions.
    fn all() -> impl Iterator<Item = Conditions> {
        (0..27 << 8).map(|number: usize| {
            let (flag, digit) =
                (|bit: u8| number >> bit & 1 == 1, |place: u32| (number >> 8) / 3_usize.pow(place) % 3);
            Conditions {
                is_closing: flag(0),
                is_ending: flag(1),
                is_abandoned: flag(2),
                is_occupied: flag(3),
                is_throttled: flag(4),
                has_write_room: flag(5),
                has_unsent_responses: flag(6),
                has_turn: flag(7),
                in_flight: [0, 1, PIPELINE_MAX][digit(0)],
                request_bytes: 1000,
                extra_requests: EXTRA_REQUESTS_MAX,
                frame: [None, Some(Frame::Produce), Some(Frame::Other)][digit(1)],
                memory: [Memory::Plenty, Memory::Little, Memory::Nothing][digit(2)],
            }
        })
    }

    #[test]
    fn a_request_starts_only_in_its_turn_and_in_order_and_with_memory() {
        for now in all().filter(|now| next_step(now) == Step::Start) {
            assert!(now.has_turn && !now.is_closing && !now.is_ending, "{now:?}");
            assert!(!now.has_unsent_responses || now.memory == Memory::Plenty, "{now:?}");
            let is_alone_with_memory = now.in_flight == 0 && now.memory != Memory::Nothing;
            assert!(now.frame == Some(Frame::Produce) || is_alone_with_memory, "{now:?}");
        }
    }

    #[test]
    fn a_connection_waits_for_earlier_work_only_if_there_is_some() {
        for now in all().filter(|now| next_step(now) == Step::Wait(Wait::Earlier)) {
            assert!(now.in_flight > 0 || now.is_occupied || now.has_unsent_responses, "{now:?}");
        }
    }

    #[test]
    fn a_produce_request_is_never_skipped_and_waits_for_no_other_connections_memory() {
        for now in all().filter(|now| now.frame == Some(Frame::Produce)) {
            assert!(
                !matches!(next_step(&now), Step::Skip | Step::Read | Step::Wait(Wait::Memory)),
                "{now:?}"
            );
        }
    }
}
