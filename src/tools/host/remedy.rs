//! The commands with which an administrator corrects a finding. `docs/guide/install.md` gives the reason for each
//! setting.

use super::facts::{DiskFacts, Options};
use ringlog_rt::LARGE_RING_MEMLOCK_BYTES_MIN;
use serde::Serialize;
use std::fmt::Display;

/// The limits to give the broker's user. They equal the limits in the systemd unit.
const OPEN_FILES: u64 = 1 << 20;
const LOCKED_MEMORY_KIB: u64 = 256 << 10;

const _: () = assert!(LOCKED_MEMORY_KIB << 10 >= 256 * LARGE_RING_MEMLOCK_BYTES_MIN);

/// Commands for a shell of root. There are none if no setting of this machine can help.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Remedy {
    pub commands: Vec<String>,
    /// These commands repeat the change whenever the machine starts. Empty if the change lasts by itself.
    pub lasting_commands: Vec<String>,
}

impl Remedy {
    /// Sets values below `/proc/sys`, which sysctl.d(5) restores.
    fn sysctl<T: Display>(settings: &[(&str, T)]) -> Self {
        let now = |(name, value): &(&str, T)| match format!("{name}={value}") {
            several if several.contains(' ') => format!("sysctl -w '{several}'"),
            one => format!("sysctl -w {one}"),
        };
        let lasting =
            |(name, value): &(&str, T)| format!("echo '{name} = {value}' >> /etc/sysctl.d/90-ringlog.conf");
        Remedy {
            commands: settings.iter().map(now).collect(),
            lasting_commands: settings.iter().map(lasting).collect(),
        }
    }

    /// Writes the first of the wanted words that the kernel offers to files below `/sys`, which tmpfiles.d(5) restores.
    fn choose(path: &str, wanted: &[&str], offered: &str) -> Self {
        let Some(word) = wanted.iter().find(|word| offered.split(' ').any(|it| it == **word)) else {
            return Remedy::default();
        };
        Remedy {
            commands: vec![format!("echo {word} | tee {path}")],
            // With the minus sign, tmpfiles ignores a missing file, for example after a disk's name has changed.
            lasting_commands: vec![format!(
                "echo 'w- {path} - - - - {word}' >> /etc/tmpfiles.d/ringlog.conf"
            )],
        }
    }

    /// Raises a hard limit of the broker's user from its next login on. limits.conf(5) takes `:ID` for a user.
    fn limit(options: &Options, name: &str, value: u64) -> Self {
        let command = format!(
            "echo ':{} hard {name} {value}' >> /etc/security/limits.d/90-ringlog.conf",
            options.user.0
        );
        Remedy { commands: Vec::from_iter((!options.is_container).then_some(command)), ..Remedy::default() }
    }
}

/// Allows io_uring only to the group of the broker's user, because an administrator has forbidden it for a reason.
pub(super) fn ring(options: &Options) -> Remedy {
    let (user, group) = options.user;
    let needs_group = options.ring_disabled > 0 && !options.has_ring_group && user != 0;
    let group = needs_group.then_some(("kernel.io_uring_group", group));
    let disabled = (options.ring_disabled > 1).then_some(("kernel.io_uring_disabled", 1));
    Remedy::sysctl(&Vec::from_iter(group.into_iter().chain(disabled)))
}

pub(super) fn open_files(options: &Options) -> Remedy {
    // A limit above the kernel's maximum would keep the user from logging in.
    Remedy::limit(options, "nofile", options.open_files_max.unwrap_or(OPEN_FILES).min(OPEN_FILES))
}

pub(super) fn locked_memory(options: &Options) -> Remedy {
    Remedy::limit(options, "memlock", LOCKED_MEMORY_KIB)
}

