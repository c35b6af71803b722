//! Decides whether the generator kept up. If it didn't, the run measured the generator instead of the broker, and is
//! invalid.

use std::time::Duration;

/// A thread that uses this fraction of its time counts as saturated.
const CPU_SHARE_MAX: f64 = 0.95;

/// The generator never counts as saturated while it sends records at most this late.
const LAG_FLOOR_NS: u64 = 1_000_000;

/// How well the generator's threads kept up during the measured time.
#[derive(Clone, Copy, Debug)]
pub struct GeneratorLoad {
    /// Whether records were sent on a fixed schedule (open loop), rather than as fast as possible.
    pub open_loop: bool,
    /// CPU time of the busiest thread as a fraction of the measured time.
    pub cpu_share: f64,
    /// Whether idle threads spin instead of sleeping, which makes `cpu_share` meaningless.
    pub spins: bool,
    /// 99th percentile of the delay that the generator itself caused.
    pub lag_p99_ns: u64,
    /// 99th percentile of the broker's latency: the largest of acknowledgement, end-to-end and service latency.
    pub latency_p99_ns: u64,
    /// The largest lag that the user allows; `None` for the default.
    pub lag_max: Option<Duration>,
}

/// Returns why the run is invalid, or `None` if the generator kept up.
#[must_use]
pub fn saturation_reason(load: &GeneratorLoad) -> Option<String> {
    let allowed = match load.lag_max {
        Some(max) => u64::try_from(max.as_nanos()).unwrap_or(u64::MAX),
        None => LAG_FLOOR_NS.max(load.latency_p99_ns / 4),
    };
    let (lag_ms, allowed_ms) = (load.lag_p99_ns as f64 / 1e6, allowed as f64 / 1e6);
    let percent = load.cpu_share * 100.0;
    if load.open_loop && load.lag_p99_ns > allowed {
        let reason = if load.cpu_share >= CPU_SHARE_MAX && !load.spins {
            "it needs more threads, larger batches or a lower rate"
        } else {
            "the machine didn't let it run in time: give it a processor of its own, or lower the rate"
        };
        return Some(format!(
            "records were sent up to {lag_ms:.1} ms late (p99) by the generator itself, more than {allowed_ms:.1} ms, \
             with {percent:.0} % of a processor used: {reason}"
        ));
    }
    if load.cpu_share >= CPU_SHARE_MAX && !load.spins {
        return Some(format!(
            "its busiest thread used {percent:.0} % of a processor, so the limit may have been the generator: \
             give it more threads (and processors), or larger batches"
        ));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: GeneratorLoad = GeneratorLoad {
        open_loop: true,
        cpu_share: 0.5,
        spins: false,
        lag_p99_ns: 200_000,
        latency_p99_ns: 5_000_000,
        lag_max: None,
    };

    #[test]
    fn a_generator_that_keeps_up_is_not_saturated() {
        assert_eq!(saturation_reason(&GOOD), None);
        assert_eq!(
            saturation_reason(&GeneratorLoad { open_loop: false, lag_p99_ns: 9_000_000, ..GOOD }),
            None
        );
        assert_eq!(saturation_reason(&GeneratorLoad { cpu_share: 1.0, spins: true, ..GOOD }), None);
        assert_eq!(
            saturation_reason(&GeneratorLoad {
                lag_p99_ns: 9_000_000,
                latency_p99_ns: 1_000_000_000,
                ..GOOD
            }),
            None
        );
    }

    #[test]
    fn lag_and_a_full_processor_void_a_run() {
        let late = saturation_reason(&GeneratorLoad { lag_p99_ns: 3_000_000, ..GOOD }).unwrap();
        assert!(late.contains("3.0 ms late") && late.contains("processor of its own"), "{late}");
        let busy =
            saturation_reason(&GeneratorLoad { cpu_share: 0.99, lag_p99_ns: 3_000_000, ..GOOD }).unwrap();
        assert!(busy.contains("more threads"), "{busy}");
        assert!(saturation_reason(&GeneratorLoad { open_loop: false, cpu_share: 0.97, ..GOOD }).is_some());
        let strict = GeneratorLoad { lag_max: Some(Duration::from_micros(100)), ..GOOD };
        assert!(saturation_reason(&strict).is_some());
    }
}
