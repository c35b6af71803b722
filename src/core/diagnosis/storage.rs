//! Disks that are full, slow or broken, and logs that are damaged or have lost records.

use crate::disk_use::{DiskUse, bytes_on};
use crate::evidence::last_logged_error;
use crate::facts::{Facts, is_internal};
use crate::finding::{Finding, Kind, Level, names, size, time};
use crate::storage_work::StorageWork;
use ringlog_base::{Order, plural};
use ringlog_metrics::condition::{Condition, PartitionNames, StoreWork};
use ringlog_metrics::dirs::DirState;
use ringlog_metrics::incidents::{Incident, IncidentKind};
use ringlog_metrics::layout::{Cleanup, Topic};
use std::path::Path;

/// The percentages of free disk space below which there is a warning, and below which the problem is urgent.
const LOW_PERCENT: u64 = 10;
const URGENT_PERCENT: u64 = 5;

/// Deleting a topic's records is advised only if they take this percentage of the disk.
const HELPFUL_PERCENT: u64 = 2;

/// A broker that can't append with less than this much free space lacks space, whatever the percentage.
const SEGMENT_ROOM_BYTES: u64 = 100_000_000;

/// Inodes are scarce if less than `URGENT_PERCENT` and fewer than this number are free.
const FEW_INODES: u64 = 10_000;

/// The effect on users when a broker's replicas can't append records.
const WITHOUT_ROOM: &str = "Other in-sync replicas take over. Where there are too few, producers get errors and groups \
                            can't commit, but records can still be read.";

pub(crate) fn judge(facts: &Facts) -> Vec<Finding> {
    let mut found = Vec::new();
    for (id, conditions) in &facts.nodes {
        found.extend(space(facts, *id, conditions).map(|finding| finding.on(*id)));
        found.extend(StorageWork::of(conditions).finding(*id).map(|finding| finding.on(*id)));
        found.extend(log_dirs(*id, conditions).into_iter().map(|finding| finding.on(*id)));
        found.extend(damage(*id, conditions).into_iter().map(|finding| finding.on(*id)));
        let is_offline = |path: &str| {
            let has_path = |dir: &String| Path::new(path).starts_with(dir);
            conditions.iter().any(
                |it| matches!(it, Condition::LogDir { dir, state: DirState::Offline, .. } if has_path(dir)),
            )
        };
        let is_known = |it: &&Condition| matches!(it, Condition::DirUnusable { dir, .. } if is_offline(dir));
        let mut of_node: Vec<Finding> =
            conditions.iter().filter(|it| !is_known(it)).filter_map(|it| of_condition(*id, it)).collect();
        // Several shards report the same disk.
        of_node.order_by_key(|finding| finding.kind);
        of_node.dedup_by(|one, other| one.kind == other.kind && one.kind != Kind::RecordsLost);
        found.extend(of_node.into_iter().map(|finding| finding.on(*id)));
    }
    found
}

fn of_condition(id: i32, condition: &Condition) -> Option<Finding> {
    Some(match condition {
        Condition::DiskFailed => Kind::DiskFailed.error(
            format!("The data directory of broker {id} has failed."),
            "The broker can't use the partitions there.",
            "Look for disk errors in the broker's log and in `dmesg`, replace the disk, and restart the broker.",
        ),
        Condition::DirUnusable { dir, why } => Kind::DiskFailed.error(
            format!("Broker {id} can't create files in {dir}: {why}."),
            "The broker will fail as soon as it needs a new file there.",
            "Restore the directory, its owner and its permissions, or mount its file system for writing. `dmesg` says \
             whether an error of the disk has made it read-only.",
        ),
        Condition::DiskHangs => Kind::DiskHangs.error(
            format!("The disk of broker {id} hangs: a flush doesn't end."),
            "The broker has asked for other leaders of its partitions.",
            "Look at the device (`dmesg`, `iostat -x`). The broker goes on by itself when the disk does.",
        ),
        Condition::SlowFlushes { mean_ms } => Kind::SlowDisk.warning(
            format!("The disk of broker {id} is slow: a flush takes {mean_ms} ms on average."),
            "Producers with acks=all wait that long for every partition with a replica there.",
            format!(
                "Look what else uses the device, and at its limits (`iostat -x`), or replace it. `ringlog cluster \
                 drain {id}` moves the replicas away."
            ),
        ),
        Condition::CompactionStopped { logs } => Kind::CompactionStopped.warning(
            format!("Broker {id} no longer compacts {}: a batch can't be decoded.", plural(*logs, "log")),
            "These logs keep growing.",
            "The broker's log names them. Find the producer that wrote the batch.",
        ),
        Condition::Incident(incident) => return loss(id, incident),
        _ => return None,
    })
}

