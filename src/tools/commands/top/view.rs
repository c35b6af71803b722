//! Turns the activity of a cluster into lines of text.

use crate::top::screen::Key;
use clap::ValueEnum;
use ringlog_base::Order;
use ringlog_base::escape::printable;
use ringlog_metrics::activity::{
    ApiActivity, ClientActivity, ClusterActivity, ShardActivity, StageActivity, TopicActivity,
};
use serde::Serialize;

/// What the lists are sorted by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Sort {
    Bytes,
    Requests,
    Records,
}

/// A list in the lower part of the screen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum List {
    Clients,
    Topics,
    Apis,
}

/// A line that is as wide as the screen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) text: String,
    pub(super) is_heading: bool,
}

/// The load of one broker. Rates are per second.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct BrokerLoad {
    broker: i32,
    /// The share of its processor that the busiest shard uses.
    busy: f64,
    requests: f64,
    received_bytes: f64,
    sent_bytes: f64,
    disk_used: Option<f64>,
    /// The stage in which requests spend the most time.
    slowest_stage: Option<StageActivity>,
}

/// The display state of `ringlog top`, such as the sort order and the selected list.
#[derive(Clone, Debug)]
pub(super) struct View {
    sort: Sort,
    /// The list that is shown alone. `None` if all are shown.
    only: Option<List>,
    paused: bool,
    /// The error of the last refresh, if it failed.
    pub(super) problem: Option<String>,
}

const HELP: &str = "q quit  p pause | b bytes  r requests  e records | c clients  t topics  a APIs";

const PARTIAL: &str = "SUMS TOO LOW: a broker doesn't answer";

/// A heading and its rows. Numbers come first, so that names of any length don't move them.
type Rows = (String, Vec<String>);

impl View {
    pub(super) fn new(sort: Sort) -> Self {
        View { sort, only: None, paused: false, problem: None }
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused
    }

    /// Handles a key. Returns whether the screen has to be drawn again.
    pub(super) fn press(&mut self, key: Key) -> bool {
        let mut toggle = |list| self.only = if self.only == Some(list) { None } else { Some(list) };
        match key {
            Key::Letter('c') => toggle(List::Clients),
            Key::Letter('t') => toggle(List::Topics),
            Key::Letter('a') => toggle(List::Apis),
            Key::Letter('b') => self.sort = Sort::Bytes,
            Key::Letter('r') => self.sort = Sort::Requests,
            Key::Letter('e') => self.sort = Sort::Records,
            Key::Letter('p' | ' ') => self.paused = !self.paused,
            Key::Resized => {}
            _ => return false,
        }
        true
    }

    fn lists(&self, activity: &ClusterActivity) -> Vec<Rows> {
        let list = |list| match list {
            List::Clients => client_rows(&clients(activity, self.sort)),
            List::Topics => topic_rows(&topics(activity, self.sort)),
            List::Apis => api_rows(&apis(activity)),
        };
        match self.only {
            Some(only) => vec![list(only)],
            None => [List::Clients, List::Topics, List::Apis].map(list).into(),
        }
    }

    /// Formats all lists as plain text, each with at most `rows_max` rows.
    pub(super) fn text(&self, activity: &ClusterActivity, rows_max: usize) -> String {
        let mut lists = vec![broker_rows(&brokers(activity))];
        lists.extend(self.lists(activity));
        let text = |(heading, rows): Rows| {
            let rows = rows.into_iter().take(rows_max);
            std::iter::once(heading)
                .chain(rows)
                .map(|line| line.trim_end().to_owned() + "\n")
                .collect::<String>()
        };
        let warning = activity.is_partial.then(|| format!("{PARTIAL}\n"));
        lists.into_iter().map(text).chain(warning).collect::<Vec<_>>().join("\n")
    }

    /// Renders the whole screen.
    pub(super) fn frame(&self, activity: &ClusterActivity, width: usize, height: usize) -> Vec<Line> {
        let line = |text: &str, is_heading| Line { text: fit(text, width), is_heading };
        let mut lines = vec![line(&self.status(activity), false)];
        let (heading, rows) = broker_rows(&brokers(activity));
        lines.push(line(&heading, true));
        // If there are many brokers, only the busiest are shown, so that half of the screen is left for the lists.
        lines.extend(rows.iter().take((height / 2).saturating_sub(2)).map(|row| line(row, false)));
        let lists = self.lists(activity);
        // The last line is for help, and each list has a heading.
        let all = height.saturating_sub(lines.len() + 1 + lists.len());
        let mut room = all;
        for (nth, (heading, rows)) in lists.iter().enumerate() {
            // Reserve room for the later lists: as much as each needs, up to a quarter of the rows.
            let later = lists[nth + 1..].iter().map(|(_, rows)| rows.len().max(1).min(all / 4));
            let used = rows.len().max(1).min(room.saturating_sub(later.sum()));
            lines.push(line(heading, true));
            lines.extend((0..used).map(|nth| line(rows.get(nth).map_or("  nothing", String::as_str), false)));
            room -= used;
        }
        lines.truncate(height.saturating_sub(1));
        lines.resize(height.saturating_sub(1), line("", false));
        lines.push(line(HELP, false));
        lines
    }

