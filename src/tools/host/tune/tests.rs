//! Plans, changes and their undoing, in a folder that looks like the root of a machine.
#![expect(clippy::disallowed_methods, reason = "the tests make their own files")]

use super::change::current;
use super::*;
use crate::{BrokerNeeds, Facts, gather_below, judge};
use std::fs;
use std::path::PathBuf;

/// The governor of the first processor.
const GOVERNOR: &str = "sys/devices/system/cpu/cpu0/cpufreq/scaling_governor";

/// The files of a machine that has every problem that `ringlog tune` can correct.
const FILES: &[(&str, &str)] = &[
    ("proc/meminfo", "MemAvailable: 99999999 kB\nSwapTotal: 1024 kB\n"),
    ("proc/self/limits", "Max open files 1024 1024 files\nMax locked memory 65536 65536 bytes\n"),
    ("proc/self/mountinfo", "1 0 8:0 / / rw - ext4 /dev/sda rw\n"),
    ("proc/sys/fs/nr_open", "500000\n"),
    ("proc/sys/kernel/io_uring_disabled", "2\n"),
    ("proc/sys/kernel/io_uring_group", "-1\n"),
    ("proc/sys/vm/swappiness", "60\n"),
    ("sys/kernel/mm/transparent_hugepage/enabled", "always madvise [never]\n"),
    ("sys/class/block/sda/stat", "1 2 3 4 5 6 7 8 0 0 11\n"),
    ("sys/class/block/sda/queue/scheduler", "mq-deadline kyber [bfq] none\n"),
    ("sys/class/block/sda/queue/rotational", "0\n"),
    ("sys/devices/system/clocksource/clocksource0/current_clocksource", "hpet\n"),
    ("sys/devices/system/clocksource/clocksource0/available_clocksource", "tsc hpet acpi_pm \n"),
    ("sys/devices/system/cpu/cpu0/cpufreq/scaling_driver", "acpi-cpufreq\n"),
    ("sys/devices/system/cpu/cpu0/cpufreq/scaling_governor", "powersave\n"),
    ("sys/devices/system/cpu/cpufreq/policy0/scaling_governor", "powersave\n"),
    ("sys/devices/system/cpu/cpufreq/policy0/scaling_available_governors", "performance powersave \n"),
    ("sys/devices/system/cpu/cpufreq/policy1/scaling_governor", "schedutil\n"),
    ("sys/devices/system/cpu/cpufreq/policy1/scaling_available_governors", "performance powersave \n"),
];

/// The root folder of a machine.
struct Machine(PathBuf);

impl Machine {
    fn new(name: &str) -> Self {
        let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../target/tune-tests").join(name);
        let _ = fs::remove_dir_all(&root);
        let machine = Machine(root);
        FILES.iter().for_each(|(path, text)| machine.write(path, text));
        machine
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn value(&self, path: &str) -> Option<String> {
        current(&self.0, path).unwrap()
    }

    fn facts(&self) -> Facts {
        let needs = BrokerNeeds {
            memory_limit_bytes: u64::MAX,
            data_dir: self.0.clone(),
            shards: 1,
            memory_bytes: 1,
            backend: ringlog_conf::IoBackend::Auto,
        };
        // Whether this process may use io_uring isn't a property of the machine under test.
        crate::facts::Facts { ring_refusal: None, ..gather_below(&self.0, &needs) }
    }

    fn plan(&self, persist: bool) -> Plan {
        let facts = self.facts();
        plan(&facts, &Snapshot::read(&self.0, &facts), &user(), &undoable(&self.0).unwrap(), persist)
    }

    fn apply(&self, persist: bool) -> Vec<Outcome> {
        let changes: Vec<Change> = self.plan(persist).changes().cloned().collect();
        apply(&self.0, &changes).unwrap()
    }

    /// All files with their texts.
    fn content(&self) -> Vec<(PathBuf, String)> {
        let (mut found, mut folders) = (Vec::new(), vec![self.0.clone()]);
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                match path.is_dir() {
                    true => folders.push(path),
                    // The kernel ends each value with a line break, and shows all choices.
                    false => found.push((path.clone(), value_in(&fs::read_to_string(&path).unwrap()))),
                }
            }
        }
        found.sort();
        found
    }
}

