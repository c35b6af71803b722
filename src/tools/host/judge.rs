//! Evaluates the facts about a machine. Each function judges one subject.

use super::facts::{DirectIo, Facts};
use super::remedy::{self, Remedy};
use ringlog_conf::IoBackend;
use ringlog_rt::{LARGE_RING_MEMLOCK_BYTES_MIN, MEMLOCK_BYTES_MIN, RAISE_MEMLOCK, descriptors_needed};
use serde::Serialize;

/// Below this limit a busy broker may run out of open files. Each connection and each partition counts.
const OPEN_FILES_ADVISED: u64 = 65_536;

/// A warning is reported if less than this fraction of the disk is free.
const FREE_SHARE_MIN: f64 = 0.1;

/// A warning is reported if other programs keep the disk busy for more than this fraction of the time.
const BUSY_SHARE_MAX: f64 = 0.3;

/// Above this `vm.swappiness`, the kernel may swap out the broker's memory without need.
const SWAPPINESS_MAX: u64 = 10;

/// From this number of processors on, one processor can't receive the packets for all.
const ONE_QUEUE_PROCESSORS_MAX: u16 = 8;

/// A socket buffer should hold what the card carries in a round trip between two zones, and at least this many bytes.
const ROUND_TRIPS_PER_SECOND: u64 = 500;
const SOCKET_BUFFER_BYTES_MIN: u64 = 1 << 20;

/// Clock sources for which each reading needs a system call and access to a slow device.
const SLOW_CLOCKS: [&str; 5] = ["acpi_pm", "hpet", "jiffies", "pit", "refined-jiffies"];

/// The CPU frequency drivers whose governor `powersave` still raises the frequency under load.
const SELF_SCALING_DRIVERS: [&str; 3] = ["amd-pstate-epp", "amd_pstate_epp", "intel_pstate"];

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Ok,
    /// A broker starts, but is slower or at risk.
    Warning,
    /// A broker won't start on this machine.
    Error,
}

/// The result of checking one subject, such as the disk or the clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub subject: &'static str,
    pub level: Level,
    pub found: String,
    /// Why it matters and what to change. Empty if all is well.
    pub advice: String,
    #[serde(flatten)]
    pub remedy: Remedy,
}

fn ok(subject: &'static str, found: impl Into<String>) -> Finding {
    Finding {
        subject,
        level: Level::Ok,
        found: found.into(),
        advice: String::new(),
        remedy: Remedy::default(),
    }
}

impl Finding {
    fn warn_if(self, holds: bool, advice: impl Into<String>) -> Self {
        self.raise_if(holds, Level::Warning, advice)
    }

    fn fail_if(self, holds: bool, advice: impl Into<String>) -> Self {
        self.raise_if(holds, Level::Error, advice)
    }

    /// Adds the commands that correct the finding, unless all is well.
    fn correct_with(self, remedy: Remedy) -> Self {
        if self.level == Level::Ok { self } else { Finding { remedy, ..self } }
    }

    fn raise_if(self, holds: bool, level: Level, advice: impl Into<String>) -> Self {
        if holds && level > self.level { Finding { level, advice: advice.into(), ..self } } else { self }
    }
}

/// Runs all checks of the machine, and returns their findings in display order.
#[must_use]
pub fn judge(facts: &Facts) -> Vec<Finding> {
    let always = [
        ring(facts),
        ok("kernel", format!("Linux {}", facts.kernel)),
        open_files(facts),
        locked_memory(facts).correct_with(remedy::locked_memory(&facts.options)),
        processors(facts),
        data_dir(facts),
        file_system(facts),
    ];
    let known = [space(facts), disk(facts), clock_source(facts), clock(facts), memory(facts)];
    let more = [Some(swap(facts)), huge_pages(facts), frequency(facts), card(facts), socket_buffers(facts)];
    let files = facts.file_problems.iter().map(|why| ok("named file", "can't be used").fail_if(true, why));
    always.into_iter().chain(known.into_iter().chain(more).flatten()).chain(files).collect()
}

fn ring(facts: &Facts) -> Finding {
    match &facts.ring_refusal {
        _ if facts.backend == IoBackend::Epoll => ok("io_uring", "not used, because io.backend is epoll"),
        None => ok("io_uring", "allowed"),
        Some(why) => {
            let remedy = remedy::ring(&facts.options);
            let why = match remedy.commands.is_empty() {
                true => sentence(why),
                false => "kernel.io_uring_disabled forbids io_uring to the broker's user.".to_owned(),
            };
            without_ring(ok("io_uring", "refused"), facts, &why).correct_with(remedy)
        }
    }
}