/// Chooses a scheduler that doesn't delay flushes: `none` for disks without moving parts.
pub(super) fn scheduler(disk: &DiskFacts) -> Remedy {
    let wanted = if disk.is_rotational { ["mq-deadline", "none"] } else { ["none", "mq-deadline"] };
    Remedy::choose(&format!("/sys/block/{}/queue/scheduler", disk.name), &wanted, &disk.schedulers)
}

pub(super) fn clock_source(options: &Options) -> Remedy {
    let path = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
    Remedy::choose(path, &["tsc", "kvm-clock"], &options.clock_sources)
}

pub(super) fn time_service() -> Remedy {
    Remedy { commands: vec!["timedatectl set-ntp true".to_owned()], ..Remedy::default() }
}

pub(super) fn swappiness() -> Remedy {
    Remedy::sysctl(&[("vm.swappiness", 1)])
}

/// Lets all processors work on the packets of a card with one queue (Documentation/networking/scaling.rst).
pub(super) fn steering(card: &str, processors: u16) -> Remedy {
    let words = (0..processors.div_ceil(32))
        .rev()
        .map(|nth| format!("{:x}", (1_u64 << (processors - 32 * nth).min(32)) - 1));
    let mask = Vec::from_iter(words).join(",");
    Remedy::choose(&format!("/sys/class/net/{card}/queues/rx-0/rps_cpus"), &[&mask], &mask)
}

/// Raises the largest sizes of the buffers for receiving and for sending.
pub(super) fn socket_buffers(buffers: [[u64; 3]; 2], bytes: u64) -> Remedy {
    let all = ["net.ipv4.tcp_rmem", "net.ipv4.tcp_wmem"]
        .into_iter()
        .zip(buffers)
        .filter(|(_, sizes)| sizes[2] < bytes);
    Remedy::sysctl(&Vec::from_iter(
        all.map(|(name, [least, first, _])| (name, format!("{least} {first} {bytes}"))),
    ))
}

pub(super) fn huge_pages() -> Remedy {
    Remedy::choose("/sys/kernel/mm/transparent_hugepage/enabled", &["madvise"], "madvise")
}

pub(super) fn governor(options: &Options) -> Remedy {
    Remedy::choose(
        "/sys/devices/system/cpu/cpufreq/policy*/scaling_governor",
        &["performance"],
        &options.governors,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn io_uring_is_allowed_only_to_the_group_of_the_broker() {
        let commands = |ring_disabled, has_ring_group, user| {
            ring(&Options { ring_disabled, has_ring_group, user: (user, 78), ..Options::default() }).commands
        };
        let (group, disabled) =
            ("sysctl -w kernel.io_uring_group=78", "sysctl -w kernel.io_uring_disabled=1");
        assert_eq!(commands(2, false, 77), [group, disabled]);
        assert_eq!(commands(1, false, 77), [group]);
        assert_eq!([commands(2, true, 77), commands(2, false, 0)], [[disabled]; 2]);
        assert!(commands(1, true, 77).is_empty(), "another group would lose io_uring");
        assert!(commands(0, false, 77).is_empty(), "the setting isn't the reason");
    }

    #[test]
    fn only_what_the_kernel_offers_is_chosen() {
        let clock =
            |offered: &str| clock_source(&Options { clock_sources: offered.into(), ..Options::default() });
        assert!(clock("kvm-clock hpet").commands[0].starts_with("echo kvm-clock | tee /sys/"));
        assert!(
            clock("kvm-clock tsc").lasting_commands[0].contains("current_clocksource - - - - tsc' >> /etc/")
        );
        assert_eq!(clock("tsc-early hpet"), Remedy::default());
    }

    #[test]
    fn a_limit_stays_within_the_maximum_of_the_kernel_and_is_left_to_a_container_runtime() {
        let options = Options { user: (77, 78), open_files_max: Some(500_000), ..Options::default() };
        assert!(
            open_files(&options).commands[0].starts_with("echo ':77 hard nofile 500000' >> /etc/security/")
        );
        assert_eq!(open_files(&Options { is_container: true, ..options }), Remedy::default());
    }
}
