//! The stages of a request, from its first byte to the end of its response, and histograms of the time spent in them.

use super::histogram::Histogram;
use std::time::Duration;

/// A part of a request's processing. Each stage ends when the next one begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// The request's bytes arrive, from the first to the last.
    Read,
    /// The request waits for earlier requests of its connection, for memory, and to be scheduled.
    Line,
    /// The request is decoded, checked and sent to the shards that own its partitions.
    Decode,
    /// The records are copied into the logs of the connection's own shard. For partitions on another shard, the
    /// transfer and the copy count as `Queue`.
    Append,
    /// The appended records wait for the next flush to begin.
    Queue,
    /// The flush writes the records.
    Write,
    /// The device makes the written records durable.
    Flush,
    /// The records wait until the in-sync followers have them, beyond the time of the leader's own flush.
    Replicate,
    /// A fetch waits for records, or reads them from a file.
    Wait,
    /// The results return to the connection's shard, which builds the response.
    Answer,
    /// The response waits for earlier ones, and is sent.
    Send,
}

/// All stages in order.
pub const STAGES: [Stage; 11] = [
    Stage::Read,
    Stage::Line,
    Stage::Decode,
    Stage::Append,
    Stage::Queue,
    Stage::Write,
    Stage::Flush,
    Stage::Replicate,
    Stage::Wait,
    Stage::Answer,
    Stage::Send,
];

impl Stage {
    /// The stage's name in metrics and reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Stage::Read => "read",
            Stage::Line => "line",
            Stage::Decode => "decode",
            Stage::Append => "append",
            Stage::Queue => "queue",
            Stage::Write => "write",
            Stage::Flush => "flush",
            Stage::Replicate => "replicate",
            Stage::Wait => "wait",
            Stage::Answer => "answer",
            Stage::Send => "send",
        }
    }
}

/// When the steps of a group commit happened, by the monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlushTimes {
    pub begun: Duration,
    pub written: Duration,
    pub durable: Duration,
}

/// The time that a request has spent in each stage so far. All times come from one process-wide clock, so times from
/// different shards are comparable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestTiming {
    begun: Duration,
    last: Duration,
    /// The time in each stage, in units of 16 ns. The unit keeps this struct small, which matters because it moves with
    /// every request.
    spent: [u32; STAGES.len()],
    precise: bool,
}

/// Nanoseconds in one unit of `RequestTiming::spent`, which can therefore hold 68 s.
const UNIT: u128 = 16;

impl RequestTiming {
    /// Starts timing at the request's first byte. If `precise`, the times are exact to the microsecond and go into the
    /// histograms. Otherwise they are the start times of event-loop iterations, which cost nothing to read and suffice
    /// to find slow requests.
    #[must_use]
    pub fn begin(now: Duration, precise: bool) -> Self {
        RequestTiming { begun: now, last: now, spent: [0; STAGES.len()], precise }
    }

    /// Whether to read the clock at the end of each stage.
    #[must_use]
    pub fn is_precise(&self) -> bool {
        self.precise
    }

    /// Records that a stage ended at this time. If that is earlier than the end of the previous stage, the stage took
    /// no time: when parts of a request run in parallel, only the latest one counts.
    #[inline]
    pub fn end(&mut self, stage: Stage, at: Duration) {
        let units = u32::try_from(at.saturating_sub(self.last).as_nanos() / UNIT).unwrap_or(u32::MAX);
        self.spent[stage as usize] = self.spent[stage as usize].saturating_add(units);
        self.last = self.last.max(at);
    }

    #[must_use]
    pub fn spent(&self, stage: Stage) -> Duration {
        Duration::from_nanos(u64::from(self.spent[stage as usize]) * UNIT as u64)
    }

    /// Time from the beginning to the end of the last stage.
    #[must_use]
    pub fn total(&self) -> Duration {
        self.last - self.begun
    }

    /// Time for which the broker is responsible: without the request's arrival, and without the wait that a fetch asks
    /// for.
    #[must_use]
    pub fn broker_time(&self) -> Duration {
        self.total().saturating_sub(self.spent(Stage::Read) + self.spent(Stage::Wait))
    }
}

/// Latency histograms of one shard's requests, by API and stage.
#[derive(Debug, Default)]
pub struct RequestHistograms {
    pub produce: StageHistograms,
    pub fetch: StageHistograms,
}

impl RequestHistograms {
    /// The histograms for an API, if that API is timed.
    #[must_use]
    pub fn of(&self, api_key: i16) -> Option<&StageHistograms> {
        match api_key {
            0 => Some(&self.produce),
            1 => Some(&self.fetch),
            _ => None,
        }
    }
}

/// Histograms of every stage, for one kind of request.
#[derive(Debug, Default)]
pub struct StageHistograms {
    stages: [Histogram; STAGES.len()],
    /// Time of the whole request.
    pub total: Histogram,
}

impl StageHistograms {
    /// Records a finished request. Stages in which it spent no time aren't counted.
    pub fn record(&self, timing: &RequestTiming) {
        for stage in STAGES {
            let spent = timing.spent(stage);
            if !spent.is_zero() {
                self.stages[stage as usize].record(spent);
            }
        }
        self.total.record(timing.total());
    }

    #[must_use]
    pub fn of(&self, stage: Stage) -> &Histogram {
        &self.stages[stage as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a duration that is a multiple of `UNIT`, so that nothing is rounded.
    fn us(us: u64) -> Duration {
        Duration::from_nanos(us * 1024)
    }

    #[test]
    fn stages_are_numbered_in_order_and_named_apart() {
        for (index, stage) in STAGES.iter().enumerate() {
            assert_eq!(*stage as usize, index);
            assert!(STAGES[..index].iter().all(|other| other.name() != stage.name()));
        }
    }

    #[test]
    fn stage_times_add_up_to_the_total() {
        let mut timing = RequestTiming::begin(us(10), true);
        timing.end(Stage::Read, us(15));
        timing.end(Stage::Decode, us(18));
        timing.end(Stage::Append, us(17));
        timing.end(Stage::Flush, us(118));
        timing.end(Stage::Wait, us(120));
        timing.end(Stage::Send, us(130));
        assert_eq!((timing.spent(Stage::Append), timing.spent(Stage::Flush)), (us(0), us(100)));
        assert_eq!(STAGES.iter().map(|stage| timing.spent(*stage)).sum::<Duration>(), timing.total());
        assert_eq!((timing.total(), timing.broker_time()), (us(120), us(113)));
        let times = StageHistograms::default();
        times.record(&timing);
        assert_eq!(times.of(Stage::Flush).snapshot().count(), 1);
        assert_eq!(times.of(Stage::Append).snapshot().count(), 0, "no time, no stage");
        assert_eq!(times.total.snapshot().sum, 120 * 1024);
    }
}
