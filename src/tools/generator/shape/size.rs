//! Distributions of the sizes of record values.

use ringlog_base::random::Random;

/// A distribution of sizes in bytes.
#[derive(Clone, Debug, PartialEq)]
pub enum SizeDistribution {
    /// All values have this size.
    Fixed(usize),
    /// Any size between two bounds, inclusive, with equal probability.
    Uniform(usize, usize),
    /// A log-normal distribution: most sizes are near the median, with a long tail, like those of real messages.
    LogNormal {
        /// Half of the values are smaller than this.
        median: usize,
        /// Standard deviation of the logarithm; 1 is a heavy tail.
        sigma: f64,
        /// Larger values are cut to this size.
        max: usize,
    },
    /// Sizes with their weights.
    Weighted(Vec<(usize, f64)>),
}

impl SizeDistribution {
    /// Draws one size, at least `min`.
    #[must_use]
    pub fn draw(&self, random: &mut Random, min: usize) -> usize {
        let size = match self {
            SizeDistribution::Fixed(size) => *size,
            SizeDistribution::Uniform(low, high) => low + random.below((high - low) as u64 + 1) as usize,
            SizeDistribution::LogNormal { median, sigma, max } => {
                let size = *median as f64 * (sigma * normal(random)).exp();
                (size.min(*max as f64)) as usize
            }
            SizeDistribution::Weighted(list) => {
                let total: f64 = list.iter().map(|(_, weight)| weight).sum();
                let mut rest = unit(random) * total;
                let chosen = list.iter().find(|(_, weight)| {
                    rest -= weight;
                    rest < 0.0
                });
                chosen.or(list.last()).map_or(min, |(size, _)| *size)
            }
        };
        size.max(min)
    }

    /// The smallest size that can be drawn; `usize::MAX` for a log-normal distribution, which has no lower bound.
    #[must_use]
    pub fn smallest(&self) -> usize {
        match self {
            SizeDistribution::Fixed(size) | SizeDistribution::Uniform(size, _) => *size,
            SizeDistribution::LogNormal { .. } => usize::MAX,
            SizeDistribution::Weighted(list) => list.iter().map(|(size, _)| *size).min().unwrap_or(0),
        }
    }

    /// The largest size that can be drawn.
    #[must_use]
    pub fn largest(&self) -> usize {
        match self {
            SizeDistribution::Fixed(size) | SizeDistribution::Uniform(_, size) => *size,
            SizeDistribution::LogNormal { max, .. } => *max,
            SizeDistribution::Weighted(list) => list.iter().map(|(size, _)| *size).max().unwrap_or(0),
        }
    }

    /// The mean size. For a log-normal distribution it is estimated from random draws, because large values are cut.
    #[must_use]
    pub fn mean(&self) -> f64 {
        match self {
            SizeDistribution::Fixed(size) => *size as f64,
            SizeDistribution::Uniform(low, high) => (low + high) as f64 / 2.0,
            SizeDistribution::LogNormal { .. } => {
                let mut random = Random::new(1);
                (0..200_000).map(|_| self.draw(&mut random, 0) as f64).sum::<f64>() / 200_000.0
            }
            SizeDistribution::Weighted(list) => {
                let total: f64 = list.iter().map(|(_, weight)| weight).sum();
                list.iter().map(|(size, weight)| *size as f64 * weight).sum::<f64>() / total
            }
        }
    }
}

/// Draws from the open interval (0, 1).
pub(super) fn unit(random: &mut Random) -> f64 {
    ((random.next_u64() >> 11) as f64 + 0.5) / (1_u64 << 53) as f64
}

/// Draws from the standard normal distribution (Box and Muller 1958).
fn normal(random: &mut Random) -> f64 {
    let (a, b) = (unit(random), unit(random));
    (-2.0 * a.ln()).sqrt() * (2.0 * std::f64::consts::PI * b).cos()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::Order;

    fn draws(sizes: &SizeDistribution) -> Vec<usize> {
        let mut random = Random::new(5);
        let mut all: Vec<usize> = (0..20_000).map(|_| sizes.draw(&mut random, 28)).collect();
        all.order();
        all
    }

    #[test]
    fn sizes_keep_their_bounds_and_means() {
        for sizes in [
            SizeDistribution::Fixed(100),
            SizeDistribution::Uniform(100, 300),
            SizeDistribution::LogNormal { median: 500, sigma: 0.8, max: 10_000 },
            SizeDistribution::Weighted(vec![(100, 90.0), (5000, 10.0)]),
        ] {
            let all = draws(&sizes);
            let mean = all.iter().sum::<usize>() as f64 / all.len() as f64;
            assert!((mean / sizes.mean() - 1.0).abs() < 0.05, "{sizes:?}: {mean}");
            assert!(all[0] >= 28 && all[all.len() - 1] <= sizes.largest());
        }
        assert_eq!(draws(&SizeDistribution::Fixed(3))[0], 28);
    }

    #[test]
    fn a_log_normal_median_is_its_median() {
        let all = draws(&SizeDistribution::LogNormal { median: 500, sigma: 0.8, max: 100_000 });
        assert!((480..520).contains(&all[all.len() / 2]));
        assert!(all[all.len() * 99 / 100] > 2500, "its tail is long");
    }

    #[test]
    fn weights_are_shares() {
        let all = draws(&SizeDistribution::Weighted(vec![(100, 3.0), (200, 1.0)]));
        let small = all.iter().filter(|size| **size == 100).count() as f64 / all.len() as f64;
        assert!((small - 0.75).abs() < 0.02, "{small}");
    }
}
