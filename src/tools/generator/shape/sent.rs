//! The sizes and keys that a run has sent, so that its report shows the real load instead of the requested one.

use hdrhistogram::Histogram;

/// The sketch of the keys has 2^16 registers, which gives a standard error of 0.4 %.
const REGISTER_BITS: u32 = 16;
const REGISTERS: usize = 1 << REGISTER_BITS;

/// The shapes of all records that producers have created.
#[derive(Clone, Debug, PartialEq)]
pub struct SentShapes {
    /// The sizes of the values, in bytes.
    pub sizes: Histogram<u64>,
    /// A HyperLogLog sketch (Flajolet and others, 2007). It is empty until a record has a key.
    pub keys: Vec<u8>,
}

impl Default for SentShapes {
    fn default() -> Self {
        SentShapes { sizes: Histogram::new_with_max(1 << 27, 3).expect("valid bounds"), keys: Vec::new() }
    }
}

impl SentShapes {
    pub fn add_key(&mut self, number: u64) {
        self.keys.resize(REGISTERS, 0);
        let hash = ringlog_base::random::Random::new(number).next_u64();
        let rank = (hash << REGISTER_BITS | 1 << (REGISTER_BITS - 1)).leading_zeros() as u8 + 1;
        let register = &mut self.keys[(hash >> (64 - REGISTER_BITS)) as usize];
        *register = rank.max(*register);
    }

    /// # Panics
    /// Never: all histograms have the same bounds.
    pub fn merge(&mut self, other: &SentShapes) {
        self.sizes.add(&other.sizes).expect("histograms of the same bounds");
        self.keys.resize(self.keys.len().max(other.keys.len()), 0);
        self.keys.iter_mut().zip(&other.keys).for_each(|(own, other)| *own = (*own).max(*other));
    }

    /// Estimates the number of different keys.
    #[must_use]
    pub fn distinct_keys(&self) -> u64 {
        if self.keys.is_empty() {
            return 0;
        }
        let (all, unused) = (self.keys.len() as f64, self.keys.iter().filter(|it| **it == 0).count() as f64);
        // The sketch overestimates small counts, which the share of unused registers shows well.
        if unused > all / 100.0 {
            return (all * (all / unused).ln()).round() as u64;
        }
        (0.7213 * all * all / self.keys.iter().map(|rank| 0.5_f64.powi((*rank).into())).sum::<f64>()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_counted_once_across_threads_and_within_two_percent() {
        assert_eq!(SentShapes::default().distinct_keys(), 0);
        for count in [1, 100, 20_000, 200_000, 320_000, 1_000_000] {
            let (mut first, mut second) = (SentShapes::default(), SentShapes::default());
            (0..count * 2 / 3).for_each(|key| first.add_key(key));
            (count / 3..count).for_each(|key| second.add_key(key));
            first.merge(&second);
            assert!(
                first.distinct_keys().abs_diff(count) <= count / 50,
                "{} for {count}",
                first.distinct_keys()
            );
        }
    }
}