/// Adds what it means for the broker that it can't have io_uring.
fn without_ring(finding: Finding, facts: &Facts, why: &str) -> Finding {
    let slower = "The broker runs on epoll and threads: records are as safe, but small requests take \
                  more processor time.";
    finding
        .fail_if(facts.backend == IoBackend::IoUring, format!("io.backend demands io_uring. {why}"))
        .warn_if(facts.backend == IoBackend::Auto, format!("{slower} {why}"))
}

fn open_files(facts: &Facts) -> Finding {
    let limit = facts.limits.open_files;
    let needed = descriptors_needed(facts.shards, facts.owners, facts.log_dirs);
    ok("open files", amount(limit, |limit| format!("at most {limit}")))
        .fail_if(limit < needed, format!("The shards alone need {needed}. {RAISE_OPEN_FILES}"))
        .warn_if(
            limit < OPEN_FILES_ADVISED,
            format!("Each connection and each partition counts. {RAISE_OPEN_FILES}"),
        )
        .correct_with(remedy::open_files(&facts.options))
}

const RAISE_OPEN_FILES: &str = "Raise the limit with `ulimit -Hn 1048576` or LimitNOFILE=1048576.";

fn locked_memory(facts: &Facts) -> Finding {
    let raise = sentence(RAISE_MEMLOCK);
    let limit = facts.limits.locked_memory_bytes;
    let advised = LARGE_RING_MEMLOCK_BYTES_MIN * u64::from(facts.shards);
    let finding = ok("locked memory", amount(limit, |limit| format!("at most {}", size(limit))));
    if limit < MEMLOCK_BYTES_MIN {
        return without_ring(
            finding,
            facts,
            &format!("io_uring needs at least {}. {raise}", size(MEMLOCK_BYTES_MIN)),
        );
    }
    finding.warn_if(
        limit < advised && facts.backend != IoBackend::Epoll,
        format!(
            "With less than {} for {} shards, io_uring's queues are small. {raise}",
            size(advised),
            facts.shards
        ),
    )
}

fn processors(facts: &Facts) -> Finding {
    let (shards, processors) = (facts.shards, facts.processors);
    ok("processors", format!("{processors}, for {shards} shard(s)"))
        .warn_if(shards > processors, "Shards that share a processor wait for each other. Set shards = 0.")
}

fn data_dir(facts: &Facts) -> Finding {
    let path = facts.data_dir.display();
    match &facts.direct_io {
        DirectIo::Works => ok("data directory", format!("{path}: direct I/O works")),
        DirectIo::Untested => ok("data directory", format!("{path}: doesn't exist")).warn_if(
            true,
            "This user can't create it. Run the check as the broker's user, or create the directory.",
        ),
        DirectIo::Fails(why) => ok("data directory", path.to_string()).fail_if(true, sentence(why)),
    }
}

fn file_system(facts: &Facts) -> Finding {
    let kind = facts.file_system.as_str();
    let advice = match kind {
        "ext4" | "xfs" => "",
        "" => "Its type is unknown. Use ext4 or XFS.",
        "tmpfs" | "ramfs" => "Everything is lost when the machine stops. Use ext4 or XFS.",
        "overlay" => "Everything is lost with the container. Mount a volume there.",
        "nfs" | "nfs4" | "cifs" | "9p" | "virtiofs" => {
            "Each acknowledgement waits for another machine. Use a local disk with ext4 or XFS."
        }
        _ => "Each partition needs a flush of its own there. On ext4 and XFS one flush is enough for all.",
    };
    ok("file system", if kind.is_empty() { "unknown" } else { kind }).warn_if(!advice.is_empty(), advice)
}

fn space(facts: &Facts) -> Option<Finding> {
    let (total, usable) = facts.space?;
    let is_short = (usable as f64) < total as f64 * FREE_SHARE_MIN;
    Some(ok("free space", format!("{} of {}", size(usable), size(total))).warn_if(
        is_short,
        "A broker without space refuses records. Free some. `ringlog config alter --all-brokers --set \
             log.retention.bytes=N --dry-run` says what a limit would delete, also in an object store.",
    ))
}

