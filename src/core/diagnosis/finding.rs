//! A finding, and the words that findings share.

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use std::time::Duration;

/// Maximum number of names that a finding lists. Further names are only counted.
const NAMES_MAX: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Clients fail, records are lost, or that is about to happen.
    Error,
    Warning,
    /// Something that is worth knowing, but needs no action now.
    Note,
}

macro_rules! kinds {
    ($($kind:ident $name:literal $when:literal,)*) => {
        /// The kind of a finding. A kind comes before the kinds that it may cause.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(from = "String", into = "&str")]
        pub enum Kind {
            $($kind,)*
        }

        impl Kind {
            /// All kinds, with their names in JSON and metrics.
            pub const ALL: &[(Kind, &str)] = &[$((Kind::$kind, $name),)*];
        }

        /// The rows of `docs/reference/findings.md`: each kind's name, and when it is reported.
        #[cfg(test)]
        const REFERENCE: &[(&str, &str)] = &[$(($name, $when),)*];
    };
}

kinds! {
    DuplicateNode "duplicate_node"
        "Two processes have sent requests with the same `node.id` for 3 s.",
    PeerRejected "peer_rejected"
        "The handshake between two nodes fails, for example because of a wrong secret, certificate or `cluster.id`. \
         It is only a warning if the rejected process isn't a member of the cluster.",
    NoController "no_controller"
        "The metadata quorum has no leader, or a node can't reach the leader.",
    DiskFailed "disk_failed"
        "A write has failed, or the data directory is missing or not writable. This is reported even if the broker \
         has exited because of it. With [several disks](../guide/disks.md#when-a-disk-is-in-trouble), the finding \
         names the directory, or the replicas whose directory is gone.",
    DiskHangs "disk_hangs"
        "A flush doesn't return. With several disks, the finding names the directory.",
    DiskSpace "disk_space"
        "Less than 10 % is free. It is an error below 5 %, or if replicas can't append.",
    Connections "connections"
        "In the last minute, a new connection has hit the limit on open files, on memory, or of a `max.connections` \
         setting.",
    NoFiles "no_files"
        "Replicas can't create files although the disk has space, or inodes are running out: less than 5 % and fewer \
         than 10,000 are free.",
    PeerPortClosed "peer_port_closed"
        "A broker runs, but the other nodes can't connect to it.",
    Restarts "restarts"
        "A node has crashed twice in an hour. Or it has restarted three times in five minutes, and at least two times \
         more than the other nodes. A single crash is a note.",
    Stalls "stalls"
        "A node's process keeps pausing: three times for 0.8 s in five minutes, or for 10 s in one minute. Or it has \
         waited for a CPU for half of the last 20 s. It is a note for a single pause, or if half of the nodes lack \
         CPU time and no node is late because of it. Waiting for 95 % of the time, or for 90 % with a pause, is \
         always a warning. Warnings about the network or the disk of a node that lacks CPU time become notes.",
    Fencings "fencings"
        "A broker was fenced three times in five minutes, and no restart, stall or disk problem explains it. If \
         several brokers are affected, the finding blames the active controller.",
    Elections "elections"
        "The active controller has changed four times in five minutes, not counting changes that restarts explain.",
    NodeDown "node_down"
        "A fenced broker or a voter of the metadata quorum doesn't answer. The finding shows the last connection \
         error.",
    Demoted "demoted"
        "A broker is [demoted](../guide/operations.md#a-broker-is-demoted), because its disk hangs, its network loses \
         packets, or it keeps stalling.",
    PeerUnreachable "peer_unreachable"
        "A node can't reach another node that still counts as running, their connection keeps failing, or fetches \
         between the two get no response.",
    Clock "clock"
        "Clocks differ by 2 s, a clock has jumped in the last hour, or [expiry is \
         suspended](../guide/failover.md#wrong-clocks).",
    Certificate "certificate"
        "A certificate expires within 14 days; it is an error in the last hour. For short-lived certificates, these \
         periods shrink to a fifth and a tenth of the lifetime.",
    OutOfService "out_of_service"
        "A broker runs, but is starting, stopping, fenced or not registered.",
    Address "address"
        "An advertised address is unreachable, or leads to the wrong cluster or broker, or the path to it drops large \
         packets. Only `doctor` tests this. To detect a wrong broker, its user needs `DescribeConfigs` on the \
         cluster.",
    SlowDisk "slow_disk"
        "Flushes have taken 150 ms on average for 10 s.",
    SlowLink "slow_link"
        "Round trips between two nodes have averaged 250 ms for 20 s. Or, for 10 s, an in-sync follower has taken a \
         second or more to copy new records.",
    RecordsLost "records_lost"
        "Damaged records had no intact copy, or a partition's only replica may have lost the end of its log. Also \
         reported for an hour after an unclean election, or after a broker has started without the files of a \
         partition's only replica.",
    FilesMissing "files_missing"
        "Logs [wait for files](../guide/operations.md#missing-files) that are absent, too short or unreadable, \
         because no other replica has their records.",
    Damage "damage"
        "Logs wait for a repair, or damage was found since the broker started.",
    Memory "memory"
        "In the last minute, a [memory pool](../guide/memory.md) had no room for a group, a transaction or a \
         producer.",
    ReplicationThrottled "replication_throttled"
        "A throttle slows down a reassignment or a follower. This is a note. It is a warning if the rate is below 100 \
         kB/s or below the producers' rate, or if the copy will take over an hour.",
    NoLeader "no_leader"
        "Partitions are offline, and no finding above explains it.",
    FollowerBehind "follower_behind"
        "Partitions are under-replicated, and no finding above explains it.",
    MirrorFault "mirror_fault"
        "A [mirror](../guide/mirrors.md) has stopped for a partition, or has failed for several seconds to copy \
         something.",
    MirrorBehind "mirror_behind"
        "A mirror is a minute or more behind its source, or 20 s while its throttle holds it back.",
    StoreFault "store_fault"
        "A broker can't use the [object store](../guide/tiered-storage.md), or the place there isn't this cluster's.",
    UploadBehind "upload_behind"
        "A tiered partition has records that are more than three intervals old and not uploaded, for example because \
         a transaction is open.",
    Restoring "restoring"
        "The cluster is being restored from the object store, and may wait for more brokers.",
    Maintenance "maintenance"
        "A broker is in maintenance.",
    Versions "versions"
        "The nodes run different versions.",
    CompactionStopped "compaction_stopped"
        "A log can't be compacted, because one of its batches can't be decoded.",
    Logged "logged"
        "A node has logged an error or a warning that no other kind covers. A logged error is reported as a warning \
         for ten minutes. A logged warning is a note, unless it repeats without a known cause.",
    RequestsFail "requests_fail"
        "For 20 s, a broker has kept answering with an error such as `NOT_LEADER_OR_FOLLOWER`, and nothing above \
         explains it.",
    Settings "settings"
        "Brokers differ in a setting that decides what happens to a record or a request, such as `message.max.bytes`.",
    ClientTls "client_tls"
        "In the last minute, a client has failed the TLS handshake. One or two failures are a note.",
    ClientLogin "client_login"
        "In the last minute, a client has failed to authenticate. One or two failures are a note.",
    ClientDenied "client_denied"
        "In the last minute, ACLs have denied a client's request. One or two denials are a note.",
    ClientThrottled "client_throttled"
        "A quota has paused a client for 5 s in total, and for at least half of the time.",
    Transaction "transaction"
        "An [open transaction](#open-transactions) holds up consumers, or a transaction has timed out. One timeout is \
         a note, unless its producer then gets an error.",
    ExpiredRecords "expired_records"
        "A client writes records whose timestamps are older than the topic's retention, for example in seconds \
         instead of milliseconds.",
    GroupAhead "group_ahead"
        "For 10 s, a group's committed offset has been beyond the end of its partition.",
    GroupOverrun "group_overrun"
        "Records were deleted before a group had read them, or dead letters before their replay. A share group is \
         also reported in advance, when an unfinished record has used up three quarters of the retention.",
    DeadLetters "dead_letters"
        "A share group can't write dead letters, for example because their topic is missing. The records wait.",
    ShareFailing "share_failing"
        "In the last one or two minutes, a share group has parked or rejected records without dead letters. That is \
         an error, or a note if its members only reject a record for every ten or more that they accept. It is a \
         warning while records are parked, or if most records become dead letters or outlast their locks.",
    ShareHeldUp "share_held_up"
        "A share group can't advance in a partition, because too many records are unfinished, or because the broker \
         can't read their keys and headers, or records have an invalid `deliver-at`. A paused group is a note.",
    ClientRejected "client_rejected"
        "In the last minute, a client has got a non-retriable error, for example for a record that is too large. \
         Other errors count when they have repeated for 20 s. The finding names the topic, partition, group, \
         transactional ID and offset, as far as the request has them.",
    GroupNotReady "group_not_ready"
        "A [streams group](../guide/streams.md) has members and no tasks, because a topic is missing or has the wrong \
         number of partitions.",
    GroupRebalancing "group_rebalancing"
        "A group has rebalanced four times in a minute, or one rebalance has lasted 30 s. It is a note if it looks \
         like a rolling deployment: no member has timed out, or caused four of the rebalances.",
    Load "load"
        "A client sends 1,500 records a second without batching (500 on a busy broker), causes most of a busy \
         cluster's load, or keeps creating 5 producers or 10 connections a second.",
    GroupStuck "group_stuck"
        "A group has members, but [makes no progress](#stuck-groups), or leaves a partition of its topics without a \
         member.",
    GroupBehind "group_behind"
        "A group commits records that are at least 20 s old, and won't catch up within five minutes.",
    GroupAbandoned "group_abandoned"
        "A group has lag and no members, and hasn't committed for 20 s. This is a note, because a periodic job looks \
         the same between its runs.",
    GroupUncommitted "group_uncommitted"
        "A member has had a partition with records for 45 s, and the group has never committed there, so its [lag is \
         unknown](../guide/monitoring.md#unknown-lag). This is a note.",
    Uneven "uneven"
        "One partition of a topic is much larger than the others, or replicas or leaders are spread unevenly over the \
         brokers.",
    Racks "racks"
        "All replicas of a partition are in one rack, although the cluster has several.",
    TopicSettings "topic_settings"
        "A topic's `min.insync.replicas` requires all its replicas (a note), or there are too few brokers to create \
         an internal topic.",
    Unknown "unknown"
        "A check couldn't be made, so there may be further problems.",
}

