//! A small timing harness. Each bench takes 15 samples of about 5 ms and reports the median.
#![expect(clippy::disallowed_methods, reason = "a bench reads the clock")]
#![expect(clippy::print_stdout, reason = "a bench prints its results")]

use ringlog_base::Order;
use std::hint::black_box;
use std::time::{Duration, Instant};

const SAMPLE: Duration = Duration::from_millis(5);
const SAMPLES: usize = 15;

/// What one call processes; decides which figure is printed beside the time per call.
#[derive(Clone, Copy)]
pub(crate) enum Work {
    /// The call processes nothing countable, so only the time per call is printed.
    Call,
    /// Bytes, printed as GB/s.
    Bytes(usize),
    /// Records or partitions, printed as ns each.
    Items(usize),
}

pub(crate) struct Harness {
    timed: bool,
}

impl Harness {
    /// A harness that measures and prints.
    #[allow(dead_code, reason = "unused in tests/counted/benches.rs, which includes this file")]
    pub(crate) fn timed() -> Self {
        Harness { timed: true }
    }

    /// A harness that calls each bench once and prints nothing.
    #[allow(dead_code, reason = "unused in the bench itself")]
    pub(crate) fn once() -> Self {
        Harness { timed: false }
    }

    pub(crate) fn bench<T>(&mut self, name: &str, work: Work, mut call: impl FnMut() -> T) {
        if !self.timed {
            black_box(call());
            return;
        }
        let calls = calibrate(&mut call);
        let mut samples: Vec<f64> = (0..SAMPLES).map(|_| sample(calls, &mut call)).collect();
        samples.order_by(f64::total_cmp);
        let (least, median, most) = (samples[0], samples[SAMPLES / 2], samples[SAMPLES - 1]);
        let each = match work {
            Work::Call => String::new(),
            Work::Bytes(bytes) => format!("{:8.2} GB/s", bytes as f64 / median),
            Work::Items(items) => format!("{:8.2} ns each", median / items as f64),
        };
        println!("{name:44} {median:12.1} ns  ({least:.1} to {most:.1})  {each}");
    }
}

/// Mean time of a call in ns, over `calls` calls.
fn sample<T>(calls: u32, call: &mut impl FnMut() -> T) -> f64 {
    let start = Instant::now();
    for _ in 0..calls {
        black_box(call());
    }
    start.elapsed().as_nanos() as f64 / f64::from(calls)
}

/// Doubles the number of calls until they take as long as one sample.
fn calibrate<T>(call: &mut impl FnMut() -> T) -> u32 {
    let mut calls = 1;
    while calls < 1 << 20 {
        let start = Instant::now();
        for _ in 0..calls {
            black_box(call());
        }
        if start.elapsed() >= SAMPLE {
            break;
        }
        calls *= 2;
    }
    calls
}
