//! Record keys: how often each occurs, how they are written, and which partition they map to.

use super::size::unit;
use ringlog_base::random::Random;

/// The distribution of record keys.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum KeyDistribution {
    /// No keys. Batches go to the partitions in turn.
    None,
    /// This many keys, all equally likely.
    Uniform(u64),
    /// This many keys, one after the other.
    Cycle(u64),
    /// The k-th most frequent key has a weight of 1 / k^exponent.
    Zipf {
        /// Number of keys.
        count: u64,
        /// The skew of the distribution. YCSB uses 0.99.
        exponent: f64,
    },
    /// Some of the keys are hot: they get a larger share of the records.
    Hot {
        /// Number of keys.
        count: u64,
        /// Fraction of the keys that is hot, between 0 and 1.
        part: f64,
        /// Fraction of the records that have a hot key, between 0 and 1.
        share: f64,
    },
}

impl KeyDistribution {
    /// The number of different keys.
    #[must_use]
    pub fn count(self) -> u64 {
        match self {
            KeyDistribution::None => 0,
            KeyDistribution::Uniform(count)
            | KeyDistribution::Cycle(count)
            | KeyDistribution::Zipf { count, .. }
            | KeyDistribution::Hot { count, .. } => count,
        }
    }
}

/// A distribution of keys, prepared for drawing.
#[derive(Clone, Debug)]
pub struct KeySampler {
    keys: KeyDistribution,
    zipf: Option<Zipf>,
    drawn: u64,
}

impl KeySampler {
    #[must_use]
    pub fn new(keys: KeyDistribution) -> Self {
        let zipf = match keys {
            KeyDistribution::Zipf { count, exponent } => Some(Zipf::new(count, exponent)),
            _ => None,
        };
        KeySampler { keys, zipf, drawn: 0 }
    }

    /// Draws the number of the next record's key.
    pub fn draw(&mut self, random: &mut Random) -> u64 {
        self.drawn += 1;
        match (self.keys, &self.zipf) {
            (KeyDistribution::Cycle(count), _) => self.drawn % count,
            (KeyDistribution::Uniform(count), _) => random.below(count),
            (KeyDistribution::Zipf { count, .. }, Some(zipf)) => {
                (u128::from(zipf.draw(random) - 1) * u128::from(zipf.scatter) % u128::from(count)) as u64
            }
            (KeyDistribution::Hot { count, part, share }, _) => {
                let hot = ((count as f64 * part) as u64).clamp(1, count);
                let cold = count - hot;
                if cold == 0 || unit(random) < share { random.below(hot) } else { hot + random.below(cold) }
            }
            _ => 0,
        }
    }
}

/// A factor that spreads ranks over the key numbers, so that the most frequent keys aren't neighbours. It is coprime to the
/// count, so multiplying by it is a permutation.
fn scatter(count: u64) -> u64 {
    (0x9e37_79b9_7f4a_7c15 % count..).find(|factor| gcd(*factor, count) == 1).unwrap_or(1)
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

/// Draws Zipf-distributed ranks by rejection-inversion, in constant time for any number of keys (Hörmann and Derflinger
/// 1996).
#[derive(Clone, Debug)]
struct Zipf {
    count: f64,
    exponent: f64,
    integral_first: f64,
    integral_count: f64,
    threshold: f64,
    scatter: u64,
}

impl Zipf {
    fn new(count: u64, exponent: f64) -> Self {
        let mut zipf = Zipf {
            count: count as f64,
            exponent,
            integral_first: 0.0,
            integral_count: 0.0,
            threshold: 0.0,
            scatter: scatter(count),
        };
        zipf.integral_first = zipf.integral(1.5) - 1.0;
        zipf.integral_count = zipf.integral(zipf.count + 0.5);
        zipf.threshold = 2.0 - zipf.inverse(zipf.integral(2.5) - zipf.weight(2.0));
        zipf
    }

    fn weight(&self, x: f64) -> f64 {
        x.powf(-self.exponent)
    }

    fn integral(&self, x: f64) -> f64 {
        let log = x.ln();
        expm1_over(log * (1.0 - self.exponent)) * log
    }

    fn inverse(&self, x: f64) -> f64 {
        let t = (x * (1.0 - self.exponent)).max(-1.0);
        (log1p_over(t) * x).exp()
    }

    fn draw(&self, random: &mut Random) -> u64 {
        loop {
            let u = self.integral_count + unit(random) * (self.integral_first - self.integral_count);
            let x = self.inverse(u);
            let k = x.round().clamp(1.0, self.count);
            if k - x <= self.threshold || u >= self.integral(k + 0.5) - self.weight(k) {
                return k as u64;
            }
        }
    }
}

/// Computes (e^x - 1) / x without losing precision near 0.
fn expm1_over(x: f64) -> f64 {
    if x.abs() > 1e-8 { x.exp_m1() / x } else { 1.0 + x / 2.0 }
}

/// Computes ln(1 + x) / x without losing precision near 0.
fn log1p_over(x: f64) -> f64 {
    if x.abs() > 1e-8 { x.ln_1p() / x } else { 1.0 - x / 2.0 }
}

/// Writes a key: its number in hexadecimal, zero-padded to the length of the slice.
pub fn write_key(mut number: u64, into: &mut [u8]) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    for byte in into.iter_mut().rev() {
        *byte = DIGITS[(number & 15) as usize];
        number >>= 4;
    }
}

/// The number of a key that `write_key` has written.
#[must_use]
pub fn read_key(key: &[u8]) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(key).ok()?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::Order;

    fn counts(keys: KeyDistribution, count: usize) -> Vec<usize> {
        let (mut shape, mut random) = (KeySampler::new(keys), Random::new(9));
        let mut counts = vec![0; count];
        (0..200_000).for_each(|_| counts[shape.draw(&mut random) as usize] += 1);
        counts.order_by(|a, b| b.cmp(a));
        counts
    }

    #[test]
    fn zipf_shares_fall_as_they_should() {
        for exponent in [0.99, 1.0, 1.3] {
            let counts = counts(KeyDistribution::Zipf { count: 1000, exponent }, 1000);
            let total: f64 = (1..=1000).map(|k| f64::from(k).powf(-exponent)).sum();
            for rank in [1, 2, 10] {
                let expected = 200_000.0 * f64::from(rank).powf(-exponent) / total;
                let found = counts[rank as usize - 1] as f64;
                assert!((found / expected - 1.0).abs() < 0.1, "{exponent} {rank}: {found} for {expected}");
            }
        }
    }

    #[test]
    fn a_hot_set_gets_its_share() {
        let counts = counts(KeyDistribution::Hot { count: 100, part: 0.2, share: 0.8 }, 100);
        let hot: usize = counts[..20].iter().sum();
        assert!((hot as f64 / 200_000.0 - 0.8).abs() < 0.01, "{hot}");
        assert!(counts[99] > 0);
    }

    #[test]
    fn a_cycle_uses_each_key_equally_often() {
        assert_eq!(counts(KeyDistribution::Cycle(100), 100), [2000; 100]);
    }

    #[test]
    fn keys_fill_their_slice() {
        let mut key = [0; 8];
        write_key(0x00ab_cdef, &mut key);
        assert_eq!(&key, b"00abcdef");
        assert_eq!(read_key(&key), Some(0x00ab_cdef));
        let mut short = [0; 2];
        write_key(0x1234, &mut short);
        assert_eq!(&short, b"34");
    }
}
