//! Decides when the cache may take new memory (`docs/adr/0044-machine-use.md`).
//!
//! The first touch of a page is cheap on some machines. In a virtual machine whose host has to find the page first, it
//! costs several times as much as all other work on its bytes. A shard therefore tries growing, and stops for a while
//! if its producers get less done than before.

/// Below this share of the processor, in percent, growing harms nobody.
const IDLE_PERCENT: u32 = 30;

/// Below this share of the processor, a shard tries growing at once.
const SPARE_PERCENT: u32 = 45;

/// From this share of the processor on, requests are piling up.
const SATURATED_PERCENT: u32 = 97;

/// The number of windows between two tries of a shard that has no time for growing.
const REST_WINDOWS: u32 = 40;

/// The policy of one shard. It does no I/O and reads no clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheGrowth {
    /// The shard's producers wrote this many bytes each second before the cache began to grow.
    Growing { baseline: u64 },
    /// Growing has slowed the producers. If they catch up now, they write at a fixed rate, and nothing is lost.
    Checking { baseline: u64 },
    /// The cache keeps its size for at least `least` more windows, and for at most `most`.
    Resting { least: u32, most: u32 },
}

impl Default for CacheGrowth {
    fn default() -> Self {
        CacheGrowth::Growing { baseline: 0 }
    }
}

impl CacheGrowth {
    /// Evaluates a window of the scheduler, and returns whether the cache may grow in the next window.
    pub fn update(&mut self, bytes_per_second: u64, cpu_percent: u32) -> bool {
        use CacheGrowth::{Checking, Growing, Resting};
        let growing = Growing { baseline: bytes_per_second };
        *self = match *self {
            Growing { .. } if cpu_percent < IDLE_PERCENT => growing,
            // The first window without growth may only work off a queue, so the second gives the new baseline.
            Growing { baseline } if bytes_per_second > baseline / 2 * 3 => {
                Resting { least: 1, most: REST_WINDOWS }
            }
            Growing { baseline }
                if bytes_per_second < baseline / 100 * 85 || cpu_percent >= SATURATED_PERCENT =>
            {
                Checking { baseline }
            }
            Checking { baseline }
                if cpu_percent < SPARE_PERCENT && bytes_per_second > baseline / 100 * 103 =>
            {
                Growing { baseline }
            }
            Checking { .. } => Resting { least: REST_WINDOWS, most: REST_WINDOWS },
            Growing { .. } => *self,
            Resting { least, most }
                if most == 0 || (least == 0 && cpu_percent < SPARE_PERCENT) || bytes_per_second == 0 =>
            {
                growing
            }
            Resting { least, most } => Resting { least: least.saturating_sub(1), most: most - 1 },
        };
        matches!(self, Growing { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The share of 200 windows in which the cache grows, in percent. A load has one rate and one share of the processor
    /// while the cache rests, and others while it grows.
    fn growing_percent(resting: (u64, u32), growing: (u64, u32)) -> u32 {
        let (mut growth, mut grows) = (CacheGrowth::default(), true);
        let window = |_| {
            let (megabytes, cpu_percent) = if grows { growing } else { resting };
            grows = growth.update(megabytes << 20, cpu_percent);
            u32::from(grows)
        };
        (0..200).map(window).sum::<u32>() / 2
    }

    #[test]
    fn the_cache_grows_on_when_producers_have_caught_up() {
        let mut growth = CacheGrowth::Growing { baseline: 250_000 };
        let windows = [(240_000, 90), (200_000, 100), (310_000, 30), (250_000, 90)];
        assert_eq!(
            windows.map(|(rate, cpu_percent)| growth.update(rate, cpu_percent)),
            [true, false, true, true]
        );
    }

    #[test]
    fn the_cache_grows_unless_that_slows_producers() {
        assert_eq!(growing_percent((2, 10), (2, 12)), 100, "a light load");
        assert_eq!(growing_percent((250, 20), (250, 85)), 99, "a fixed rate that the shard can still serve");
        assert_eq!(growing_percent((250, 20), (245, 100)), 2, "producers that don't catch up");
        assert_eq!(growing_percent((1200, 90), (300, 85)), 2, "full load, and expensive pages");
        assert_eq!(growing_percent((500, 35), (250, 80)), 2, "the same on a slower disk");
        assert_eq!(growing_percent((1200, 80), (1150, 90)), 79, "full load, and cheap pages");
    }
}
