//! The recent warnings and errors of a process's log, grouped. They are the evidence for problems that no typed
//! condition explains.

use super::history::MEMORY_MS;

/// Maximum number of groups, and of groups from one place in the code. The second limit keeps a line about thousands of
/// partitions from replacing all other lines.
const GROUPS_MAX: usize = 64;
const OF_ONE_PLACE_MAX: usize = 6;

/// Lines are cut after this many bytes.
const TEXT_BYTES_MAX: usize = 512;

/// A line that returns after this many ms begins a new count.
const SERIES_PAUSE_MS: u64 = 600_000;

/// A series of log lines that differ only in their numbers. Lines about different nodes form different series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedLine {
    pub is_error: bool,
    /// The module that has written the line, and the line number there.
    pub module: String,
    pub place: u64,
    /// The last line, with its fields.
    pub text: String,
    pub count: u64,
    /// The time from the first line to the last line, and the time since the last line.
    pub span_ms: u64,
    pub ago_ms: u64,
    /// The module has logged a line of the level INFO since. Modules announce the end of a problem in that way.
    pub is_followed: bool,
}

/// The groups, the least recent first.
#[derive(Debug, Default)]
pub struct RecentLines(Vec<Group>);

#[derive(Debug)]
struct Group {
    line: LoggedLine,
    shape: String,
    last_ms: u64,
}

impl RecentLines {
    /// Records a warning or an error.
    pub fn add(&mut self, now_ms: u64, is_error: bool, (module, place): (&str, u64), text: &str) {
        let mut text = without_url_secrets(text);
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        let shape = shape(&text);
        let is_near = |at: &usize| self.0[*at].line.place == place && self.0[*at].line.module == module;
        let near: Vec<usize> = (0..self.0.len()).filter(is_near).collect();
        let same = near.iter().copied().find(|at| self.0[*at].shape == shape);
        // A full place passes the count of its oldest group on, so that a flood still shows as frequent.
        let earlier = same.or_else(|| (near.len() == OF_ONE_PLACE_MAX).then(|| near[0]));
        let earlier = earlier.map(|at| self.0.remove(at));
        let earlier = earlier.filter(|group| now_ms.saturating_sub(group.last_ms) < SERIES_PAUSE_MS);
        let (count, span_ms) = earlier.map_or((1, 0), |Group { line, last_ms, .. }| {
            (line.count + 1, line.span_ms + now_ms.saturating_sub(last_ms))
        });
        if self.0.len() == GROUPS_MAX {
            self.0.remove(0);
        }
        let module = module.to_owned();
        let line =
            LoggedLine { is_error, module, place, text, count, span_ms, ago_ms: 0, is_followed: false };
        self.0.push(Group { line, shape, last_ms: now_ms });
    }

    /// Records that a module has logged a line of the level INFO.
    pub fn follow(&mut self, module: &str) {
        self.0.iter_mut().filter(|it| it.line.module == module).for_each(|it| it.line.is_followed = true);
    }

    /// The groups that are still remembered, the least recent first.
    #[must_use]
    pub fn recent(&self, now_ms: u64) -> Vec<LoggedLine> {
        let timed = |it: &Group| LoggedLine { ago_ms: now_ms.saturating_sub(it.last_ms), ..it.line.clone() };
        self.0.iter().map(timed).filter(|line| line.ago_ms < MEMORY_MS).collect()
    }
}

/// A text without its numbers, except for the IDs of nodes.
#[must_use]
pub fn shape(text: &str) -> String {
    let (mut shape, mut in_id) = (String::with_capacity(text.len()), false);
    for c in text.chars() {
        in_id = c.is_ascii_digit() && (in_id || shape.ends_with("node ") || shape.ends_with("broker "));
        if in_id || !c.is_ascii_digit() && c != '.' {
            shape.push(c);
        }
    }
    shape
}

/// Removes the user, the password and the query from each URL in a text, because they may be credentials.
#[must_use]
pub fn without_url_secrets(text: &str) -> String {
    let (mut clean, mut rest) = (String::with_capacity(text.len()), text);
    while let Some((before, after)) = rest.split_once("://") {
        let mut end = after.find(char::is_whitespace).unwrap_or(after.len());
        // In a list, the next URL begins after the last comma before its scheme.
        end = after[..end].find("://").and_then(|next| after[..next].rfind(',')).unwrap_or(end);
        let (url, query) =
            after[..end].split_once('?').map_or((&after[..end], ""), |(url, _)| (url, "?(hidden)"));
        let (login, url) = match after[..end].rfind('@') {
            // The sign may be in the query, or the question mark in the password.
            Some(at) if at > url.len() => ("", ""),
            Some(at) => ("(hidden)@", &url[at + 1..]),
            None => ("", url),
        };
        clean.extend([before, "://", login, url, query]);
        rest = &after[end..];
    }
    clean + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_grouped_by_their_words_and_their_node() {
        let mut lines = RecentLines::default();
        for (ms, text) in [(0, "node 12 waits 9.5 s"), (10, "node 13 waits 1 s"), (20, "node 12 waits 10 s")]
        {
            lines.add(ms, false, ("peers", 7), text);
        }
        lines.add(30, true, ("disk", 7), "hangs");
        lines.follow("disk");
        let recent = lines.recent(50);
        let seen: Vec<_> =
            recent.iter().map(|it| (&*it.text, it.count, it.span_ms, it.is_followed)).collect();
        let expected =
            [("node 13 waits 1 s", 1, 0, false), ("node 12 waits 10 s", 2, 20, false), ("hangs", 1, 0, true)];
        assert_eq!(seen, expected);
        assert_eq!(lines.recent(MEMORY_MS + 25).len(), 1);
    }

    #[test]
    fn a_flood_is_counted_and_replaces_no_other_line() {
        let mut lines = RecentLines::default();
        lines.add(0, true, ("disk", 1), "failed");
        (0..1000)
            .for_each(|id| lines.add(id, false, ("peers", 2), &format!("node {id} {}", "é".repeat(400))));
        let recent = lines.recent(1000);
        assert_eq!((recent.len(), recent.iter().map(|it| it.count).sum()), (OF_ONE_PLACE_MAX + 1, 1001_u64));
        assert!(recent.iter().all(|it| it.text.len() <= TEXT_BYTES_MAX));
        (0..1000).for_each(|place| lines.add(1000, false, ("other", place), "x"));
        assert_eq!(lines.recent(1000).len(), GROUPS_MAX);
    }

    #[test]
    fn urls_lose_their_credentials() {
        for (text, clean) in [
            ("at https://eve:p@ss,w@keys/a?token=x failed", "at https://(hidden)@keys/a?(hidden) failed"),
            ("https://a/b?k=1,https://u:p@c", "https://a/b?(hidden),https://(hidden)@c"),
            ("https://u:p?w@c/d", "https://?(hidden)"),
            ("SSL://h:1,B://i:2 1@h:3", "SSL://h:1,B://i:2 1@h:3"),
        ] {
            assert_eq!(without_url_secrets(text), clean);
        }
    }
}
