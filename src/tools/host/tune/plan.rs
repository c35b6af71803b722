//! Decides what to change on a machine. Only what `judge` finds wrong is changed, so `ringlog check` and `ringlog tune`
//! always agree. `docs/install.md` gives the reason for each setting.

use super::change::{Change, is_kernel_setting};
use super::snapshot::Snapshot;
use crate::facts::{Facts, parse_choice};
use crate::judge::{Finding, Level, judge};
use ringlog_rt::LARGE_RING_MEMLOCK_BYTES_MIN;

const SWAPPINESS: &str = "proc/sys/vm/swappiness";
const HUGE_PAGES: &str = "sys/kernel/mm/transparent_hugepage/enabled";
const CLOCK: &str = "sys/devices/system/clocksource/clocksource0/current_clocksource";
const CLOCKS: &str = "sys/devices/system/clocksource/clocksource0/available_clocksource";
const RING_DISABLED: &str = "proc/sys/kernel/io_uring_disabled";
const RING_GROUP: &str = "proc/sys/kernel/io_uring_group";
const OPEN_FILES_MAX: &str = "proc/sys/fs/nr_open";

/// Limits of users, which PAM sets when they log in (limits.conf(5)).
const LIMITS_FILE: &str = "etc/security/limits.d/90-ringlog.conf";
/// The file that restores settings below `/proc/sys` at each boot (sysctl.d(5)).
const SYSCTL_FILE: &str = "etc/sysctl.d/90-ringlog.conf";
/// The file that restores settings below `/sys` at each boot (tmpfiles.d(5)).
const TMPFILES_FILE: &str = "etc/tmpfiles.d/ringlog.conf";

/// Docker and Podman create these files in containers.
const CONTAINER_MARKS: [&str; 2] = [".dockerenv", "run/.containerenv"];

/// The paths that `ringlog tune` reads on every machine, regardless of its disks and processors.
pub(super) const FIXED_PATHS: [&str; 12] = [
    CONTAINER_MARKS[0],
    CONTAINER_MARKS[1],
    SWAPPINESS,
    HUGE_PAGES,
    CLOCK,
    CLOCKS,
    RING_DISABLED,
    RING_GROUP,
    OPEN_FILES_MAX,
    LIMITS_FILE,
    SYSCTL_FILE,
    TMPFILES_FILE,
];

/// The comment at the top of every file that `ringlog tune` writes.
const HEADER: &str = "# Written by `ringlog tune`. `ringlog tune --undo` removes this file.\n";

/// The limits to give the broker's user. They equal the limits in the systemd unit.
const OPEN_FILES: u64 = 1 << 20;
const LOCKED_MEMORY_KIB: u64 = 256 << 10;

const _: () = assert!(LOCKED_MEMORY_KIB << 10 >= 256 * LARGE_RING_MEMLOCK_BYTES_MIN);

/// The sysfs files needed to choose a disk's I/O scheduler.
pub(super) fn scheduler_paths(disk: &str) -> [String; 2] {
    ["scheduler", "rotational"].map(|name| format!("sys/class/block/{disk}/queue/{name}"))
}

/// The sysfs files needed to choose the governor of a cpufreq policy.
pub(super) fn governor_paths(policy: &str) -> [String; 2] {
    [GOVERNOR, GOVERNORS].map(|name| format!("{policy}/{name}"))
}

const GOVERNOR: &str = "scaling_governor";
const GOVERNORS: &str = "scaling_available_governors";

/// The user as whom the broker runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerUser {
    /// The user's name, in the form that limits.conf(5) expects.
    pub name: String,
    pub is_root: bool,
    pub group: u32,
}

/// Changes with a common purpose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    pub subject: &'static str,
    /// What is wrong now.
    pub why: &'static str,
    pub changes: Vec<Change>,
}

/// The changes that `ringlog tune` proposes for a machine, and the problems that it can't correct.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub proposals: Vec<Proposal>,
    /// Problems that no setting can correct.
    pub by_hand: Vec<Finding>,
}

