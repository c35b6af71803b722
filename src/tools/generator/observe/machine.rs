//! Describes the machine that a run was made on, for its report.
#![expect(
    clippy::disallowed_methods,
    reason = "/proc and /sys are read before and after a run, not by a shard"
)]

/// Properties of the machine that may explain a result.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MachineInfo {
    /// CPU model.
    pub processor: String,
    /// The CPUs that this process may use, and all that are online: `0-3 of 0-7`.
    pub processors: String,
    /// CPU frequency governor; `unknown` if the kernel doesn't report one.
    pub governor: String,
    /// Kernel release.
    pub kernel: String,
    pub memory_bytes: u64,
    /// Host name.
    pub host: String,
    /// Load averages when the machine was examined.
    pub load: String,
    /// Programs with the same ID share a kernel, and so a clock.
    pub boot_id: String,
    /// The kernel's bound on the error of its clock; `None` if the clock isn't synchronized.
    pub clock_error: Option<std::time::Duration>,
}

impl MachineInfo {
    /// Examines this machine. Values that can't be read are empty.
    #[must_use]
    pub fn read() -> Self {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let line = |path: &str| read(path).trim().to_owned();
        let cpuinfo = read("/proc/cpuinfo");
        let status = read("/proc/self/status");
        let online = line("/sys/devices/system/cpu/online");
        let allowed = field(&status, "Cpus_allowed_list");
        let governor = line("/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor");
        MachineInfo {
            // Arm has numbers instead of a name.
            processor: Some(field(&cpuinfo, "model name")).filter(|name| !name.is_empty()).unwrap_or_else(
                || {
                    format!(
                        "Arm {}, part {}",
                        field(&cpuinfo, "CPU implementer"),
                        field(&cpuinfo, "CPU part")
                    )
                },
            ),
            processors: format!("{allowed} of {online}"),
            governor: if governor.is_empty() { "unknown".to_owned() } else { governor },
            kernel: line("/proc/sys/kernel/osrelease"),
            memory_bytes: memory(&read("/proc/meminfo")),
            host: line("/proc/sys/kernel/hostname"),
            boot_id: line("/proc/sys/kernel/random/boot_id"),
            clock_error: ringlog_rt::clock_error_max(),
            load: line("/proc/loadavg"),
        }
    }
}

/// The value of the first line `NAME: VALUE`.
fn field(text: &str, name: &str) -> String {
    let lines = text.lines().filter_map(|line| line.split_once(':'));
    let mut values = lines.filter(|(key, _)| key.trim() == name).map(|(_, value)| value.trim().to_owned());
    values.next().unwrap_or_default()
}

fn memory(meminfo: &str) -> u64 {
    let kib = field(meminfo, "MemTotal");
    kib.split_whitespace().next().and_then(|number| number.parse::<u64>().ok()).unwrap_or(0) * 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found() {
        assert_eq!(field("model name\t: X 9\nmodel name\t: Y\n", "model name"), "X 9");
        assert_eq!(memory("MemTotal:       16 kB\nMemFree: 1 kB\n"), 16 * 1024);
        assert_eq!(memory(""), 0);
    }

    #[test]
    fn this_machine_has_a_kernel() {
        let machine = MachineInfo::read();
        assert!(!machine.kernel.is_empty() && machine.memory_bytes > 0);
    }
}
