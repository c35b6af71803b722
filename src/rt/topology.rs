//! Chooses a processor for each shard, from what the kernel says about cores, NUMA nodes and interrupts.
//!
//! The first shards own the partitions, and every record passes through one of them. So they get the best places: a physical core
//! of their own, on the disks' NUMA node, without the interrupts of a disk or a network card. A pinned shard is the first to touch
//! its memory, so the kernel takes that memory from the shard's node.
#![expect(clippy::disallowed_methods, reason = "the kernel is asked before any shard runs")]
#![expect(unsafe_code, reason = "the thread's CPU set has no safe wrapper in std")]

use ringlog_base::{Order, SortedSet};
use ringlog_conf::processor_list;
use std::fs;
use std::mem::MaybeUninit;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const CALLING_THREAD: libc::pid_t = 0;

/// What matters about one processor. Whatever the kernel hides counts as unremarkable.
#[derive(Clone, Copy, Debug)]
pub(super) struct Processor {
    id: usize,
    /// The lowest processor of the same physical core.
    core: usize,
    /// Whether the disks are attached to other NUMA nodes.
    is_far: bool,
    takes_interrupts: bool,
}

/// The processor for each shard, in shard order. With more shards than processors, the order begins again.
pub(super) fn in_shard_order(mut processors: Vec<Processor>, owners: u16) -> Vec<usize> {
    let loud_cores: SortedSet<usize> =
        processors.iter().filter(|it| it.takes_interrupts).map(|it| it.core).collect();
    processors.order_by_key(|it| (it.is_far, loud_cores.contains(&it.core), it.takes_interrupts, it.id));
    let mut cores = SortedSet::new();
    let (firsts, mut siblings): (Vec<Processor>, Vec<_>) =
        processors.iter().partition(|it| cores.insert(it.core));
    // If some processors stay without a shard, they should be those that share a core with an owner.
    let has_owner = |core| firsts.iter().take(owners.into()).any(|it| it.core == core);
    siblings.order_by_key(|it| has_owner(it.core));
    firsts.iter().chain(&siblings).map(|it| it.id).collect()
}

/// Describes processors, for a broker with these log directories.
pub(super) fn describe(ids: &[usize], dirs: impl Iterator<Item = PathBuf>) -> Vec<Processor> {
    let numbers = dirs
        .filter_map(|dir| fs::metadata(dir).ok())
        .map(|it| (libc::major(it.dev()), libc::minor(it.dev())));
    Kernel(Path::new("/")).describe(ids, &numbers.collect::<Vec<_>>())
}

/// The number of physical cores among the processors that this process may use.
#[must_use]
pub fn physical_cores() -> usize {
    describe(&allowed_processors(), std::iter::empty())
        .iter()
        .map(|it| it.core)
        .collect::<SortedSet<_>>()
        .len()
}

/// The directory that has `sys` and `proc`.
struct Kernel<'a>(&'a Path);

impl Kernel<'_> {
    /// `disks` are the major and minor numbers of block devices.
    fn describe(&self, ids: &[usize], disks: &[(u32, u32)]) -> Vec<Processor> {
        let disks = disks.iter().map(|(major, minor)| self.0.join(format!("sys/dev/block/{major}:{minor}")));
        let disks: Vec<PathBuf> = disks.flat_map(|disk| adapters(&disk)).collect();
        let near: SortedSet<usize> =
            disks.iter().flat_map(|disk| read_list(&disk.join("local_cpulist"))).collect();
        let cards = entries(&self.0.join("sys/class/net")).flat_map(|card| adapters(&card));
        let loud: SortedSet<usize> = cards.chain(disks).flat_map(|it| self.interrupted_by(&it)).collect();
        let describe = |&id: &usize| {
            let siblings =
                self.0.join(format!("sys/devices/system/cpu/cpu{id}/topology/thread_siblings_list"));
            let core = read_list(&siblings).first().copied().unwrap_or(id);
            Processor { id, core, is_far: !near.contains(&id), takes_interrupts: loud.contains(&id) }
        };
        ids.iter().map(describe).collect()
    }

    fn interrupted_by(&self, adapter: &Path) -> Vec<usize> {
        let numbers = entries(&adapter.join("msi_irqs")).filter_map(|it| it.file_name().map(PathBuf::from));
        numbers
            .flat_map(|irq| read_list(&self.0.join("proc/irq").join(irq).join("effective_affinity_list")))
            .collect()
    }
}