impl From<String> for Kind {
    /// A later version may have more kinds.
    fn from(name: String) -> Self {
        Kind::ALL.iter().find(|(_, known)| *known == name).map_or(Kind::Unknown, |(kind, _)| *kind)
    }
}

impl From<Kind> for &str {
    fn from(kind: Kind) -> Self {
        Kind::ALL[kind as usize].1
    }
}

/// A problem of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub level: Level,
    pub kind: Kind,
    /// What is wrong.
    pub problem: String,
    /// The problem's effect on users.
    pub effect: String,
    /// What to do.
    pub advice: String,
    /// The nodes that have the problem. Empty if the problem lies elsewhere, for example with a client.
    pub brokers: Vec<i32>,
    /// What the nodes have recently logged about a problem whose cause isn't known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub evidence: Vec<String>,
    /// Partitions have no leader or refuse records because of the problem. The finding can't be silenced then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_outage: bool,
    /// An operator has silenced the finding, which has made it a note.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub silenced: bool,
}

impl Kind {
    #[must_use]
    pub fn error(self, problem: String, effect: impl Display, advice: impl Display) -> Finding {
        let (effect, advice) = (effect.to_string(), advice.to_string());
        let (brokers, evidence) = (Vec::new(), Vec::new());
        Finding {
            level: Level::Error,
            kind: self,
            problem,
            effect,
            advice,
            brokers,
            evidence,
            is_outage: false,
            silenced: false,
        }
    }