/// The findings about a broker's several directories, and about the replicas of a directory that is gone.
fn log_dirs(id: i32, conditions: &[Condition]) -> Vec<Finding> {
    let (mut found, mut offline) = (Vec::new(), PartitionNames::default());
    for condition in conditions {
        if let Condition::ReplicasOffline(PartitionNames { count, first }) = condition {
            offline.count += count;
            if offline.first.is_empty() {
                offline.first.clone_from(first);
            }
        }
    }
    for condition in conditions {
        let Condition::LogDir { dir, state, why, .. } = condition else { continue };
        match state {
            DirState::Online => {}
            DirState::Hung => found.push(hung_dir(id, dir)),
            DirState::Offline => found.push(offline_dir(id, dir, why, &offline)),
        }
    }
    if found.is_empty() && offline.count > 0 {
        found.push(Kind::DiskFailed.error(
            format!("Broker {id} no longer has the disk with its replicas of {offline}, or has an older copy of it."),
            "No other replica leads these partitions, and an empty or older log must not, because the disk may have the \
             only copy of their records.",
            "Start the brokers with their other replicas, or mount the disk and restart the broker. If its log names \
             several folders of one replica, move all but one away and restart it. To give up the records, run \
             `ringlog cluster elect --unclean`.",
        ));
    }
    found
}

fn hung_dir(id: i32, dir: &str) -> Finding {
    Kind::DiskHangs.error(
        format!("The disk with {dir} of broker {id} hangs: a flush doesn't end."),
        "Its partitions wait, unless another in-sync replica has taken over. The broker's other disks go on.",
        "Look at the device (`dmesg`, `iostat -x`). The replicas return by themselves when the disk does.",
    )
}

fn offline_dir(id: i32, dir: &str, why: &str, replicas: &PartitionNames) -> Finding {
    let named =
        if replicas.count > 0 { format!(" Its offline replicas: {replicas}.") } else { String::new() };
    Kind::DiskFailed.error(
        format!("The log directory {dir} of broker {id} is offline: {why}."),
        format!("The broker's other disks go on.{named}"),
        format!(
            "Repair or mount the disk, and restart the broker. For a new disk, run `ringlog disk format {dir}` before \
             the restart: its replicas are then copied from the other brokers."
        ),
    )
}

fn loss(id: i32, Incident { kind, name, ago_ms, .. }: &Incident) -> Option<Finding> {
    let (problem, effect, advice) = match kind {
        IncidentKind::OnlyLogMissing => (
            format!(
                "Records are lost: broker {id} had the only replica of {name}, and started without its files"
            ),
            "These partitions begin again at offset 0. Groups that had read further start over.",
            "Restore a backup, or produce the records again. `ringlog topic alter TOPIC --replicas 3` guards against \
             the next lost disk.",
        ),
        IncidentKind::AllReplicasCrashed => (
            format!("Records may be lost: all in-sync replicas of {name} crashed, and broker {id} came back"),
            "With durability=replicated, the last acknowledged records may not have been on a disk.",
            "Produce the records of the last seconds before the crash again.",
        ),
        IncidentKind::UncleanElection => (
            "Records may be lost: a replica that wasn't in sync was elected as leader".to_owned(),
            "The records that this replica lacked are gone.",
            "Produce the records again. The log of this node names the partitions.",
        ),
        _ => return None,
    };
    let advice = format!("{advice} This finding ends after an hour.");
    Some(Kind::RecordsLost.error(format!("{problem} {} ago.", time(*ago_ms)), effect, advice))
}