impl Plan {
    pub fn changes(&self) -> impl Iterator<Item = &Change> {
        self.proposals.iter().flat_map(|proposal| &proposal.changes)
    }
}

/// Makes a plan. `earlier` lists the changes of earlier runs that weren't undone. With `persist`, kernel settings are
/// also written to files that are read at each boot.
#[must_use]
pub fn plan(facts: &Facts, now: &Snapshot, user: &BrokerUser, earlier: &[Change], persist: bool) -> Plan {
    let mut plan = Plan::default();
    plan.propose("io_uring", "The kernel refuses it to the broker's user.", ring(now, user));
    let allows_ring = !plan.proposals.is_empty();
    for finding in judge(facts).into_iter().filter(|finding| finding.level > Level::Ok) {
        match finding.subject {
            "io_uring" if allows_ring => {}
            "open files" | "locked memory" if !is_container(now) => plan.raise_limits(finding, now, user),
            subject => match remedy(subject, facts, now) {
                (_, changes) if changes.is_empty() => plan.by_hand.push(finding),
                (why, changes) => plan.propose(subject, why, changes),
            },
        }
    }
    if persist {
        let files = startup_files(now, earlier, &plan);
        plan.propose("restart", "These files keep the settings when the machine restarts.", files);
    }
    plan
}

/// Describes a subject's problem, and lists the changes that correct it. There are no changes if settings can't help.
fn remedy(subject: &str, facts: &Facts, now: &Snapshot) -> (&'static str, Vec<Change>) {
    match subject {
        "disk" => ("This scheduler delays flushes.", scheduler(facts, now)),
        "clock source" => ("Each reading of the time takes long.", clock(now)),
        "swap" => ("A shard stands still while its memory is read back.", set(now, SWAPPINESS, "1")),
        "huge pages" => ("The cache takes less of the processor with them.", set(now, HUGE_PAGES, "madvise")),
        "processor frequency" => ("The processors stay at their lowest frequency.", governors(now)),
        _ => ("", Vec::new()),
    }
}

/// Whether this is a container. There the container runtime sets the resource limits.
fn is_container(now: &Snapshot) -> bool {
    CONTAINER_MARKS.iter().any(|path| now.whole(path).is_some())
}

impl Plan {
    fn propose(&mut self, subject: &'static str, why: &'static str, changes: Vec<Change>) {
        if !changes.is_empty() {
            self.proposals.push(Proposal { subject, why, changes });
        }
    }

    /// Proposes higher resource limits. The limits file may already contain them, because they take effect only at the
    /// next login.
    fn raise_limits(&mut self, finding: Finding, now: &Snapshot, user: &BrokerUser) {
        let is_planned = self.changes().any(|change| change.path == LIMITS_FILE);
        match limits(now, user) {
            Some(_) if is_planned => {}
            Some(change) => {
                self.propose(
                    finding.subject,
                    "The user's limits are low. New ones need a new login.",
                    vec![change],
                );
            }
            None => {
                let advice =
                    format!("/{LIMITS_FILE} raises the limit of {} from the next login on.", user.name);
                self.by_hand.push(Finding { advice, ..finding });
            }
        }
    }
}

/// Proposes a kernel setting, if the setting exists and has another value.
fn set(now: &Snapshot, path: &str, to: &str) -> Vec<Change> {
    let from = parse_choice(now.text(path));
    let is_needed = !from.is_empty() && from != to;
    let change = || Change { path: path.to_owned(), from: Some(from), to: Some(to.to_owned()) };
    is_needed.then(change).into_iter().collect()
}

/// Proposes writing a configuration file, unless the file already has this content.
fn write(now: &Snapshot, path: &str, lines: &str) -> Option<Change> {
    let (from, to) = (now.whole(path).cloned(), Some(format!("{HEADER}{lines}")));
    (from != to).then(|| Change { path: path.to_owned(), from, to })
}

