//! Keeps clients from flooding the audit log, for example with failed logins. Repeated entries are counted instead of
//! written, so a flood produces only a few lines per period.

use crate::{Author, Entry, Stream};
use ringlog_base::SortedMap;

/// The most distinct events that are tracked in one period: in total, and for one source (a user at an address).
/// Further events are counted per source. Once there are `EVENTS_MAX` sources, new sources share one count.
const EVENTS_MAX: usize = 400;
const EVENTS_OF_SOURCE_MAX: usize = 40;
/// The action of a count that stands for different events.
const VARIOUS: &str = "various";

/// The author, the action, the name and the result.
type Event = (Author, String, String, String);

#[derive(Debug)]
struct Tally {
    lines_left: u32,
    unwritten: u64,
}

/// The events of one stream in the current period.
#[derive(Debug)]
pub struct Bursts {
    stream: Stream,
    events: SortedMap<Event, Tally>,
    sources: SortedMap<(String, String), usize>,
    end_ms: Option<u64>,
}

impl Bursts {
    #[must_use]
    pub fn new(stream: Stream) -> Self {
        Bursts { stream, events: SortedMap::new(), sources: SortedMap::new(), end_ms: None }
    }

    /// The length of a period in ms, and how many lines one event may get before it is only counted.
    fn limits(&self) -> (u64, u32) {
        if self.stream == Stream::Routine { (600_000, 20) } else { (10_000, 1) }
    }

    /// When `take_counts` is due.
    #[must_use]
    pub fn deadline_ms(&self) -> Option<u64> {
        self.end_ms
    }

    /// Whether an entry gets a line. Otherwise it is counted.
    pub fn admits(&mut self, entry: &Entry, now_ms: u64) -> bool {
        let (period_ms, mut lines_left) = self.limits();
        self.end_ms.get_or_insert(now_ms + period_ms);
        let mut event =
            (entry.author.clone(), entry.action.clone(), entry.name.clone(), entry.result.clone());
        if !self.events.contains_key(&event) {
            let (user, host) = (&entry.author.user, &entry.author.host);
            let source = (user.clone(), host.clone());
            let is_known = self.sources.len() < EVENTS_MAX || self.sources.contains_key(&source);
            let events = is_known.then(|| self.sources.entry(source).or_default());
            match events.filter(|it| **it < EVENTS_OF_SOURCE_MAX && self.events.len() < EVENTS_MAX) {
                Some(events) => *events += 1,
                None => {
                    let author = if is_known { Author::new(user, host, "") } else { Author::default() };
                    (event, lines_left) =
                        ((author, VARIOUS.to_owned(), String::new(), VARIOUS.to_owned()), 0);
                }
            }
        }
        let tally = self.events.entry(event).or_insert(Tally { lines_left, unwritten: 0 });
        let has_line = tally.lines_left > 0;
        if has_line {
            tally.lines_left -= 1
        } else {
            tally.unwritten += 1
        }
        has_line
    }

    /// Returns an entry for each event that was counted. If the period is over, a new one begins, in which the events that
    /// have used up their lines are only counted.
    pub fn take_counts(&mut self, now_ms: u64) -> Vec<Entry> {
        let mut counts = Vec::new();
        let is_over = self.end_ms.is_some_and(|end_ms| now_ms >= end_ms);
        self.events.retain(|event, tally| {
            let count = Some(std::mem::take(&mut tally.unwritten)).filter(|count| *count > 0);
            if count.is_some() {
                let (author, action, name, result) = event.clone();
                counts.push(Entry {
                    author,
                    action,
                    name,
                    result,
                    count,
                    stream: self.stream,
                    ..Entry::default()
                });
            }
            !is_over || count.is_some() && event.1 != VARIOUS
        });
        if is_over {
            self.sources = SortedMap::new();
            self.end_ms = (!self.events.is_empty()).then(|| now_ms + self.limits().0);
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    fn entry(host: u32, name: u32) -> Entry {
        Entry::change("read", &name.to_string(), Value::Null).by(&Author::new(
            "User:a",
            &host.to_string(),
            "c",
        ))
    }

    #[test]
    fn every_event_of_a_flood_is_in_a_line_or_in_a_count() {
        let (mut bursts, mut lines) = (Bursts::new(Stream::Refusals), 0);
        for nth in 0..50_000 {
            lines += u64::from(bursts.admits(&entry(nth / 64, nth % 61), 0));
        }
        let counts = bursts.take_counts(10_000);
        assert!(lines as usize + counts.len() <= 3 * EVENTS_MAX + 1);
        assert_eq!(lines + counts.iter().filter_map(|it| it.count).sum::<u64>(), 50_000);
    }

    #[test]
    fn one_source_leaves_lines_for_others() {
        let mut bursts = Bursts::new(Stream::Refusals);
        (0..1000).for_each(|name| _ = bursts.admits(&entry(1, name), 0));
        assert!(bursts.admits(&entry(2, 0), 0));
    }

    #[test]
    fn a_habit_is_only_counted_until_it_pauses() {
        let mut bursts = Bursts::new(Stream::Routine);
        assert_eq!((0..100).filter(|_| bursts.admits(&entry(1, 1), 0)).count(), 20);
        assert_eq!(bursts.take_counts(600_000)[0].count, Some(80));
        assert!(!bursts.admits(&entry(1, 1), 600_001));
        assert_eq!(bursts.take_counts(1_200_000)[0].count, Some(1));
        assert!(bursts.take_counts(1_800_000).is_empty() && bursts.deadline_ms().is_none());
        assert!(bursts.admits(&entry(1, 1), 1_800_001));
    }
}