fn damage(id: i32, conditions: &[Condition]) -> Vec<Finding> {
    let (mut lost, mut ends, mut waiting, mut found) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for condition in conditions {
        match condition {
            Condition::RecordsLost { partition, from, upto } if from == upto => {
                ends.push(format!("{partition} on broker {id} from offset {from} on"));
            }
            Condition::RecordsLost { partition, from, upto } => {
                lost.push(format!("offsets {from} to {} of {partition} on broker {id}", upto - 1));
            }
            Condition::LogDamaged { partition } => waiting.push(format!("{partition} on broker {id}")),
            _ => {}
        }
    }
    if !lost.is_empty() {
        found.push(Kind::RecordsLost.error(
            format!("Records are lost: {}.", names(lost)),
            "They were damaged on the disk, and no other replica had them. Consumers skip these offsets.",
            "Produce them again from their source, and give the topic more replicas. Then delete the files that end \
             in .lost from the partition's directory.",
        ));
    }
    if !ends.is_empty() {
        found.push(Kind::RecordsLost.error(
            format!("Records may be lost: the former end of {}.", names(ends)),
            "The journal was damaged, and no other replica had them. New records get the same offsets, so a running \
             consumer that had read further may miss some of them.",
            "Produce the missing records again, restart such consumers, and give the topic more replicas. Then delete the \
             files that end in .lost from the partition's directory.",
        ));
    }
    if !waiting.is_empty() {
        found.push(Kind::Damage.error(
            format!("Damaged logs wait for their repair: {}.", names(waiting)),
            "Until then, this broker can't serve the damaged records.",
            "A repair takes seconds if the other replicas run, so start their brokers. The broker's log says what a \
             repair waits for.",
        ));
    }
    if conditions.contains(&Condition::DamageFound) {
        found.push(Kind::Damage.warning(
            format!("Damaged or missing files were found on broker {id}."),
            "A disk that has damaged data once often does so again.",
            "Look at the errors in the broker's log, and replace the disk unless somebody has changed the files. \
             This warning ends with the broker's next start.",
        ));
    }
    found
}

/// The finding about a broker whose fullest disk has little space, or whose replicas can't append.
fn space(facts: &Facts, id: i32, conditions: &[Condition]) -> Option<Finding> {
    let is_refusing = conditions.iter().any(|it| matches!(it, Condition::NoRoom { .. }));
    let is_low = |disk: &DiskUse| {
        disk.free_percent() < LOW_PERCENT || is_refusing && disk.free_bytes < SEGMENT_ROOM_BYTES
    };
    let Some(disk) = DiskUse::of(facts, id).filter(is_low) else {
        return no_files(facts, id, conditions, is_refusing);
    };
    let (percent, dir) = (disk.free_percent(), &disk.dir);
    let left = format!("{} left, {percent} %", size(disk.free_bytes));
    let (problem, effect) = match is_refusing {
        true => (format!("is full ({left}), so replicas there can't append"), WITHOUT_ROOM),
        false => (
            format!("is almost full ({left})"),
            "When it is full, its replicas fall out of sync, and producers get errors where no others take over.",
        ),
    };
    let (users, mut advice) = space_users(facts, &disk);
    let level = if is_refusing || percent < URGENT_PERCENT { Level::Error } else { Level::Warning };
    let mut problem = format!("The disk with {dir} of broker {id} {problem}.");
    // If the sizes of the partitions are unknown, records count as other files.
    if disk.record_bytes > 0 && disk.other_bytes > disk.total_bytes / 2 {
        problem += &format!(" Files other than records take most of it: {}.", size(disk.other_bytes));
        advice = format!(
            "Find the other files (`du -ahx {dir} | sort -h | tail`, then the rest of that file system), and move or \
             delete those that aren't the broker's. If they have to stay: {advice}"
        );
    }
    if disk.detail.is_some()
        && DiskUse::all_of(facts, id).iter().any(|other| other.free_percent() >= 2 * LOW_PERCENT)
    {
        advice = format!(
            "Another disk of the broker has room: `ringlog disk balance {id}` moves replicas there. Otherwise: {advice}"
        );
    }
    Some(Kind::DiskSpace.error(problem, format!("{effect}{users}"), advice).at(level))
}