/// Allows io_uring for the broker's group only, because an administrator has forbidden it for a reason.
fn ring(now: &Snapshot, user: &BrokerUser) -> Vec<Change> {
    let (disabled, group) = (now.text(RING_DISABLED), now.text(RING_GROUP));
    let has_no_group = group == "-1";
    let allow_group =
        || if user.is_root { Vec::new() } else { set(now, RING_GROUP, &user.group.to_string()) };
    match disabled {
        "2" if has_no_group => [allow_group(), set(now, RING_DISABLED, "1")].concat(),
        "2" => set(now, RING_DISABLED, "1"),
        "1" if has_no_group => allow_group(),
        _ => Vec::new(),
    }
}

fn limits(now: &Snapshot, user: &BrokerUser) -> Option<Change> {
    // A limit above the kernel's maximum would keep the user from logging in.
    let open_files = now.text(OPEN_FILES_MAX).parse().map_or(OPEN_FILES, |most: u64| most.min(OPEN_FILES));
    let name = &user.name;
    let lines = format!("{name} hard nofile {open_files}\n{name} hard memlock {LOCKED_MEMORY_KIB}\n");
    write(now, LIMITS_FILE, &lines)
}

/// Chooses an I/O scheduler that doesn't delay flushes: `none` for disks without moving parts.
fn scheduler(facts: &Facts, now: &Snapshot) -> Vec<Change> {
    let Some(disk) = facts.disk.as_ref().filter(|disk| matches!(disk.scheduler.as_str(), "bfq" | "cfq"))
    else {
        return Vec::new();
    };
    let [scheduler, rotational] = scheduler_paths(&disk.name);
    let mut wanted = ["none", "mq-deadline"];
    if now.text(&rotational) == "1" {
        wanted.reverse();
    }
    let offered = |name: &&str| now.text(&scheduler).split(' ').any(|other| other == *name);
    wanted.into_iter().find(offered).map_or_else(Vec::new, |name| set(now, &scheduler, name))
}

fn clock(now: &Snapshot) -> Vec<Change> {
    // The kernel doesn't list a clock source that it has found to be unreliable.
    let offered = |name: &&str| now.text(CLOCKS).split(' ').any(|other| other == *name);
    ["tsc", "kvm-clock"].into_iter().find(offered).map_or_else(Vec::new, |name| set(now, CLOCK, name))
}

fn governors(now: &Snapshot) -> Vec<Change> {
    let powersave = now.ending(GOVERNOR).filter(|path| now.text(path) == "powersave");
    let can_change = powersave.filter(|path| {
        let offered = now.text(&path.replace(GOVERNOR, GOVERNORS));
        offered.split(' ').any(|name| name == "performance")
    });
    can_change.flat_map(|path| set(now, path, "performance")).collect()
}

/// Proposes the files that reapply all changed kernel settings at boot.
fn startup_files(now: &Snapshot, earlier: &[Change], plan: &Plan) -> Vec<Change> {
    let (mut sysctl, mut tmpfiles) = (String::new(), String::new());
    // Skip earlier changes that this plan or somebody else has overridden.
    let is_current = |change: &&Change| {
        let is_replaced = plan.changes().any(|new| new.path == change.path);
        let value = parse_choice(now.text(&change.path));
        // Keep a change whose current value is unknown (empty). This happens for a disk that no longer has the data
        // directory, because the snapshot doesn't read that disk's settings.
        !is_replaced && (value.is_empty() || Some(value) == change.to)
    };
    for Change { path, to, .. } in earlier.iter().filter(is_current).chain(plan.changes()) {
        let Some(value) = to.as_ref().filter(|_| is_kernel_setting(path)) else { continue };
        match path.strip_prefix("proc/sys/") {
            Some(name) => sysctl.push_str(&format!("{} = {value}\n", name.replace('/', "."))),
            // With the minus sign, tmpfiles ignores a missing file, for example after a disk's name has changed.
            None => tmpfiles.push_str(&format!("w- /{path} - - - - {value}\n")),
        }
    }
    let files = [(SYSCTL_FILE, sysctl), (TMPFILES_FILE, tmpfiles)];
    files
        .into_iter()
        .filter(|(_, lines)| !lines.is_empty())
        .filter_map(|(path, lines)| write(now, path, &lines))
        .collect()
}
