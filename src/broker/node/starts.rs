//! The file `starts` in the data directory: when the node has started, and how the process before had ended.
//!
//! Each line has a time in ms since 1970, `clean` or `unclean`, and perhaps a reason. A process that fails appends a line
//! `failed REASON`. Only a diagnosis reads the file, so it isn't flushed, and errors and damaged lines are ignored.
#![expect(clippy::disallowed_methods, reason = "runs once at the start, and when the process fails")]

use ringlog_base::escape::printable;
use ringlog_metrics::history::{Event, EventKind, MEMORY_MS};
use ringlog_rt::finish_within;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

const FILE: &str = "starts";
const FAILED: &str = "failed ";

/// Neither a start nor the end of a process waits longer for the file.
const PATIENCE: Duration = Duration::from_secs(2);

/// The file keeps this many starts, and this many bytes of a reason.
const STARTS_MAX: usize = 32;
const REASON_BYTES_MAX: usize = 512;

/// Adds this start to the file. Returns the recent starts, oldest first.
pub(crate) fn record(dir: PathBuf, node: i32, wall_ms: i64, was_clean: bool) -> Vec<Event> {
    let update = move || {
        let earlier = std::fs::read(dir.join(FILE)).unwrap_or_default();
        let text = with_start(&String::from_utf8_lossy(&earlier), wall_ms, was_clean);
        let _ = std::fs::write(dir.join(FILE), &text);
        text
    };
    let text = finish_within(PATIENCE, [update]).pop().flatten();
    events(&text.unwrap_or_else(|| with_start("", wall_ms, was_clean)), node, wall_ms)
}

/// Leaves the reason why this process ends for the next process.
pub(crate) fn record_failure(dir: &Path, why: &str) {
    let why = printable(why);
    let line = format!("{FAILED}{}\n", &why[..why.floor_char_boundary(REASON_BYTES_MAX)]);
    let path = dir.join(FILE);
    let append =
        move || std::fs::OpenOptions::new().create(true).append(true).open(path)?.write_all(line.as_bytes());
    finish_within(PATIENCE, [append]);
}

/// Makes a panic leave its message for the next process.
pub(crate) fn record_panics(dir: &Path) {
    let (dir, report) = (dir.to_owned(), std::panic::take_hook());
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        record_failure(&dir, &format!("a bug: {panic}").replace('\n', " "));
    }));
}

fn parse(line: &str) -> Option<(i64, EventKind, &str)> {
    let mut words = line.splitn(3, ' ');
    let wall_ms = words.next()?.parse().ok()?;
    let kind = match words.next()? {
        "clean" => EventKind::Restarted,
        "unclean" => EventKind::RestartedUnclean,
        _ => return None,
    };
    Some((wall_ms, kind, words.next().unwrap_or_default()))
}

fn with_start(earlier: &str, wall_ms: i64, was_clean: bool) -> String {
    let start = match earlier.lines().find_map(|line| line.strip_prefix(FAILED)) {
        Some(why) => format!("{wall_ms} unclean {why}"),
        None => format!("{wall_ms} {}", if was_clean { "clean" } else { "unclean" }),
    };
    let lines: Vec<&str> = earlier.lines().filter(|line| parse(line).is_some()).chain([&*start]).collect();
    lines[lines.len().saturating_sub(STARTS_MAX)..].join("\n") + "\n"
}

fn events(text: &str, node: i32, now_ms: i64) -> Vec<Event> {
    let event = |(wall_ms, kind, why): (i64, EventKind, &str)| {
        let ago_ms = u64::try_from(now_ms.checked_sub(wall_ms)?).ok().filter(|ms| *ms < MEMORY_MS)?;
        Some(Event { ago_ms, detail: why.to_owned(), ..Event::new(kind, node) })
    };
    text.lines().filter_map(parse).filter_map(event).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_becomes_the_reason_of_the_next_start_only() {
        let text = with_start("\u{0}junk\n1000 clean\nfailed the disk: EIO\n", 5000, false);
        let text = with_start(&text, 7000, false);
        let seen: Vec<_> =
            events(&text, 1, 7000).into_iter().map(|it| (it.kind, it.ago_ms, it.detail)).collect();
        let expected = [
            (EventKind::Restarted, 6000, String::new()),
            (EventKind::RestartedUnclean, 2000, "the disk: EIO".to_owned()),
            (EventKind::RestartedUnclean, 0, String::new()),
        ];
        assert_eq!(seen, expected);
        assert_eq!((0..99).fold(text, |text, ms| with_start(&text, ms, true)).lines().count(), STARTS_MAX);
    }
}