/// The PCI devices behind a disk or a network interface. A RAID or a logical volume has those of its members.
fn adapters(device: &Path) -> Vec<PathBuf> {
    let Ok(device) = device.canonicalize() else { return Vec::new() };
    let own = device.ancestors().find(|it| it.join("local_cpulist").exists()).map(Path::to_owned);
    entries(&device.join("slaves")).flat_map(|member| adapters(&member)).chain(own).collect()
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn read_list(file: &Path) -> Vec<usize> {
    fs::read_to_string(file).ok().and_then(|text| processor_list(&text)).unwrap_or_default()
}

/// The processors that the calling thread may use, in ascending order.
pub(super) fn allowed_processors() -> Vec<usize> {
    let mut set = MaybeUninit::<libc::cpu_set_t>::zeroed();
    // SAFETY: the call fills a set of the size passed to it; a set of all zeros is valid as well.
    let set = unsafe {
        libc::sched_getaffinity(CALLING_THREAD, size_of::<libc::cpu_set_t>(), set.as_mut_ptr());
        set.assume_init()
    };
    let count = usize::try_from(libc::CPU_SETSIZE).unwrap_or(0);
    // SAFETY: `processor` is below CPU_SETSIZE.
    (0..count).filter(|&processor| unsafe { libc::CPU_ISSET(processor, &set) }).collect()
}

/// Keeps all threads of this process, and those that they start later, on some processors.
///
/// # Errors
/// The number of a processor that this process may not use.
pub fn restrict_processors(processors: &[usize]) -> Result<(), usize> {
    let allowed = allowed_processors();
    processors.iter().find(|it| !allowed.contains(it)).map_or(Ok(()), |forbidden| Err(*forbidden))?;
    let threads =
        entries(Path::new("/proc/self/task")).filter_map(|it| it.file_name()?.to_str()?.parse().ok());
    threads.chain([CALLING_THREAD]).for_each(|thread| set_affinity(thread, processors));
    Ok(())
}

/// Pins the calling thread to one of `allowed_processors()`.
pub(super) fn pin_thread(processor: usize) {
    set_affinity(CALLING_THREAD, &[processor]);
}

fn set_affinity(thread: libc::pid_t, processors: &[usize]) {
    // SAFETY: all zeros is an empty set, `CPU_SET` checks its index, and the kernel only reads the set. If the call
    // fails, the thread stays where it may run.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        processors.iter().for_each(|processor| libc::CPU_SET(*processor, &mut set));
        libc::sched_setaffinity(thread, size_of::<libc::cpu_set_t>(), &raw const set);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Scratch;

    /// Two sockets with two cores each. Processors `n` and `n + 4` share a core.
    struct Machine(Scratch);

    impl Machine {
        fn new(name: &str) -> Self {
            let machine = Machine(Scratch::new(name));
            for id in 0..8 {
                let path = format!("sys/devices/system/cpu/cpu{id}/topology/thread_siblings_list");
                machine.write(&path, &format!("{},{}", id % 4, id % 4 + 4));
            }
            machine
        }

        fn place(&self, path: &str) -> PathBuf {
            let path = self.0.0.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            path
        }

        fn write(&self, path: &str, line: &str) {
            fs::write(self.place(path), format!("{line}\n")).unwrap();
        }

        fn link(&self, path: &str, device: &str) {
            self.write(&format!("sys/devices/{device}/uevent"), "");
            std::os::unix::fs::symlink(self.0.0.join("sys/devices").join(device), self.place(path)).unwrap();
        }

        fn adapter(&self, name: &str, near: &str, irq: u32, interrupted: &str) {
            self.write(&format!("sys/devices/{name}/local_cpulist"), near);
            self.write(&format!("sys/devices/{name}/msi_irqs/{irq}"), "msix");
            self.write(&format!("proc/irq/{irq}/effective_affinity_list"), interrupted);
        }

        fn order(&self, ids: &[usize], owners: u16) -> Vec<usize> {
            in_shard_order(Kernel(&self.0.0).describe(ids, &[(259, 1)]), owners)
        }
    }

    const ALL: [usize; 8] = [0, 1, 2, 3, 4, 5, 6, 7];

    #[test]
    fn owners_get_whole_cores_and_their_siblings_come_last() {
        let machine = Machine::new("topology-cores");
        assert_eq!(machine.order(&ALL, 2), [0, 1, 2, 3, 6, 7, 4, 5]);
        assert_eq!(machine.order(&[1, 5, 6], 2), [1, 6, 5]);
    }

    #[test]
    fn owners_are_near_the_disk_and_away_from_interrupts() {
        let machine = Machine::new("topology-disk");
        machine.adapter("pci1", "2-3,6-7", 40, "6");
        machine.link("sys/dev/block/259:1", "pci1/nvme/nvme0/nvme0n1/nvme0n1p1");
        assert_eq!(machine.order(&ALL, 1)[..4], [3, 2, 0, 1]);
        machine.adapter("pci0", "0-1,4-5", 50, "0");
        machine.link("sys/class/net/eth0", "pci0/net/eth0");
        assert_eq!(machine.order(&ALL, 1)[..4], [3, 2, 1, 4]);
    }

    #[test]
    fn an_array_is_where_its_members_are() {
        let machine = Machine::new("topology-array");
        machine.adapter("pci1", "2-3,6-7", 40, "0-7");
        machine.link("sys/dev/block/259:1", "virtual/block/md0");
        machine.link("sys/devices/virtual/block/md0/slaves/nvme0n1", "pci1/nvme/nvme0/nvme0n1");
        assert_eq!(machine.order(&ALL, 2)[..4], [2, 3, 0, 1]);
    }

    #[test]
    fn a_hidden_topology_keeps_the_order() {
        assert_eq!(Machine(Scratch::new("topology-hidden")).order(&[3, 4, 9], 2), [3, 4, 9]);
    }
}
