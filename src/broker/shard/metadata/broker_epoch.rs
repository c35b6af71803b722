//! Stores the broker's epoch on its own disk, as proof that the data there is complete.
//!
//! When a broker registers, it reports the last epoch under which its data directory was in use. If the cluster knows
//! the broker under that epoch, the broker still has every record that it acknowledged, and stays eligible to lead. If
//! the broker can't report an epoch, its disk may be a new one or may have lost records, and it has to catch up first
//! (rules R1 and R10 in `docs/internals/kafka-behaviour.md`; KIP-966).
//!
//! A broker stores its epoch when it registers, together with what a crash would mean. A broker that flushes before it
//! acknowledges loses nothing in a crash. With `durability = replicated` the data is complete only after a clean
//! shutdown, which another file records (`DataDir` in `ringlog-node`).

use ringlog_base::BrokerEpoch;
use ringlog_cluster::LastRun;
use ringlog_conf::DurabilityLevel;
use ringlog_io::IoError;
use ringlog_metrics::incidents::{IncidentKey, IncidentKind};
use ringlog_shard_context::log_format::PartitionList;
use ringlog_shard_context::node::NodeContext;
use ringlog_storage::{BlockFlush, DataDir, EveryDir};

/// The name of the epoch file in each data directory. Its single block contains two copies of the epoch and its bitwise
/// complement, to detect and survive damage.
const FILE: &str = "broker.epoch";

/// How the last process has left the data directory. That depends on the `durability` of that process, not of this one.
pub(super) async fn last(node: &NodeContext, dirs: &EveryDir) -> Option<LastRun> {
    let stored = dirs.read_blocks(FILE).await.into_iter().filter_map(|(_, block)| decode(&block));
    // Of equal epochs, the clean shutdown counts.
    stored.chain(node.clean_epoch().map(LastRun::Complete)).max_by_key(|run| run.epoch())
}

/// Reports the partitions for which no replica is known to have the records that this broker lost in its crash. Call
/// this when the metadata has the new registration, which has left the broker eligible only in those partitions.
pub(super) fn report_crash(node: &NodeContext) {
    let (view, me) = (node.view().read(), node.id());
    let mut partitions = PartitionList::default();
    for (topic, partition, entry) in view.partitions() {
        if entry.isr.contains(&me) || entry.elr.contains(&me) {
            partitions.add(&topic.name, partition);
        }
    }
    node.metrics().count_unclean_elections(partitions.count() as u64);
    if partitions.count() > 0 {
        let name = &partitions.to_string();
        node.note(IncidentKind::AllReplicasCrashed, IncidentKey { name, ..IncidentKey::default() });
        let what =
            "all in-sync replicas have crashed with durability=replicated: acknowledged records may be lost";
        tracing::warn!(%partitions, "{what}");
    }
}

/// Stores the epoch under which this broker has registered. This must be complete before its first heartbeat, because
/// after that records may depend on it.
pub(super) async fn write(node: &NodeContext, dirs: &EveryDir, epoch: BrokerEpoch) -> Result<(), IoError> {
    let run = match node.conf().durability {
        DurabilityLevel::Durable => LastRun::Complete(epoch),
        DurabilityLevel::Replicated => LastRun::Crashed(epoch),
    };
    // A standalone node needs the file only to report a crash.
    let is_needed = node.conf().cluster.has_peers() || run == LastRun::Crashed(epoch);
    dirs.write(&|dir| Some(Box::pin(write_file(dir.clone(), run, is_needed)))).await
}

async fn write_file(dir: DataDir, run: LastRun, is_needed: bool) -> Result<(), IoError> {
    if !is_needed && matches!(dir.files.open(&dir.path.join(FILE)).await, Err(IoError::NotFound(_))) {
        return Ok(());
    }
    dir.write_block(FILE, &encode(run), BlockFlush::BlockAndName).await
}

fn encode(run: LastRun) -> [u8; 32] {
    let (mut bytes, number) = ([0; 32], run.to_number());
    for at in [0, 16] {
        bytes[at..at + 8].copy_from_slice(&number.to_be_bytes());
        bytes[at + 8..at + 16].copy_from_slice(&(!number).to_be_bytes());
    }
    bytes
}

fn decode(bytes: &[u8]) -> Option<LastRun> {
    bytes.chunks(16).take(2).find_map(decode_one)
}

fn decode_one(bytes: &[u8]) -> Option<LastRun> {
    let number = i64::from_be_bytes(*bytes.first_chunk()?);
    let complement = i64::from_be_bytes(*bytes.get(8..)?.first_chunk()?);
    (complement == !number).then(|| LastRun::from_number(number))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::limits::BLOCK_BYTES;

    #[test]
    fn an_epoch_is_read_as_it_was_written_and_survives_a_flipped_bit() {
        let run = LastRun::Crashed(BrokerEpoch(77));
        let bytes = encode(run);
        assert_eq!(decode(&bytes), Some(run));
        for bit in 0..256 {
            let mut damaged = bytes;
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&damaged), Some(run));
            damaged[(bit / 8 + 16) % 32] ^= 1;
            assert_eq!(decode(&damaged), None);
        }
        assert_eq!(decode(&[0; BLOCK_BYTES]), None, "an empty block says nothing");
        assert_eq!(decode(&bytes[..15]), None);
    }
}
