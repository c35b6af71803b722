//! Recognizes a node's directories by their IDs, wherever they are mounted.
//!
//! Each directory stores its own ID, and the list of all directories that the node has used. So any one directory tells
//! that another one is missing. A node that has only ever had one directory stores no list.

use ringlog_base::Order;
use ringlog_metrics::dirs::Absence;
use std::fmt;

/// The list forgets the oldest of the removed directories beyond this number of entries.
const ENTRIES_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    Present,
    /// The directory may be behind a configured path that is offline.
    Missing,
    /// Every configured path has another directory.
    Removed,
}

const PRESENCES: [(Presence, &str); 3] =
    [(Presence::Present, "present"), (Presence::Missing, "missing"), (Presence::Removed, "removed")];

#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    id: u64,
    presence: Presence,
    /// The last start that has used the directory.
    generation: u64,
    /// Where the directory was seen last.
    path: String,
}

/// What one directory stores. Its text form is the content of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    id: u64,
    /// The same in all directories that were used together.
    set: u64,
    /// Rises with each start.
    generation: u64,
    /// A directory that was away comes after those that have stayed, which know more of the last run.
    entries: Vec<Entry>,
}

impl Membership {
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let mut number = |name: &str| u64::from_str_radix(lines.next()?.strip_prefix(name)?, 16).ok();
        let (id, set, generation) = (number("id ")?, number("set ")?, number("generation ")?);
        let entry = |line: &str| {
            let mut words = line.splitn(4, ' ');
            let (id, word) = (u64::from_str_radix(words.next()?, 16).ok()?, words.next()?);
            let (presence, _) = PRESENCES.into_iter().find(|(_, name)| *name == word)?;
            let generation = u64::from_str_radix(words.next()?, 16).ok()?;
            Some(Entry { id, presence, generation, path: words.next()?.to_owned() })
        };
        Some(Membership { id, set, generation, entries: lines.map(entry).collect::<Option<_>>()? })
    }
}

impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "id {:016x}\nset {:016x}\ngeneration {:x}", self.id, self.set, self.generation)?;
        for Entry { id, presence, generation, path } in &self.entries {
            let name = PRESENCES.iter().find(|(it, _)| it == presence).map_or("", |(_, name)| name);
            writeln!(f, "{id:016x} {name} {generation:x} {path}")?;
        }
        Ok(())
    }
}

/// What a start finds at a configured path.
#[derive(Clone, Debug)]
pub enum Found {
    /// A directory of this node. It has no membership if it was the only directory so far.
    Used(Option<Membership>),
    /// No directory of any node. The operator may have confirmed that this is a new disk.
    Empty { is_confirmed: bool },
    /// The reason why the path can't be used.
    Unusable(String),
}

#[derive(Debug, PartialEq, Eq)]
pub struct Admission {
    /// The indexes of the paths to use, in the order of the list, each with what it has to store.
    pub used: Vec<(usize, Membership)>,
    /// The indexes of the other paths, each with the reason.
    pub offline: Vec<(usize, String)>,
    pub absence: Absence,
}

