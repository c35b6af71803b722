//! Metrics of the process, under the names that Prometheus's own client libraries use. They come from `/proc`; see
//! proc(5).

use super::families::{
    PROCESS_CPU, PROCESS_FDS, PROCESS_FDS_MAX, PROCESS_RESIDENT, PROCESS_START, PROCESS_VIRTUAL,
};
use super::text::MetricsText;

/// Clock ticks per second in `/proc`. The kernel converts to this value on every architecture that Ringlog supports.
const TICKS: f64 = 100.0;

/// The contents of files of `/proc`.
#[derive(Clone, Copy, Debug)]
pub struct ProcessFiles<'a> {
    /// The content of `/proc/self/stat`.
    pub stat: &'a str,
    /// The content of `/proc/self/status`.
    pub status: &'a str,
    /// The content of `/proc/self/limits`.
    pub limits: &'a str,
    /// The content of `/proc/stat`.
    pub system: &'a str,
    /// The number of entries of `/proc/self/fd`.
    pub open_fds: usize,
}

impl ProcessFiles<'_> {
    /// Writes the process metrics. Skips those that are missing from the `/proc` files.
    pub fn write(&self, text: &mut MetricsText) {
        // The second field is the program's name in parentheses, which may contain spaces.
        let fields: Vec<&str> =
            self.stat.rsplit_once(") ").map_or("", |(_, rest)| rest).split_whitespace().collect();
        // Fields are numbered from 1, as in proc(5). The first two fields have been removed above.
        let seconds = |number: usize| Some(fields.get(number - 3)?.parse::<f64>().ok()? / TICKS);
        let boot = number_after(self.system, "btime ");
        let kib = |name| Some(number_after(self.status, name)? * 1024.0);
        for (family, value) in [
            (PROCESS_CPU, seconds(14).zip(seconds(15)).map(|(user, system)| user + system)),
            (PROCESS_START, boot.zip(seconds(22)).map(|(boot, since)| boot + since)),
            (PROCESS_RESIDENT, kib("VmRSS:")),
            (PROCESS_VIRTUAL, kib("VmSize:")),
            (PROCESS_FDS, Some(self.open_fds as f64)),
            (PROCESS_FDS_MAX, number_after(self.limits, "Max open files")),
        ] {
            if let Some(value) = value {
                text.family(family).sample(&[], value);
            }
        }
    }
}

/// The first number on the line that begins with `start`.
fn number_after(text: &str, start: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(start))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TextFormat;

    #[test]
    fn files_of_proc_are_understood() {
        let files = ProcessFiles {
            stat: "77 (a ) b) S 1 77 77 0 -1 4194560 1 0 0 0 250 50 0 0 20 0 9 0 1000 99 7 18446744073709551615",
            status: "Name:\tringlog\nVmSize:\t    2048 kB\nVmRSS:\t     512 kB\n",
            limits: "Limit  Soft Limit  Hard Limit  Units\nMax open files            1024   4096   files\n",
            system: "cpu 1 2\nbtime 1700000000\n",
            open_fds: 12,
        };
        let mut text = MetricsText::new(TextFormat::Prometheus);
        files.write(&mut text);
        let text = text.finish();
        let values: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(
            values,
            [
                "process_cpu_seconds_total 3",
                "process_start_time_seconds 1700000010",
                "process_resident_memory_bytes 524288",
                "process_virtual_memory_bytes 2097152",
                "process_open_fds 12",
                "process_max_fds 1024",
            ]
        );
    }
}
