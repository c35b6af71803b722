//! The flight recorder: keeps the slowest requests of the last minutes, with the time that each spent in each stage.

use super::stages::{RequestTiming, STAGES};
use ringlog_base::Order;
use std::fmt::Write;
use std::time::Duration;

/// The number of slowest requests that are kept for each minute.
const KEPT: usize = 16;

/// The number of minutes for which requests are kept.
const MINUTES: usize = 10;

/// A slow request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowRequest {
    /// When the request ended: wall clock in ms.
    pub ended_ms: i64,
    pub api_key: i16,
    pub version: i16,
    /// The client: its address and client ID.
    pub client: String,
    /// Size of the response.
    pub bytes: usize,
    /// The time spent in each stage.
    pub timing: RequestTiming,
}

/// The slowest requests of one minute, slowest first.
#[derive(Debug, Default)]
struct Minute {
    number: i64,
    slowest: Vec<SlowRequest>,
}

/// The flight recorder of one shard.
#[derive(Debug, Default)]
pub struct FlightRecorder {
    minutes: Vec<Minute>,
}

impl FlightRecorder {
    /// Whether a request that ends now and took this long is among the slowest of its minute. Every request is checked,
    /// so a fast request must cost only one comparison.
    #[must_use]
    pub fn is_among_slowest(&self, ended_ms: i64, broker_time: Duration) -> bool {
        match self.minutes.last() {
            Some(minute) if minute.number == number(ended_ms) && minute.slowest.len() == KEPT => {
                minute.slowest.last().is_some_and(|fastest| fastest.timing.broker_time() < broker_time)
            }
            _ => true,
        }
    }

    /// Records a request that `is_among_slowest` accepted.
    pub fn record(&mut self, slow: SlowRequest) {
        let number = number(slow.ended_ms);
        if self.minutes.last().is_none_or(|minute| minute.number != number) {
            self.minutes.push(Minute { number, slowest: Vec::new() });
            let surplus = self.minutes.len().saturating_sub(MINUTES);
            self.minutes.drain(..surplus);
        }
        let Some(minute) = self.minutes.last_mut() else { return };
        let broker_time = slow.timing.broker_time();
        let at = minute.slowest.partition_point(|other| other.timing.broker_time() >= broker_time);
        minute.slowest.insert(at, slow);
        minute.slowest.truncate(KEPT);
    }

    /// The slowest requests of the last minutes, slowest first.
    #[must_use]
    pub fn slowest(&self, now_ms: i64) -> Vec<&SlowRequest> {
        let oldest = number(now_ms) - MINUTES as i64;
        let recent = self.minutes.iter().filter(|minute| minute.number > oldest);
        let mut all: Vec<&SlowRequest> = recent.flat_map(|minute| &minute.slowest).collect();
        all.order_by_key(|slow| std::cmp::Reverse(slow.timing.broker_time()));
        all
    }
}

fn number(wall_ms: i64) -> i64 {
    wall_ms.div_euclid(60_000)
}

impl SlowRequest {
    /// Formats the request as one line: the time that the broker took for it, and the time in each stage, in µs. `api`
    /// is the API's name.
    #[must_use]
    pub fn format_line(&self, api: &str) -> String {
        let SlowRequest { version, client, bytes, timing, .. } = self;
        let mut line =
            format!("{:>9} us  {api} v{version}  {bytes} B to {client} ", timing.broker_time().as_micros());
        for stage in STAGES.into_iter().filter(|stage| !timing.spent(*stage).is_zero()) {
            let _ = write!(line, " {}={}", stage.name(), timing.spent(stage).as_micros());
        }
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stages::Stage;

    fn slow(ended_ms: i64, us: u64) -> SlowRequest {
        let mut timing = RequestTiming::begin(Duration::from_secs(1), false);
        timing.end(Stage::Flush, Duration::from_secs(1) + Duration::from_micros(us));
        SlowRequest { ended_ms, api_key: 0, version: 9, client: "127.0.0.1:9 (x)".into(), bytes: 60, timing }
    }

    #[test]
    fn each_minutes_slowest_are_kept_for_some_minutes() {
        let mut recorder = FlightRecorder::default();
        for minute in 0..20_i64 {
            for us in 1..=100 {
                let one = slow(minute * 60_000, us * 7 % 101 + u64::try_from(minute).unwrap() * 1000);
                if recorder.is_among_slowest(one.ended_ms, one.timing.broker_time()) {
                    recorder.record(one);
                }
            }
        }
        let slowest = recorder.slowest(19 * 60_000);
        assert_eq!(slowest.len(), KEPT * MINUTES);
        assert_eq!(slowest[0].timing.broker_time(), Duration::from_micros(19_100));
        assert_eq!(slowest[KEPT - 1].timing.broker_time(), Duration::from_micros(19_100 - 15));
        assert!(slowest.iter().all(|slow| slow.ended_ms >= 10 * 60_000));
        assert!(
            !recorder.is_among_slowest(19 * 60_000, Duration::from_micros(19_085)),
            "not slower than the fastest one kept"
        );
        assert!(recorder.is_among_slowest(19 * 60_000, Duration::from_micros(19_086)));
        assert_eq!(recorder.slowest(40 * 60_000).len(), 0, "all are too old");
    }

    #[test]
    fn a_line_has_the_client_and_the_time_per_stage() {
        let one = slow(0, 1234);
        assert_eq!(
            one.format_line("Produce"),
            "     1234 us  Produce v9  60 B to 127.0.0.1:9 (x)  flush=1234"
        );
    }
}