    #[must_use]
    pub fn warning(self, problem: String, effect: impl Display, advice: impl Display) -> Finding {
        self.error(problem, effect, advice).at(Level::Warning)
    }
}

impl Finding {
    #[must_use]
    pub fn at(self, level: Level) -> Finding {
        Finding { level, ..self }
    }

    pub(crate) fn on(self, broker: i32) -> Finding {
        Finding { brokers: vec![broker], ..self }
    }
}

/// Lists the first few names, followed by the number of remaining names.
pub fn names<T: Display>(all: impl IntoIterator<Item = T>) -> String {
    let mut all = all.into_iter();
    let mut text: Vec<String> = all.by_ref().take(NAMES_MAX).map(|name| name.to_string()).collect();
    match (all.count(), text.pop()) {
        (0, Some(last)) if !text.is_empty() => format!("{} and {last}", text.join(", ")),
        (0, last) => last.unwrap_or_default(),
        (more, last) => format!("{}, {} and {more} more", text.join(", "), last.unwrap_or_default()),
    }
}

/// Formats IDs as `broker 1` or `brokers 1 and 2`.
pub(crate) fn numbered(noun: &str, ids: &[i32]) -> String {
    format!("{noun}{} {}", if ids.len() == 1 { "" } else { "s" }, names(ids))
}

pub(crate) fn capitalized(text: &str) -> String {
    let (first, rest) = text.split_at(text.chars().next().map_or(0, char::len_utf8));
    first.to_uppercase() + rest
}

/// Formats a size in decimal units.
pub(crate) fn size(bytes: u64) -> String {
    ByteSize(bytes).display().si().to_string().replace(".0 ", " ")
}

/// Formats a duration in whole seconds, with only its two largest units.
pub(crate) fn time(ms: u64) -> String {
    let text = humantime::format_duration(Duration::from_secs(ms.saturating_add(500) / 1000)).to_string();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

#[test]
fn the_reference_has_every_kind() {
    const HEAD: &str = "| kind | when |\n|---|---|\n";
    let (before, rest) =
        include_str!("../../../docs/reference/findings.md").split_once(HEAD).expect("a table");
    let after = &rest[rest.find("<!-- to here -->").expect("the table has an end")..];
    let rows =
        Vec::from_iter(REFERENCE.iter().map(|(name, when)| format!("| `{name}` | {when} |\n"))).concat();
    expect_test::expect_file!["../../../docs/reference/findings.md"]
        .assert_eq(&format!("{before}{HEAD}{rows}{after}"));
}
