//! IDs and epochs as distinct types, so that a call can't mix them up.

use std::fmt;
use std::str::FromStr;

/// Position of a record in a partition's log, starting at 0.
pub type Offset = i64;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

id! {
    /// A node's ID in the cluster (`node.id`), not negative.
    NodeId(i32)
}
id! {
    /// A shard of this process, counted from 0. Meaningful only within the node.
    ShardId(u16)
}
id! {
    /// A partition's number within its topic, counted from 0.
    PartitionIndex(i32)
}
id! {
    /// Leader epoch of a partition. It rises with every election.
    LeaderEpoch(i32)
}
id! {
    /// Version of a partition's entry in the metadata. It rises with every change of the entry. A request to change the
    /// entry specifies the version that the change is based on.
    PartitionEpoch(i32)
}
id! {
    /// Epoch of a broker's registration. It rises with each registration; -1 means unknown.
    BrokerEpoch(i64)
}
id! {
    /// ID of an idempotent or transactional producer (KIP-98), unique in the cluster; -1 means none.
    ProducerId(i64)
}
id! {
    /// Epoch of a producer ID (KIP-98); -1 means none.
    ProducerEpoch(i16)
}

impl ProducerId {
    /// No producer ID, as in batches that are not idempotent.
    pub const NONE: ProducerId = ProducerId(-1);
}

/// A topic's UUID (KIP-516). A topic that is deleted and created again under the same name gets a new one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct TopicId(pub [u8; 16]);

/// The order of the bytes. The derived comparison calls `memcmp`, at each step of each search for a partition.
impl Ord for TopicId {
    #[inline]
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
    }
}

impl PartialOrd for TopicId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl TopicId {
    /// The all-zero ID, which means "none" on the wire.
    pub const ZERO: TopicId = TopicId([0; 16]);

    /// Makes a UUID (RFC 9562, version 4) from random bits. It isn't one of Kafka's reserved IDs.
    #[must_use]
    pub fn from_random(high: u64, low: u64) -> Self {
        let mut bytes = ((u128::from(high) << 64) | u128::from(low)).to_be_bytes();
        bytes[6] = (bytes[6] & 0x0f) | 0x40;
        bytes[8] = (bytes[8] & 0x3f) | 0x80;
        TopicId(bytes)
    }

    #[must_use]
    pub fn is_zero(&self) -> bool {
        *self == Self::ZERO
    }
}

impl fmt::Display for TopicId {
    /// Writes Kafka's text form: URL-safe base64 of the 16 bytes without padding, 22 characters.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
        let bits = u128::from_be_bytes(self.0);
        for i in 0..22u32 {
            let sextet = if i < 21 { (bits >> (122 - 6 * i)) & 63 } else { (bits << 4) & 63 };
            write!(f, "{}", char::from(ALPHABET[usize::try_from(sextet).unwrap_or(0)]))?;
        }
        Ok(())
    }
}

impl FromStr for TopicId {
    type Err = ();

    /// Reads the text form that `Display` writes.
    fn from_str(text: &str) -> Result<Self, ()> {
        let value = |c: u8| match c {
            b'A'..=b'Z' => Ok(c - b'A'),
            b'a'..=b'z' => Ok(c - b'a' + 26),
            b'0'..=b'9' => Ok(c - b'0' + 52),
            b'-' => Ok(62),
            b'_' => Ok(63),
            _ => Err(()),
        };
        let text = text.as_bytes();
        if text.len() != 22 {
            return Err(());
        }
        let mut bits: u128 = 0;
        for &c in &text[..21] {
            bits = (bits << 6) | u128::from(value(c)?);
        }
        let last = value(text[21])?;
        if last & 15 != 0 {
            return Err(());
        }
        Ok(TopicId(((bits << 2) | u128::from(last >> 4)).to_be_bytes()))
    }
}

impl fmt::Debug for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A partition, identified by topic ID. Keyed by topic ID, not by name, so a topic deleted and recreated under the same
/// name gets new partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    pub topic: TopicId,
    pub partition: PartitionIndex,
}

impl TopicPartition {
    /// A number that spreads partitions evenly, for example over shards. The partitions of a topic get consecutive
    /// numbers, and each topic starts at a different number.
    #[must_use]
    pub fn distribution_number(self) -> u32 {
        let topic = self.topic.0.iter();
        let start = topic.fold(0u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(u32::from(*byte)));
        start.wrapping_add(self.partition.0.cast_unsigned())
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

impl FromStr for TopicPartition {
    type Err = ();

    /// Accepts only the exact text that `Display` writes, because it is used as a directory name.
    fn from_str(text: &str) -> Result<Self, ()> {
        let (topic, partition) = text.rsplit_once('-').ok_or(())?;
        let partition = PartitionIndex(partition.parse().map_err(drop)?);
        let key = TopicPartition { topic: topic.parse()?, partition };
        if partition.0 >= 0 && key.to_string() == text { Ok(key) } else { Err(()) }
    }
}

/// The shard of a broker that owns a partition. It depends only on the partition and the number of shards. Every shard
/// can compute it, and a restart with another `--shards` changes the owner without moving files.
#[must_use]
pub fn owner_shard(partition: TopicPartition, shards: u16) -> ShardId {
    assert!(shards > 0, "a broker has at least one shard");
    let place = partition.distribution_number() % u32::from(shards);
    ShardId(u16::try_from(place).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::{PartitionIndex, TopicId, TopicPartition};

    #[test]
    fn only_exact_partition_directory_names_are_accepted() {
        let key = TopicPartition { topic: TopicId([0xff; 16]), partition: PartitionIndex(7) };
        assert_eq!(key.to_string().parse(), Ok(key));
        for other in
            ["", "-", "_____________________w", "_____________________w-07", "_____________________w--1"]
        {
            assert_eq!(other.parse::<TopicPartition>(), Err(()), "{other}");
        }
        assert_eq!(format!("{key}.damaged").parse::<TopicPartition>(), Err(()));
    }

    #[test]
    fn topic_ids_print_as_kafka_prints_them() {
        assert_eq!(TopicId::ZERO.to_string(), "AAAAAAAAAAAAAAAAAAAAAA");
        assert_eq!(TopicId([0xff; 16]).to_string(), "_____________________w");
    }

    #[test]
    fn topic_ids_round_trip() {
        for seed in 0..=255u8 {
            let id = TopicId(std::array::from_fn(|i| {
                seed.wrapping_mul(31).wrapping_add(u8::try_from(i).unwrap() * 7)
            }));
            assert_eq!(id.to_string().parse(), Ok(id));
        }
        assert_eq!("short".parse::<TopicId>(), Err(()));
        assert_eq!("_____________________x".parse::<TopicId>(), Err(()));
    }
}