    fn status(&self, activity: &ClusterActivity) -> String {
        let seconds = activity.shards.iter().map(|shard| shard.seconds).fold(0.0, f64::max);
        let cluster = activity.shards.first().map(|shard| shard.cluster.as_str()).unwrap_or_default();
        let brokers = activity.brokers().len();
        let brokers = if brokers == 1 { "1 broker".to_owned() } else { format!("{brokers} brokers") };
        let state = match &self.problem {
            Some(problem) => format!("OLD NUMBERS: {}", printable(problem)),
            None if self.paused => "PAUSED".to_owned(),
            None if activity.is_partial => PARTIAL.to_owned(),
            None => format!("per second, for the last {seconds:.0} s, by {:?}", self.sort).to_lowercase(),
        };
        format!("cluster {}   {brokers}   {state}", printable(cluster))
    }
}

fn fit(text: &str, width: usize) -> String {
    let cut: String = text.chars().take(width).collect();
    format!("{cut:<width$}")
}

/// Formats a number in at most five characters.
fn short(number: f64) -> String {
    let (divisor, unit) = match number {
        ..999.5 => return format!("{number:.0}"),
        ..999_500.0 => (1e3, "k"),
        ..999_500_000.0 => (1e6, "M"),
        _ => (1e9, "G"),
    };
    let scaled = number / divisor;
    if scaled < 9.95 { format!("{scaled:.1}{unit}") } else { format!("{scaled:.0}{unit}") }
}

/// Formats a number like `short`, but with one decimal place if it is below 10.
fn precise(number: f64) -> String {
    if number < 9.95 { format!("{number:.1}") } else { short(number) }
}

fn sorted<T>(mut list: Vec<T>, by: impl Fn(&T) -> f64) -> Vec<T> {
    list.order_by(|one, other| by(other).total_cmp(&by(one)));
    list
}

pub(super) fn clients(activity: &ClusterActivity, sort: Sort) -> Vec<ClientActivity> {
    sorted(activity.clients(), |client| match sort {
        Sort::Bytes => client.bytes(),
        Sort::Requests => client.requests,
        Sort::Records => client.produced_records,
    })
}

pub(super) fn topics(activity: &ClusterActivity, sort: Sort) -> Vec<TopicActivity> {
    sorted(activity.topics(), |topic| match sort {
        Sort::Records => topic.produced_records,
        Sort::Bytes | Sort::Requests => topic.produced_bytes + topic.fetched_bytes,
    })
}

pub(super) fn apis(activity: &ClusterActivity) -> Vec<ApiActivity> {
    sorted(activity.apis(), |api| api.requests)
}

/// The brokers, busiest first.
pub(super) fn brokers(activity: &ClusterActivity) -> Vec<BrokerLoad> {
    let load = |broker: i32| {
        let shards = || activity.shards.iter().filter(move |shard| shard.broker == broker);
        let sum = |of: fn(&ShardActivity) -> f64| shards().map(of).fold(0.0, |sum, rate| sum + rate);
        let used = |shard: &ShardActivity| {
            let disk = shard.disk.filter(|disk| disk.total_bytes > 0)?;
            Some(1.0 - disk.free_bytes as f64 / disk.total_bytes as f64)
        };
        let stages = shards().flat_map(|shard| &shard.stages);
        BrokerLoad {
            broker,
            busy: activity.busiest(broker),
            requests: sum(|shard| shard.requests),
            received_bytes: sum(|shard| shard.received_bytes),
            sent_bytes: sum(|shard| shard.sent_bytes),
            disk_used: shards().find_map(used),
            slowest_stage: stages.max_by(|one, other| one.mean_us.total_cmp(&other.mean_us)).cloned(),
        }
    };
    sorted(activity.brokers().into_iter().map(load).collect(), |load| load.busy)
}