/// The finding about a broker that can't create files although its disk has space, or soon won't be able to.
fn no_files(facts: &Facts, id: i32, conditions: &[Condition], is_refusing: bool) -> Option<Finding> {
    let inodes = conditions.iter().find_map(|condition| match *condition {
        Condition::Inodes { total, free } if free < (total / 100 * URGENT_PERCENT).min(FEW_INODES) => {
            Some((total, free))
        }
        _ => None,
    });
    if let Some((total, free)) = inodes {
        let finding = Kind::NoFiles.error(
            format!("The file system of broker {id} is running out of inodes: {free} of {total} are free."),
            if is_refusing {
                WITHOUT_ROOM
            } else {
                "Without inodes, the broker can't create partitions or segments."
            },
            "Delete small files that aren't needed (`du --inodes` finds them), or grow the file system.",
        );
        return Some(finding.at(if is_refusing { Level::Error } else { Level::Warning }));
    }
    let why = last_logged_error(
        facts,
        id,
        &["ringlog_shard_partitions::shortage", "ringlog_storage::files::reserve"],
    );
    is_refusing.then(|| {
        Kind::NoFiles.error(
            format!(
                "Broker {id} can't append: it can't create files, although its disk has space{}.",
                why.map(|why| format!(" ({why})")).unwrap_or_default()
            ),
            WITHOUT_ROOM,
            "If the process has no file descriptors left, raise its limit (`ulimit -n`, LimitNOFILE= in systemd). If \
             the error is about space, look at the quota of its user, and at `df -i`.",
        )
    })
}

/// Says what fills a broker's disk, and how to free it.
fn space_users(facts: &Facts, disk: &DiskUse) -> (String, String) {
    let topics = facts.layout.topics.iter().map(|topic| (bytes_on(disk.broker, topic), topic));
    let mut topics: Vec<_> = topics.filter(|(bytes, _)| *bytes > 0).collect();
    topics.order_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    let largest = topics.iter().take(3).map(|(bytes, topic)| format!("{} ({})", topic.name, size(*bytes)));
    let users = match topics.is_empty() {
        true => " No topic is known to have records there.".to_owned(),
        false => {
            format!(" The disk has {}. The largest topics there: {}.", disk.parts_text(), names(largest))
        }
    };
    // The advice names no topic whose records would be deleted in vain, because something else fills the disk.
    topics.retain(|(bytes, topic)| !is_internal(topic) && *bytes >= disk.total_bytes / 100 * HELPFUL_PERCENT);
    let cure = topics.iter().find_map(|(bytes, topic)| cure(facts, topic, *bytes));
    let otherwise = match topics.is_empty() {
        true => "Add space, or delete other files on that disk. No single topic takes enough of it to help.",
        false => "Add space, delete other files on that disk, or move partitions to other brokers.",
    };
    (users, cure.unwrap_or_else(|| otherwise.to_owned()))
}

/// How to free the bytes that a topic has on a disk. The total retention of a tiered topic is never named: it deletes the
/// oldest records first, and those are only in the store.
fn cure(facts: &Facts, topic: &Topic, bytes: u64) -> Option<String> {
    let (name, size) = (&topic.name, size(bytes));
    let are_uploads_stuck = facts.conditions().any(|(_, it)| {
        matches!(
            it,
            Condition::StoreFails { work: StoreWork::Upload | StoreWork::Snapshot, .. }
                | Condition::UploadBehind { .. }
        )
    });
    let warning = "Don't shorten its total retention, which would delete its history in the store.";
    Some(match topic.cleanup {
        Cleanup::Other => return None,
        Cleanup::Upload if are_uploads_stuck => format!(
            "Add space, or get the uploads going: the finding about the object store says what holds them up. Topic {name} \
             is tiered, so its records leave the disk only when they are uploaded, and then by local.retention.ms or \
             local.retention.bytes. {warning}"
        ),
        Cleanup::Upload => format!(
            "Add space, or keep less of the tiered topic {name} on the disks. `ringlog topic alter {name} --set \
             local.retention.bytes=0` frees up to {size} there, as far as it is uploaded, and loses no record. {warning}"
        ),
        // The advice leaves out retention.bytes and delete-records, which don't free a partition's only segment.
        Cleanup::Retention => format!(
            "Add space, delete other files on that disk, or keep less. `ringlog topic alter {name} --set retention.ms=1h` \
             deletes the segments whose newest record is older than an hour, for good and on all brokers: up to {size} on \
             this disk. With --dry-run it only says how much. Only whole segments are freed (segment.bytes, 1 GiB by \
             default), so a partition with one segment keeps all or nothing: stop its producers, and retention.ms=1s \
             deletes all its records. Set the former value again afterwards."
        ),
    })
}