/// Decides which paths a node uses. `new_id` draws a random number.
///
/// # Errors
/// The node must not start. The text is for the operator.
pub fn admit(paths: &[(String, Found)], new_id: &mut dyn FnMut() -> u64) -> Result<Admission, String> {
    let members = members(paths)?;
    let newest = members.iter().map(|(_, it)| *it).max_by_key(|it| it.generation);
    let known = newest.map_or(&[][..], |it| &it.entries);
    let is_member = |entry: &Entry| members.iter().any(|(_, own)| own.id == entry.id);
    // The replicas of a removed directory were copied again, and their newer logs may be in a directory that is gone now.
    let successor = |id: u64| {
        let own = known.iter().find(|it| it.id == id && it.presence == Presence::Removed)?;
        known.iter().find(|it| !is_member(it) && it.generation > own.generation)
    };
    let absent: Vec<&Entry> =
        known.iter().filter(|it| !is_member(it) || successor(it.id).is_some()).collect();
    let (mut used, mut offline) = (Vec::new(), Vec::new());
    for (index, (path, found)) in paths.iter().enumerate() {
        let expected = absent.iter().find(|it| it.path == *path);
        let expected = expected.or_else(|| absent.iter().find(|it| it.presence != Presence::Removed));
        match (found, expected) {
            (Found::Unusable(why), _) => offline.push((index, why.clone())),
            (Found::Empty { is_confirmed: false }, Some(it)) => {
                offline.push((index, empty_instead_of(path, it)))
            }
            (Found::Used(Some(own)), _) => match successor(own.id) {
                Some(newer) => offline.push((index, outdated(path, newer))),
                None => used.push((index, own.id)),
            },
            (Found::Used(None) | Found::Empty { .. }, _) => used.push((index, new_id())),
        }
    }
    // The paths that can't be read may have all the data, so a new node must not begin beside them.
    if !offline.is_empty() && !paths.iter().any(|(_, found)| matches!(found, Found::Used(_))) {
        let reasons: Vec<_> =
            offline.iter().map(|(index, why)| format!("{}: {why}", paths[*index].0)).collect();
        return Err(format!("no log directory has this node's data; {}", reasons.join("; ")));
    }
    used.order_by_key(|(index, id)| match known.iter().position(|it| it.id == *id) {
        Some(at) if known[at].presence == Presence::Present => (0, at),
        None => (1, usize::from(matches!(paths[*index].1, Found::Empty { .. }))),
        Some(at) => (2, at),
    });
    let (set, generation) = newest.map_or_else(|| (new_id(), 1), |it| (it.set, it.generation + 1));
    let present = used.iter().map(|&(index, id)| Entry {
        id,
        presence: Presence::Present,
        generation,
        path: paths[index].0.clone(),
    });
    let gone = absent.iter().map(|it| match offline.is_empty() || it.presence == Presence::Removed {
        true => Entry { presence: Presence::Removed, ..(*it).clone() },
        false => Entry { presence: Presence::Missing, ..(*it).clone() },
    });
    let entries: Vec<Entry> = present.chain(gone).take(ENTRIES_MAX).collect();

    let absence_of =
        |it: &&Entry| if it.presence == Presence::Removed { Absence::Old } else { Absence::Recent };
    let absence = absent.iter().map(absence_of).max().unwrap_or(Absence::None);
    let used = used
        .into_iter()
        .map(|(index, id)| (index, Membership { id, set, generation, entries: entries.clone() }));
    Ok(Admission { used: used.collect(), offline, absence })
}

/// The paths that have a membership.
fn members(paths: &[(String, Found)]) -> Result<Vec<(&str, &Membership)>, String> {
    let mut members: Vec<(&str, &Membership)> = Vec::new();
    for (path, found) in paths {
        let Found::Used(Some(own)) = found else { continue };
        if let Some((other, _)) = members.iter().find(|(_, it)| it.id == own.id) {
            return Err(format!(
                "log.dirs: {other} and {path} are the same directory, or copies of it; name only one"
            ));
        }
        if let Some((other, _)) = members.iter().find(|(_, it)| it.set != own.set) {
            return Err(format!(
                "log.dirs: {other} and {path} were never used together. If the node was once started without its disks \
                 mounted, unmount the disks and delete what it has written to the mount points"
            ));
        }
        members.push((path, own));
    }
    Ok(members)
}

fn outdated(path: &str, newer: &Entry) -> String {
    format!(
        "its logs may be outdated, because the disk that was at {} has been used without it, and is missing now. Bring that \
         disk back. If it is lost, empty this directory, and run `ringlog disk format {path}`",
        newer.path
    )
}

