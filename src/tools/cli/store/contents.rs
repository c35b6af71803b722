//! What a restore would bring back, in words.

use bytesize::ByteSize;
use ringlog_backup::{Place, Saved};
use ringlog_base::{HumanDuration, PartitionIndex, TopicPartition, plural};
use ringlog_cluster::{ClusterState, Topic, is_internal_topic};
use ringlog_io::ObjectStore;
use ringlog_rt::print_line;
use ringlog_tier::skew_ms;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

fn at(ms: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(ms.max(0).unsigned_abs())
}

fn age(ms: i64) -> Duration {
    at(ms).elapsed().unwrap_or_default()
}

pub(super) fn time_text(ms: i64) -> String {
    format!("{} ({} ago)", humantime::format_rfc3339_seconds(at(ms)), HumanDuration(age(ms)))
}

/// A topic's bytes in the store, and the time before which all its records are there. The time is 0 if there is none.
pub(super) fn uploaded(state: &ClusterState, topic: &Topic) -> (u64, i64) {
    let head =
        |index| state.tier().head(TopicPartition { topic: topic.id, partition: PartitionIndex(index) });
    let heads = (0..)
        .take(topic.partitions.len())
        .map(|index| head(index).map_or((0, 0), |it| (it.all.bytes, it.complete_ms)));
    heads.fold((0, i64::MAX), |(sum, oldest), (bytes, ms)| (sum + bytes, oldest.min(ms)))
}

pub(super) async fn show(store: &dyn ObjectStore) -> Result<(), String> {
    print_state(&Place::read(store).await?.newest(store).await?, &|_| None);
    print_line(
        "That is what the saved state says. `ringlog restore --rehearse` checks the objects, and names any gaps.",
    );
    Ok(())
}

/// For a partition with lost records, `gapless_ms` gives the time before which it has all, or 0.
pub(super) fn print_state(
    Saved { snapshot, damage, .. }: &Saved,
    gapless_ms: &dyn Fn(TopicPartition) -> Option<i64>,
) {
    damage.iter().for_each(|error| print_line(&format!("The state may not be the newest, because {error}.")));
    let state = &snapshot.state;
    let topics: Vec<_> =
        state.topics().filter(|it| !is_internal_topic(&it.name) || it.has_group_state()).collect();
    print_line(&format!(
        "Cluster {} saved its state at {}: {}, {}, {} and {}.\n",
        state.cluster_id(),
        time_text(snapshot.written_ms),
        plural(state.brokers().count(), "broker"),
        plural(topics.len(), "topic"),
        plural(state.users().len(), "user"),
        plural(state.acls().len(), "ACL"),
    ));
    let width = topics.iter().map(|it| it.name.len()).fold(5, usize::max);
    print_line(&format!("{:width$}  PARTITIONS  IN THE STORE  COMPLETE UNTIL", "TOPIC"));
    let (mut oldest, mut incomplete) = (i64::MAX, 0_usize);
    for topic in topics {
        let (bytes, ms) = uploaded(state, topic);
        let keys = (0..)
            .take(topic.partitions.len())
            .map(|index| TopicPartition { topic: topic.id, partition: PartitionIndex(index) });
        let before_gaps = keys.filter_map(gapless_ms).min().map(|it| it.min(ms));
        let until = match ms {
            1.. if before_gaps.is_some() => format!("{}, but with gaps", time_text(ms)),
            0 if state.is_tiered(topic.id) => "its first upload isn't complete".to_owned(),
            0 => "not tiered, so it comes back empty".to_owned(),
            ms if topic.configs.get("remote.log.copy.disable").is_some_and(|it| it == "true") => {
                format!("{}; uploads are disabled", time_text(ms))
            }
            ms => time_text(ms),
        };
        let ms = before_gaps.unwrap_or(ms);
        (oldest, incomplete) = if ms > 0 { (oldest.min(ms), incomplete) } else { (oldest, incomplete + 1) };
        print_line(&format!(
            "{:width$}  {:>10}  {:>12}  {until}",
            topic.name.as_str(),
            topic.partitions.len(),
            ByteSize(bytes).to_string()
        ));
    }
    if oldest < i64::MAX {
        let exception = if incomplete > 0 {
            format!(", except in the {} for which no such time is known", plural(incomplete, "topic"))
        } else {
            String::new()
        };
        print_line(&format!(
            "\nThe store has every record that was committed before {}{exception}.",
            // A topic that was created after the snapshot doesn't come back.
            time_text(oldest.min(snapshot.written_ms) - skew_ms(state, snapshot.interval))
        ));
    }
}