fn disk(facts: &Facts) -> Option<Finding> {
    let disk = facts.disk.as_ref()?;
    let others: Vec<&str> =
        disk.writers.iter().map(String::as_str).filter(|name| *name != "ringlog").collect();
    let is_shared = disk.busy > BUSY_SHARE_MAX && (disk.writers.is_empty() || !others.is_empty());
    let busy = disk.busy * 100.0;
    let who = if others.is_empty() { "Another program".to_owned() } else { others.join(", ") };
    let finding = ok("disk", format!("{}, scheduler {}, {busy:.0} % busy", disk.name, disk.scheduler));
    let shared = format!("{who} writes, and acknowledgements wait for the disk. Give the broker its own.");
    Some(match disk.scheduler.as_str() {
        "bfq" | "cfq" => {
            let advice = "This scheduler delays flushes. Use none or mq-deadline.";
            let advice = if is_shared { format!("{shared} {advice}") } else { advice.to_owned() };
            finding.warn_if(true, advice).correct_with(remedy::scheduler(disk))
        }
        _ => finding.warn_if(is_shared, shared),
    })
}

fn clock_source(facts: &Facts) -> Option<Finding> {
    let source = facts.clock_source.as_str();
    let finding = ok("clock source", source).warn_if(
        SLOW_CLOCKS.contains(&source),
        "The broker reads the time often, and each reading is slow with it. Boot with clocksource=tsc if the \
         processor allows it.",
    );
    Some(finding.correct_with(remedy::clock_source(&facts.options))).filter(|_| !source.is_empty())
}

fn clock(facts: &Facts) -> Option<Finding> {
    let is_synchronized = facts.clock_is_synchronized?;
    let found = if is_synchronized { "synchronized" } else { "not synchronized" };
    Some(
        ok("clock", found)
            .warn_if(
                !is_synchronized,
                "Timestamps and retention go by it. Run a time service such as chrony or systemd-timesyncd.",
            )
            .correct_with(remedy::time_service()),
    )
}

fn memory(facts: &Facts) -> Option<Finding> {
    let (available, wanted) = (facts.memory_available_bytes?, facts.memory_wanted_bytes);
    Some(ok("memory", format!("{} available, {} for the broker", size(available), size(wanted))).warn_if(
        wanted > available,
        "The kernel would swap, or end the broker. Lower memory.bytes, stop other programs, or raise the limit of the container.",
    ))
}

fn swap(facts: &Facts) -> Finding {
    let swap = facts.swap;
    if swap.total_bytes == 0 {
        return ok("swap", "none");
    }
    ok("swap", format!("{}, vm.swappiness {}", size(swap.total_bytes), swap.swappiness))
        .warn_if(swap.swappiness > SWAPPINESS_MAX, "A shard stands still while its memory is read back.")
        .correct_with(remedy::swappiness())
}

fn huge_pages(facts: &Facts) -> Option<Finding> {
    let mode = facts.huge_pages.as_str();
    let finding =
        ok("huge pages", mode).warn_if(mode == "never", "The cache takes less of the processor with them.");
    Some(finding.correct_with(remedy::huge_pages())).filter(|_| !mode.is_empty())
}

fn frequency(facts: &Facts) -> Option<Finding> {
    let (driver, governor) = (facts.frequency.0.as_str(), facts.frequency.1.as_str());
    let finding = ok("processor frequency", format!("{governor} ({driver})")).warn_if(
        governor == "powersave" && !SELF_SCALING_DRIVERS.contains(&driver),
        "The processor stays at its lowest frequency. Use the governor performance.",
    );
    Some(finding.correct_with(remedy::governor(&facts.options))).filter(|_| !governor.is_empty())
}

fn card(facts: &Facts) -> Option<Finding> {
    let card = facts.network.card.as_ref()?;
    let speed = card
        .bytes_per_second
        .map_or("of unknown speed".to_owned(), |rate| format!("{} Mbit/s", rate / 125_000));
    let finding = ok("network card", format!("{}, {speed}, {} receive queue(s)", card.name, card.receive_queues)).warn_if(
        card.receive_queues == 1 && !card.is_steered && facts.processors >= ONE_QUEUE_PROCESSORS_MAX,
        "One processor receives all packets. Give the card more queues with `ethtool -L`, or let the kernel spread them.",
    );
    Some(finding.correct_with(remedy::steering(&card.name, facts.processors)))
}