fn value_in(text: &str) -> String {
    crate::facts::parse_choice(text)
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn user() -> BrokerUser {
    BrokerUser { name: "kafka".to_owned(), is_root: false, group: 77 }
}

#[test]
fn everything_is_set_kept_and_put_back() {
    let machine = Machine::new("all");
    let before = machine.content();
    assert_eq!(machine.plan(true).changes().count(), 10);
    assert_eq!(machine.content(), before, "a plan changes nothing");
    assert!(machine.apply(false).iter().all(|outcome| *outcome == Outcome::Done));
    for (path, value) in [
        ("proc/sys/vm/swappiness", "1"),
        ("proc/sys/kernel/io_uring_disabled", "1"),
        ("proc/sys/kernel/io_uring_group", "77"),
        ("sys/kernel/mm/transparent_hugepage/enabled", "madvise"),
        ("sys/class/block/sda/queue/scheduler", "none"),
        ("sys/devices/system/clocksource/clocksource0/current_clocksource", "tsc"),
        ("sys/devices/system/cpu/cpufreq/policy0/scaling_governor", "performance"),
        ("sys/devices/system/cpu/cpufreq/policy1/scaling_governor", "schedutil"),
    ] {
        assert_eq!(machine.value(path).as_deref(), Some(value), "{path}");
    }
    let limits = machine.value("etc/security/limits.d/90-ringlog.conf").unwrap();
    assert!(limits.ends_with("\nkafka hard nofile 500000\nkafka hard memlock 262144\n"), "{limits}");
    // The settings can also be made permanent later.
    machine.write(GOVERNOR, "performance");
    assert_eq!(machine.plan(false).changes().count(), 0);
    assert_eq!(machine.apply(true), [Outcome::Done, Outcome::Done]);
    let sysctl = machine.value("etc/sysctl.d/90-ringlog.conf").unwrap();
    assert!(sysctl.contains("\nkernel.io_uring_disabled = 1\nvm.swappiness = 1\n"), "{sysctl}");
    let tmpfiles = machine.value("etc/tmpfiles.d/ringlog.conf").unwrap();
    assert!(tmpfiles.contains("\nw- /sys/class/block/sda/queue/scheduler - - - - none\n"), "{tmpfiles}");
    assert_eq!(machine.apply(true), [], "nothing is left to do");
    machine.write(GOVERNOR, "powersave");
    assert!(undo(&machine.0).unwrap().iter().all(|(_, outcome)| *outcome == Outcome::Done));
    assert_eq!(machine.content(), before);
    assert_eq!(undo(&machine.0), Ok(Vec::new()));
}

#[test]
fn what_others_have_changed_since_is_left_alone() {
    let machine = Machine::new("foreign");
    machine.apply(false);
    machine.write("proc/sys/vm/swappiness", "30");
    fs::remove_dir_all(machine.0.join("sys/class/block/sda")).unwrap();
    // A restart of the machine resets the setting.
    machine.write("sys/kernel/mm/transparent_hugepage/enabled", "never");
    let done = undo(&machine.0).unwrap();
    let of = |part: &str| &done.iter().find(|(change, _)| change.path.contains(part)).unwrap().1;
    assert_eq!(*of("swappiness"), Outcome::Foreign(Some("30".to_owned())));
    assert_eq!(*of("scheduler"), Outcome::Foreign(None));
    assert_eq!(*of("hugepage"), Outcome::Unchanged);
    assert_eq!(*of("io_uring_disabled"), Outcome::Done);
    assert_eq!(undoable(&machine.0), Ok(Vec::new()));
}

#[test]
fn a_failure_is_reported_with_what_was_set() {
    let machine = Machine::new("partial");
    let mut changes: Vec<Change> = machine.plan(false).changes().cloned().collect();
    // A setting that the kernel doesn't have.
    changes.insert(1, Change { path: "proc/none/x".into(), from: None, to: Some("1".into()) });
    let outcomes = apply(&machine.0, &changes).unwrap();
    let (text, failed) = outcomes_to_text(changes.iter().zip(&outcomes));
    assert_eq!((failed, outcomes.len()), (1, 9));
    assert!(
        text.contains("FAILED   /proc/none/x: No such file") && text.ends_with("8 changed, 1 failed\n"),
        "{text}"
    );
    assert!(text.contains("done     /proc/sys/vm/swappiness: 60 -> 1\n"), "{text}");
    assert_eq!(undoable(&machine.0).unwrap().len(), 8, "only what was changed is put back");
    let record = machine.0.join("var/lib/ringlog-tune.json");
    fs::write(&record, "{}").unwrap();
    assert!(undo(&machine.0).unwrap_err().starts_with("/var/lib/ringlog-tune.json: missing field"));
    assert!(apply(&machine.0, &changes).is_err(), "former values must not get lost");
}

#[test]
fn a_plan_has_only_what_is_wrong_and_possible() {
    let machine = Machine::new("plan");
    let facts = machine.facts();
    let plan_with = |texts: &[(&str, &str)]| plan(&facts, &Snapshot::of(texts), &user(), &[], false);
    let nothing_known = plan_with(&[]);
    assert_eq!(nothing_known.changes().count(), 1, "a file with limits can always be written");
    let findings = judge(&facts).into_iter().filter(|finding| !finding.advice.is_empty()).count();
    assert_eq!(nothing_known.by_hand.len(), findings - 2, "the rest is left to people");
    let target = |texts: &[(&str, &str)], path: &str| {
        let plan = plan_with(texts);
        plan.changes().find(|change| change.path == path).and_then(|change| change.to.clone())
    };
    let scheduler = "sys/class/block/sda/queue/scheduler";
    let choices = (scheduler, "[bfq] none mq-deadline");
    assert_eq!(target(&[choices], scheduler).as_deref(), Some("none"));
    let hard_disk = [choices, ("sys/class/block/sda/queue/rotational", "1")];
    assert_eq!(target(&hard_disk, scheduler).as_deref(), Some("mq-deadline"));
    assert_eq!(target(&[(scheduler, "[bfq]")], scheduler), None);
    let limits = "etc/security/limits.d/90-ringlog.conf";
    assert!(target(&[], limits).is_some());
    assert_eq!(target(&[(".dockerenv", "")], limits), None, "a container gets its limits from outside");
    let group = "proc/sys/kernel/io_uring_group";
    let ring = |disabled, id| target(&[("proc/sys/kernel/io_uring_disabled", disabled), (group, id)], group);
    assert_eq!((ring("1", "-1").as_deref(), ring("0", "-1"), ring("1", "5")), (Some("77"), None, None));
}

#[test]
fn people_see_what_changes_and_why() {
    let machine = Machine::new("text");
    let text = plan_to_text(&machine.plan(false));
    for part in [
        "swap: A shard stands still while its memory is read back.\n  /proc/sys/vm/swappiness: 60 -> 1\n",
        "/etc/security/limits.d/90-ringlog.conf: create\n      kafka hard nofile 500000\n",
    ] {
        assert!(text.contains(part), "{text}");
    }
    assert_eq!(undo_to_text(&[]), "There is nothing to undo.\n");
    machine.apply(false);
    let text = undo_to_text(&undoable(&machine.0).unwrap());
    assert!(text.contains("/etc/security/limits.d/90-ringlog.conf: remove\n"), "{text}");
    assert!(text.contains("/proc/sys/vm/swappiness: 1 -> 60\n"), "{text}");
}