fn broker_rows(brokers: &[BrokerLoad]) -> Rows {
    let row = |load: &BrokerLoad| {
        let disk = load.disk_used.map_or_else(|| "-".to_owned(), |used| format!("{:.0}%", 100.0 * used));
        let stage = load.slowest_stage.as_ref().map_or_else(
            || "-".to_owned(),
            |it| format!("{} {}: {:.1} ms", printable(&it.api), printable(&it.stage), it.mean_us / 1000.0),
        );
        let (bytes_in, bytes_out) = (short(load.received_bytes), short(load.sent_bytes));
        let busy = format!("{:.0}%", 100.0 * load.busy);
        columns(
            [&bytes_in, &bytes_out, &short(load.requests), &busy, &disk],
            &format!("{:<7} {stage}", load.broker),
        )
    };
    let heading = columns(["BYTES IN", "OUT", "REQUESTS", "BUSY", "DISK"], "BROKER  SLOWEST STAGE");
    (heading, brokers.iter().map(row).collect())
}

/// Formats a row: five numeric columns, followed by text of any length.
fn columns([one, two, three, four, five]: [&str; 5], text: &str) -> String {
    format!("{one:>8} {two:>6} {three:>8} {four:>7} {five:>7}  {text}")
}

fn client_rows(clients: &[ClientActivity]) -> Rows {
    let row = |client: &ClientActivity| {
        let (requests, records) = (client.produce_requests, client.produced_records);
        let batch = if requests > 0.0 { precise(records / requests) } else { "-".to_owned() };
        let (bytes_in, bytes_out) = (short(client.received_bytes), short(client.sent_bytes));
        let name = format!("{:<15} {}", printable(&client.host), printable(&client.client_id));
        columns([&bytes_in, &bytes_out, &short(client.requests), &short(records), &batch], &name)
    };
    let heading = columns(["BYTES IN", "OUT", "REQUESTS", "RECORDS", "PER REQ"], "ADDRESS         CLIENT");
    (heading, clients.iter().map(row).collect())
}

fn topic_rows(topics: &[TopicActivity]) -> Rows {
    let row = |topic: &TopicActivity| {
        let (bytes_in, bytes_out) = (short(topic.produced_bytes), short(topic.fetched_bytes));
        columns([&bytes_in, &bytes_out, "", &short(topic.produced_records), ""], &printable(&topic.topic))
    };
    (columns(["BYTES IN", "OUT", "", "RECORDS", ""], "TOPIC"), topics.iter().map(row).collect())
}

fn api_rows(apis: &[ApiActivity]) -> Rows {
    let row = |api: &ApiActivity| {
        columns(["", "", &short(api.requests), &short(api.errors), ""], &printable(&api.api))
    };
    (columns(["", "", "REQUESTS", "ERRORS", ""], "API"), apis.iter().map(row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn activity(clients: usize) -> ClusterActivity {
        let client = |nth: usize| ClientActivity {
            client_id: format!("app-{nth}\x1b"),
            requests: 1000.0 - nth as f64,
            sent_bytes: 1000.0 * nth as f64,
            ..ClientActivity::default()
        };
        let shard = ShardActivity {
            broker: 1,
            clients: (0..clients).map(client).collect(),
            ..ShardActivity::default()
        };
        ClusterActivity { shards: vec![shard], is_partial: false }
    }

    #[test]
    fn a_frame_fills_the_screen_whatever_its_size() {
        for (width, height) in [(80, 24), (120, 40), (200, 60), (30, 8), (10, 3), (1, 1)] {
            for clients in [0, 2, 500] {
                let frame = View::new(Sort::Bytes).frame(&activity(clients), width, height);
                assert_eq!(frame.len(), height);
                let fits = |line: &Line| line.text.chars().count() == width && !line.text.contains('\x1b');
                assert!(frame.iter().all(fits), "{width}x{height}: {frame:?}");
            }
        }
        let frame = View::new(Sort::Bytes).frame(&activity(500), 120, 40);
        let shown = frame.iter().filter(|line| line.text.contains("app-")).count();
        assert!(shown >= 16, "clients get most of the room, not {shown} lines");
    }

    #[test]
    fn keys_change_what_is_shown() {
        let mut view = View::new(Sort::Bytes);
        let first = |view: &View| view.text(&activity(3), 1).lines().nth(4).unwrap_or_default().to_owned();
        assert!(first(&view).ends_with("app-2\\u{1b}"), "{}", first(&view));
        assert!(view.press(Key::Letter('r')));
        assert!(first(&view).ends_with("app-0\\u{1b}"), "{}", first(&view));
        assert!(view.press(Key::Letter('a')) && !view.text(&activity(3), 9).contains("CLIENT"));
        assert!(view.press(Key::Letter('a')) && view.text(&activity(3), 9).contains("CLIENT"));
        assert!(!view.press(Key::Letter('x')));
    }

    #[test]
    fn numbers_stay_short() {
        let texts = [0.0, 4.4, 999.4, 999.6, 12_345.0, 999_600.0, 2.5e8, 7e12].map(short);
        assert_eq!(texts, ["0", "4", "999", "1.0k", "12k", "1.0M", "250M", "7000G"]);
    }
}