fn socket_buffers(facts: &Facts) -> Option<Finding> {
    let buffers @ [[.., receive], [.., send]] = facts.network.buffers?;
    let rate = facts.network.card.as_ref().and_then(|card| card.bytes_per_second).unwrap_or(0);
    let needed = (rate / ROUND_TRIPS_PER_SECOND).max(SOCKET_BUFFER_BYTES_MIN);
    let finding = ok(
        "socket buffers",
        format!("at most {} to receive, and {} to send", size(receive), size(send)),
    )
    .warn_if(
        receive.min(send) < needed,
        "A connection carries at most one buffer in each round trip, which is too little between two zones.",
    );
    // The kernel uses a part of a buffer for its own data.
    Some(finding.correct_with(remedy::socket_buffers(buffers, (2 * needed).next_power_of_two())))
}

/// Formats an error message as a sentence.
fn sentence(error: &str) -> String {
    let mut characters = error.chars();
    let first = characters.next().map(|first| first.to_uppercase().to_string()).unwrap_or_default();
    format!("{first}{}.", characters.as_str())
}

fn amount(limit: u64, text: impl Fn(u64) -> String) -> String {
    if limit == u64::MAX { "unlimited".to_owned() } else { text(limit) }
}

/// Formats a size in the largest unit in which it is at least 1.
fn size(bytes: u64) -> String {
    bytesize::ByteSize(bytes).display().iec().to_string().replace(".0 ", " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::{DiskFacts, Limits, Options, SwapFacts};

    fn good() -> Facts {
        Facts {
            backend: IoBackend::Auto,
            ring_refusal: None,
            kernel: "6.1.0".into(),
            shards: 4,
            owners: 2,
            log_dirs: 1,
            processors: 4,
            numa_nodes: 1,
            network: crate::NetworkFacts::default(),
            file_problems: Vec::new(),
            limits: Limits { open_files: 1 << 20, locked_memory_bytes: 8 << 20 },
            data_dir: "/var/lib/ringlog".into(),
            file_system: "ext4".into(),
            direct_io: DirectIo::Works,
            space: Some((100 << 30, 50 << 30)),
            disk: Some(DiskFacts {
                name: "sda".into(),
                scheduler: "none".into(),
                schedulers: "none mq-deadline [bfq]".into(),
                is_rotational: true,
                busy: 0.01,
                writers: vec![],
            }),
            clock_source: "tsc".into(),
            clock_is_synchronized: Some(true),
            memory_available_bytes: Some(8 << 30),
            memory_wanted_bytes: 1 << 30,
            swap: SwapFacts::default(),
            huge_pages: "madvise".into(),
            frequency: ("intel_pstate".into(), "powersave".into()),
            options: Options { governors: "performance powersave".into(), ..Options::default() },
        }
    }

    #[test]
    fn a_fast_card_needs_several_queues_and_large_buffers() {
        let found = findings(|facts| {
            let (name, bytes_per_second) = ("eth0".to_owned(), Some(3_125_000_000));
            facts.network.card =
                Some(crate::CardFacts { name, bytes_per_second, receive_queues: 1, is_steered: false });
            (facts.processors, facts.network.buffers) = (36, Some([[1, 2, 32 << 20], [3, 4, 4 << 20]]));
        });
        let [card, buffers] = &found[..] else { panic!("{found:?}") };
        assert!(
            card.2.contains("echo f,ffffffff | tee /sys/class/net/eth0/queues/rx-0/rps_cpus"),
            "{card:?}"
        );
        assert!(
            buffers.2.contains("sysctl -w 'net.ipv4.tcp_wmem=3 4 16777216'") && !buffers.2.contains("rmem")
        );
    }

    #[test]
    fn a_file_that_cant_be_used_is_an_error() {
        let found = findings(|facts| facts.file_problems.push("peer.secret.file = /x: missing".to_owned()));
        assert!(
            matches!(&found[..], [(_, Level::Error, why)] if why.contains("peer.secret.file")),
            "{found:?}"
        );
    }

    /// Applies `change` to the facts, and returns the subject, level, advice and commands of each warning and error.
    fn findings(change: impl Fn(&mut Facts)) -> Vec<(&'static str, Level, String)> {
        let mut facts = good();
        change(&mut facts);
        let bad = judge(&facts).into_iter().filter(|finding| finding.level > Level::Ok);
        bad.map(|finding| {
            (finding.subject, finding.level, finding.advice + &finding.remedy.commands.concat())
        })
        .collect()
    }

    #[test]
    fn each_fault_is_found_alone_and_with_what_to_change() {
        type Change = fn(&mut Facts);
        let disk = |facts: &mut Facts, busy, writers: &[&str]| {
            let disk = facts.disk.as_mut().unwrap();
            (disk.busy, disk.writers) = (busy, writers.iter().map(ToString::to_string).collect());
        };
        assert_eq!(findings(|_| ()), []);
        assert!(judge(&good()).iter().all(|finding| finding.remedy == Remedy::default()));
        assert_eq!(findings(|facts| disk(facts, 0.9, &["ringlog"])), [], "the broker itself may be busy");
        let cases: [(Change, &str, Level, &str); 16] = [
            (|f| f.ring_refusal = Some("seccomp".into()), "io_uring", Level::Warning, "Seccomp."),
            (|f| f.limits.open_files = 100, "open files", Level::Error, "LimitNOFILE"),
            (|f| f.limits.open_files = 4096, "open files", Level::Warning, "LimitNOFILE"),
            (|f| f.limits.locked_memory_bytes = 65_536, "locked memory", Level::Warning, "memlock=-1"),
            (|f| f.limits.locked_memory_bytes = 1 << 20, "locked memory", Level::Warning, "less than 2 MiB"),
            (|f| f.processors = 2, "processors", Level::Warning, "shards = 0"),
            (|f| f.direct_io = DirectIo::Fails("no".into()), "data directory", Level::Error, "No."),
            (|f| f.file_system = "overlay".into(), "file system", Level::Warning, "volume"),
            (|f| f.space = Some((100, 9)), "free space", Level::Warning, "retention"),
            (|f| f.clock_source = "hpet".into(), "clock source", Level::Warning, "clocksource=tsc"),
            (|f| f.clock_is_synchronized = Some(false), "clock", Level::Warning, "chrony"),
            (|f| f.memory_available_bytes = Some(1 << 29), "memory", Level::Warning, "memory.bytes"),
            (
                |f| f.swap = SwapFacts { total_bytes: 1, swappiness: 60 },
                "swap",
                Level::Warning,
                "swappiness=1",
            ),
            (|f| f.huge_pages = "never".into(), "huge pages", Level::Warning, "madvise"),
            (
                |f| f.frequency.0 = "acpi-cpufreq".into(),
                "processor frequency",
                Level::Warning,
                "echo performance",
            ),
            (
                |f| f.disk.as_mut().unwrap().scheduler = "bfq".into(),
                "disk",
                Level::Warning,
                "echo mq-deadline | tee /sys/block/sda/",
            ),
        ];
        for (change, subject, level, part) in cases {
            let found = findings(change);
            assert_eq!(found.len(), 1, "{subject}: {found:?}");
            assert!((found[0].0, found[0].1) == (subject, level) && found[0].2.contains(part), "{found:?}");
        }
        let shared = findings(|facts| disk(facts, 0.5, &["postgres", "ringlog"]));
        assert!(shared[0].2.starts_with("postgres writes"), "{shared:?}");
    }

    #[test]
    fn the_lack_of_io_uring_is_an_error_only_if_the_setting_demands_it() {
        let levels = |backend| -> Vec<_> {
            let found = findings(|facts| {
                (facts.backend, facts.ring_refusal) = (backend, Some("seccomp".into()));
                facts.limits.locked_memory_bytes = 65_536;
            });
            found.into_iter().map(|(_, level, _)| level).collect()
        };
        assert_eq!(levels(IoBackend::IoUring), [Level::Error; 2]);
        assert_eq!(levels(IoBackend::Auto), [Level::Warning; 2]);
        assert_eq!(levels(IoBackend::Epoll), []);
    }

    #[test]
    fn what_the_kernel_does_not_say_is_left_out() {
        let mut facts = good();
        facts.clock_source.clear();
        facts.frequency = Default::default();
        (facts.disk, facts.space, facts.clock_is_synchronized) = (None, None, None);
        assert_eq!(judge(&facts).len(), judge(&good()).len() - 5);
    }
}
