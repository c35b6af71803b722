//! Measures the overhead of timing the stages of requests. As in the broker, one request in eight reads the clock. A
//! small Produce request takes about 10 us of CPU time; the overhead must stay below 1 % of that time.
#![expect(clippy::disallowed_methods, reason = "the clock is what is measured")]

use crate::harness::{Harness, Work};
use ringlog_metrics::{FlightRecorder, RequestTiming, STAGES, SlowRequest, StageHistograms};
use std::cell::RefCell;
use std::time::{Duration, Instant};

const REQUESTS: usize = 8;

pub(crate) fn run(harness: &mut Harness) {
    let (times, flights, start) =
        (StageHistograms::default(), RefCell::new(FlightRecorder::default()), Instant::now());
    let turn = Duration::from_millis(1);
    let one = |precise: bool| {
        let mut timing = RequestTiming::begin(turn, precise);
        for stage in STAGES {
            timing.end(stage, if precise { start.elapsed() } else { turn });
        }
        if precise {
            times.record(&timing);
        }
        if flights.borrow().is_among_slowest(1, timing.broker_time()) {
            let client = "127.0.0.1:9 (bench)".to_owned();
            flights.borrow_mut().record(SlowRequest {
                ended_ms: 1,
                api_key: 0,
                version: 9,
                client,
                bytes: 60,
                timing,
            });
        }
    };
    harness.bench("the stages of requests", Work::Items(REQUESTS), || {
        (0..REQUESTS).for_each(|nth| one(nth == 0));
    });
    assert!(times.total.snapshot().count() > 0);
}
