//! Limits the number of series of a metric. The most active names get their own series, and all other names share one
//! series.

use ringlog_base::{Order, SortedMap, SortedSet};

/// The counters of one name, by source. A source is, for example, one partition of a topic. Its counters restart at 0
/// when the source restarts.
pub type Sources<const N: usize> = SortedMap<String, [u64; N]>;

/// Counters for many names, such as topics. Each name has `N` counters, which only increase.
///
/// The most active names change over time, and sources come and go. Yet an exported counter never decreases, and never
/// jumps by counts from the past. Prometheus would take a decrease for a restart of the broker, and would report a
/// false peak in both cases. A name that regains its own series continues from that series' last value.
#[derive(Debug)]
pub struct TopSeries<const N: usize> {
    most: usize,
    names: SortedMap<String, Name<N>>,
    rest: [u64; N],
    updates: u64,
}

#[derive(Debug)]
struct Name<const N: usize> {
    last: Sources<N>,
    /// The totals in this name's own series.
    own: [u64; N],
    has_series: bool,
    /// The number of the last update that included this name.
    seen: u64,
}

impl<const N: usize> TopSeries<N> {
    /// Creates a set in which at most `most` names get their own series.
    #[must_use]
    pub fn new(most: usize) -> Self {
        TopSeries { most, names: SortedMap::new(), rest: [0; N], updates: 0 }
    }

    /// Updates the series from the current counts of all names. A name that is missing from `now` counts as deleted.
    pub fn update(&mut self, now: SortedMap<String, Sources<N>>) {
        self.updates += 1;
        let top = self.top(&now);
        for (name, sources) in now {
            let has_series = top.contains(&name);
            let known = self.names.entry(name).or_insert_with(|| Name {
                last: Sources::new(),
                own: [0; N],
                has_series,
                seen: 0,
            });
            let counted = if has_series { &mut known.own } else { &mut self.rest };
            for (source, counts) in &sources {
                let before =
                    known.last.get(source).filter(|before| (0..N).all(|nth| before[nth] <= counts[nth]));
                let before = before.copied().unwrap_or([0; N]);
                (0..N).for_each(|nth| counted[nth] += counts[nth] - before[nth]);
            }
            (known.last, known.has_series, known.seen) = (sources, has_series, self.updates);
        }
        self.forget();
    }

    fn top(&self, now: &SortedMap<String, Sources<N>>) -> SortedSet<String> {
        let sum = |sources: &Sources<N>| sources.values().flatten().sum::<u64>();
        let mut ranked: Vec<(&String, u64)> =
            now.iter().map(|(name, sources)| (name, sum(sources))).collect();
        ranked.order_by_key(|(_, sum)| std::cmp::Reverse(*sum));
        ranked.into_iter().take(self.most).map(|(name, _)| name.clone()).collect()
    }

    /// Forgets names that no longer exist, except those that most recently had their own series, because they may come
    /// back.
    fn forget(&mut self) {
        let updates = self.updates;
        self.names.retain(|_, name| name.seen == updates || name.own != [0; N]);
        let mut gone: Vec<u64> =
            self.names.values().map(|name| name.seen).filter(|seen| *seen < updates).collect();
        gone.order_by_key(|seen| std::cmp::Reverse(*seen));
        let oldest = gone.get(self.most).map_or(0, |seen| seen + 1);
        self.names.retain(|_, name| name.seen >= oldest);
        for name in self.names.values_mut().filter(|name| name.seen < updates) {
            (name.last, name.has_series) = (Sources::new(), false);
        }
    }

    /// The names that have series of their own, with their counters.
    pub fn own(&self) -> impl Iterator<Item = (&str, [u64; N])> {
        let own = self.names.iter().filter(|(_, name)| name.has_series);
        own.map(|(name, counts)| (name.as_str(), counts.own))
    }

    /// The summed counters of all names without their own series. `None` if every name has always had its own series.
    #[must_use]
    pub fn rest(&self) -> Option<[u64; N]> {
        let has_others = self.names.values().any(|name| name.seen == self.updates && !name.has_series);
        (has_others || self.rest != [0; N]).then_some(self.rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds counts to the series. "name/source" names a source; a plain name has a single source.
    fn update(series: &mut TopSeries<1>, counts: &[(&str, u64)]) -> (Vec<(String, u64)>, Option<u64>) {
        let mut now: SortedMap<String, Sources<1>> = SortedMap::new();
        for (name, count) in counts {
            let (name, source) = name.split_once('/').unwrap_or((name, ""));
            now.entry(name.to_owned()).or_default().insert(source.to_owned(), [*count]);
        }
        series.update(now);
        let own = series.own().map(|(name, [count])| (name.to_owned(), count)).collect();
        (own, series.rest().map(|[count]| count))
    }

    fn own(names: &[(&str, u64)]) -> Vec<(String, u64)> {
        names.iter().map(|(name, count)| ((*name).to_owned(), *count)).collect()
    }

    #[test]
    fn every_byte_is_counted_once_and_a_series_goes_on_where_it_ended() {
        let mut series = TopSeries::new(1);
        assert_eq!(update(&mut series, &[("a", 10), ("b", 5)]), (own(&[("a", 10)]), Some(5)));
        assert_eq!(update(&mut series, &[("a", 11), ("b", 25)]), (own(&[("b", 20)]), Some(6)));
        assert_eq!(update(&mut series, &[("a", 41), ("b", 26)]), (own(&[("a", 40)]), Some(7)));
    }

    #[test]
    fn a_source_that_ends_or_begins_again_changes_no_other_count() {
        let mut series = TopSeries::new(1);
        assert_eq!(update(&mut series, &[("a/0", 10), ("a/1", 90)]), (own(&[("a", 100)]), None));
        assert_eq!(update(&mut series, &[("a/0", 11)]), (own(&[("a", 101)]), None), "a partition has moved");
        assert_eq!(update(&mut series, &[("a/0", 3)]), (own(&[("a", 104)]), None), "it was opened again");
    }

    #[test]
    fn a_name_that_comes_back_goes_on_unless_too_many_have_gone() {
        let mut series = TopSeries::new(1);
        assert_eq!(update(&mut series, &[("a", 10)]), (own(&[("a", 10)]), None));
        assert_eq!(update(&mut series, &[]), (Vec::new(), None));
        assert_eq!(update(&mut series, &[("a", 2)]), (own(&[("a", 12)]), None));
        for name in ["b", "c", "d"] {
            assert_eq!(update(&mut series, &[(name, 1)]), (own(&[(name, 1)]), None));
        }
        assert_eq!(series.names.len(), 2, "{series:?}");
    }
}
