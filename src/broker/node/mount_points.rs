//! Tells a mount point without its disk from a new directory. A single broker has no other node that could tell it.

use std::path::{Path, PathBuf};

/// Call this before a data directory is created.
///
/// # Errors
/// The directory belongs on a disk that `/etc/fstab` names, and that isn't mounted.
#[expect(clippy::disallowed_methods, reason = "runs once at the start, before the shards")]
pub(crate) fn require_disk(dir: &Path) -> Result<(), String> {
    let read = |path| std::fs::read_to_string(path).ok();
    let Some((wanted, mounted)) = read("/etc/fstab").zip(read("/proc/self/mounts")) else { return Ok(()) };
    let Some(point) = missing_mount(dir, &wanted, &mounted) else { return Ok(()) };
    Err(format!(
        "data directory {} is empty, and the disk that /etc/fstab names for {} isn't mounted. Mount it, or remove that entry",
        dir.display(),
        point.display()
    ))
}

fn missing_mount(dir: &Path, wanted: &str, mounted: &str) -> Option<PathBuf> {
    let dir = std::path::absolute(dir).ok()?.ancestors().find_map(|it| it.canonicalize().ok())?;
    // A disk that is mounted further down has the directory, whatever is missing above it. A chroot may list no root.
    let holder = mount_points(mounted).filter(|it| dir.starts_with(it)).max().unwrap_or_else(|| "/".into());
    let is_missing = |it: &PathBuf| dir.starts_with(it) && !holder.starts_with(it);
    // Resolving the other entries could hang on their disks.
    mount_points(wanted).find(is_missing)
}

/// The second column of a table in the format of `fstab`.
fn mount_points(table: &str) -> impl Iterator<Item = PathBuf> {
    let entries = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    entries.filter_map(|line| line.split_whitespace().nth(1)).map(|it| it.replace("\\040", " ").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_mount_that_would_have_the_directory_counts() {
        let missing = |wanted, mounted| missing_mount(Path::new("/proc/sys/new/data"), wanted, mounted);
        let wanted = "a / ext4\n# b /proc/sys xfs\nc none swap\nd /mnt xfs\ne /proc/ xfs defaults,nofail";
        assert_eq!(missing(wanted, "a / ext4"), Some("/proc".into()));
        assert_eq!(missing(wanted, "a / ext4\ne /proc xfs"), None);
        assert_eq!(missing(wanted, "f /proc/sys xfs"), None);
        assert_eq!(missing("a / ext4", ""), None);
    }
}