fn empty_instead_of(path: &str, expected: &Entry) -> String {
    format!(
        "it is empty, and the disk that was at {} is missing. Mount that disk. If this is a new disk, run \
         `ringlog disk format {path}`",
        expected.path
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY: Found = Found::Empty { is_confirmed: false };

    /// Starts a node, and returns what its paths have afterwards.
    fn start(paths: &[(&str, &Found)]) -> Result<(Admission, Vec<Found>), String> {
        static NEXT: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(1);
        let paths: Vec<_> =
            paths.iter().map(|(path, found)| ((*path).to_owned(), (*found).clone())).collect();
        let admission = admit(&paths, &mut || NEXT.fetch_add(1, std::sync::atomic::Ordering::Relaxed))?;
        let mut after: Vec<Found> = paths.into_iter().map(|(_, found)| found).collect();
        for (index, membership) in &admission.used {
            after[*index] = Found::Used(Membership::parse(&membership.to_string()));
        }
        Ok((admission, after))
    }

    fn used(admission: &Admission) -> Vec<usize> {
        admission.used.iter().map(|(index, _)| *index).collect()
    }

    fn pair() -> Vec<Found> {
        start(&[("/a", &EMPTY), ("/b b", &EMPTY)]).unwrap().1
    }

    #[test]
    fn a_directory_is_added_and_mount_points_are_swapped() {
        let (added, dirs) = start(&[("/new", &EMPTY), ("/a", &Found::Used(None))]).unwrap();
        assert_eq!((used(&added), added.absence), (vec![1, 0], Absence::None));
        let (swapped, _) = start(&[("/new", &dirs[1]), ("/a", &dirs[0])]).unwrap();
        assert_eq!((used(&swapped), swapped.absence), (vec![0, 1], Absence::None));
    }

    #[test]
    fn an_empty_mount_point_is_no_new_disk_until_the_operator_says_so() {
        let mut dirs = pair();
        for path in ["/b b", "/elsewhere", "/b b"] {
            let (admission, after) = start(&[("/a", &dirs[0]), (path, &EMPTY)]).unwrap();
            assert_eq!(used(&admission), [0]);
            assert!(admission.offline[0].1.contains("was at /b b is missing"));
            dirs = after;
        }
        let (replaced, _) =
            start(&[("/a", &dirs[0]), ("/b b", &Found::Empty { is_confirmed: true })]).unwrap();
        assert_eq!((used(&replaced), replaced.absence), (vec![0, 1], Absence::Recent));
    }

    #[test]
    fn a_directory_that_has_left_the_configuration_is_remembered_and_returns_last() {
        let dirs = pair();
        let (alone, after) = start(&[("/b b", &dirs[1])]).unwrap();
        assert!(alone.absence == Absence::Recent && alone.offline.is_empty());
        assert_eq!(start(&[("/b b", &after[0])]).unwrap().0.absence, Absence::Old);
        assert_eq!(used(&start(&[("/a", &EMPTY), ("/b b", &after[0]), ("/c", &EMPTY)]).unwrap().0), [1, 2]);
        let (back, _) = start(&[("/a", &dirs[0]), ("/b b", &after[0])]).unwrap();
        assert_eq!((used(&back), back.absence), (vec![1, 0], Absence::None));
    }

    #[test]
    fn a_removed_directory_does_not_stand_in_for_one_that_was_used_after_it() {
        let (_, all) = start(&[("/a", &EMPTY), ("/b", &EMPTY), ("/c", &EMPTY)]).unwrap();
        let (_, later) = start(&[("/b", &all[1]), ("/c", &all[2])]).unwrap();
        let mut kept = later[1].clone();
        for _ in 0..2 {
            let (admission, after) = start(&[("/a", &all[0]), ("/c", &kept)]).unwrap();
            assert_eq!(used(&admission), [1]);
            assert!(admission.offline[0].1.contains("was at /b has been used without it"));
            kept = after[1].clone();
        }
        assert_eq!(used(&start(&[("/a", &all[0]), ("/b", &later[0]), ("/c", &kept)]).unwrap().0), [2, 1, 0]);
        // Directories that have left together return one by one.
        let (_, alone) = start(&[("/c", &all[2])]).unwrap();
        assert_eq!(used(&start(&[("/a", &all[0]), ("/c", &alone[0])]).unwrap().0), [1, 0]);
    }

    #[test]
    fn doubtful_directories_stop_the_start() {
        let (dirs, others, broken) = (pair(), pair(), Found::Unusable("I/O error".to_owned()));
        assert!(start(&[("/a", &dirs[0]), ("/c", &dirs[0])]).unwrap_err().contains("same directory"));
        assert!(start(&[("/a", &dirs[0]), ("/c", &others[1])]).unwrap_err().contains("never used together"));
        assert!(start(&[("/a", &broken), ("/c", &EMPTY)]).unwrap_err().contains("/a: I/O error"));
    }
}
