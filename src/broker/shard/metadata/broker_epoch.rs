//! Stores the broker's epoch on its own disk, as proof that the data there is complete.
//!
//! When a broker registers, it reports the last epoch under which its data directory was in use. If the cluster knows
//! the broker under that epoch, the broker still has every record that it acknowledged, and stays eligible to lead. If
//! the broker can't report an epoch, its disk may be a new one or may have lost records, and it has to catch up first
//! (rules R1 and R10 in `docs/kafka-behaviour.md`; KIP-966).
//!
//! A broker that flushes before it acknowledges loses nothing when its process is killed. It stores its epoch when it
//! registers, and the epoch is valid until the next registration. In the other modes, the epoch is valid only after a
//! clean shutdown, and is in the file that records the shutdown (`DataDir` in `ringlog-node`).

use crate::BrokerRuntime;
use crate::node::NodeContext;
use ringlog_base::BrokerEpoch;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_conf::DurabilityLevel;
use ringlog_io::{File, Files, IoError, World, WriteBuf};

/// The name of the epoch file in the data directory. Its single block contains two copies of the epoch and its bitwise
/// complement, to detect and survive damage.
const FILE: &str = "broker.epoch";

/// The last epoch under which this broker has lost no acknowledged record. The broker reports it when it registers.
pub(super) async fn last<B: BrokerRuntime>(node: &NodeContext<B>) -> Option<BrokerEpoch> {
    match node.conf().durability {
        DurabilityLevel::Durable => read(node).await.or(node.clean_epoch()),
        DurabilityLevel::Fast => node.clean_epoch(),
    }
}

/// Stores the epoch under which this broker has registered. This must be complete before its first heartbeat, because
/// after that records may depend on it.
pub(super) async fn write<B: BrokerRuntime>(
    node: &NodeContext<B>,
    epoch: BrokerEpoch,
) -> Result<(), IoError> {
    if !node.conf().cluster.has_peers() || node.conf().durability != DurabilityLevel::Durable {
        return Ok(());
    }
    let (files, path) = (node.world().files(), node.data_dir().join(FILE));
    let file = match files.open(&path).await {
        Err(IoError::NotFound(_)) => files.create(&path).await?,
        opened => opened?,
    };
    let mut block = files.alloc(BLOCK_BYTES);
    block.bytes_mut().fill(0);
    block.bytes_mut()[..32].copy_from_slice(&encode(epoch));
    file.write(0, &block.seal(BLOCK_BYTES)).await?;
    file.sync().await?;
    files.sync_dir(node.data_dir()).await
}

async fn read<B: BrokerRuntime>(node: &NodeContext<B>) -> Option<BrokerEpoch> {
    let file = node.world().files().open(&node.data_dir().join(FILE)).await.ok()?;
    decode(&file.read(0, BLOCK_BYTES).await.ok()?)
}

fn encode(epoch: BrokerEpoch) -> [u8; 32] {
    let mut bytes = [0; 32];
    for at in [0, 16] {
        bytes[at..at + 8].copy_from_slice(&epoch.0.to_be_bytes());
        bytes[at + 8..at + 16].copy_from_slice(&(!epoch.0).to_be_bytes());
    }
    bytes
}

fn decode(bytes: &[u8]) -> Option<BrokerEpoch> {
    bytes.chunks(16).take(2).find_map(decode_one)
}

fn decode_one(bytes: &[u8]) -> Option<BrokerEpoch> {
    let epoch = i64::from_be_bytes(*bytes.first_chunk()?);
    let complement = i64::from_be_bytes(*bytes.get(8..)?.first_chunk()?);
    (complement == !epoch).then_some(BrokerEpoch(epoch))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_is_read_as_it_was_written_and_survives_a_flipped_bit() {
        let bytes = encode(BrokerEpoch(77));
        assert_eq!(decode(&bytes), Some(BrokerEpoch(77)));
        for bit in 0..256 {
            let mut damaged = bytes;
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&damaged), Some(BrokerEpoch(77)));
            damaged[(bit / 8 + 16) % 32] ^= 1;
            assert_eq!(decode(&damaged), None);
        }
        assert_eq!(decode(&[0; BLOCK_BYTES]), None, "an empty block says nothing");
        assert_eq!(decode(&bytes[..15]), None);
    }
}
