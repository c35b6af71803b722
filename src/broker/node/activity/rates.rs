//! Finds the busiest clients and topics by comparing two readings of their counters.

use ringlog_base::{Order, SortedMap};

/// The counters of each client, topic or API, by its name.
pub(super) type Counts<const N: usize> = SortedMap<String, [u64; N]>;

/// Returns the clients or topics with the highest rates, in descending order and with their rates. `weight` turns the
/// rates of one entry into the number to sort by.
pub(super) fn busiest<const N: usize>(
    before: &Counts<N>,
    now: &Counts<N>,
    seconds: f64,
    most: usize,
    weight: impl Fn(&[f64; N]) -> f64,
) -> Vec<(String, [f64; N])> {
    let none = [0; N];
    let rates = now.iter().map(|(name, counts)| {
        let earlier = before.get(name).unwrap_or(&none);
        // A counter that was evicted between the two readings has restarted at 0.
        let since = |nth: usize| counts[nth].checked_sub(earlier[nth]).unwrap_or(counts[nth]);
        (name, std::array::from_fn(|nth| per_second(since(nth), seconds)))
    });
    let mut rates: Vec<(&String, [f64; N])> = rates.filter(|(_, rates)| weight(rates) > 0.0).collect();
    rates.order_by(|(_, left), (_, right)| weight(right).total_cmp(&weight(left)));
    rates.into_iter().take(most).map(|(name, rates)| (name.clone(), rates)).collect()
}

/// Computes a rate per second, rounded to one decimal to keep the output short.
pub(super) fn per_second(count: u64, seconds: f64) -> f64 {
    (count as f64 / seconds.max(0.001) * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_happened_since_the_last_reading_counts() {
        let counts = |list: &[(&str, u64)]| list.iter().map(|(name, n)| ((*name).to_owned(), [*n])).collect();
        let before: Counts<1> = counts(&[("old", 1_000_000), ("hog", 100), ("back", 500)]);
        let now: Counts<1> = counts(&[("old", 1_000_002), ("hog", 10_100), ("back", 30), ("new", 80)]);
        let found = busiest(&before, &now, 2.0, 3, |[rate]| *rate);
        let expected = [("hog", 5000.0), ("new", 40.0), ("back", 15.0)];
        assert_eq!(found, expected.map(|(name, rate)| (name.to_owned(), [rate])));
        assert_eq!(busiest(&now, &now, 2.0, 3, |[rate]| *rate), [], "nobody did anything");
    }
}
