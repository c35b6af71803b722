//! The cluster's metadata in the store. A restore begins with the newest snapshot.

use crate::codec::{Decoded, encode, read_list, reader, seal, unseal};
use bytes::Bytes;
use ringlog_cluster::ClusterState;
use std::time::Duration;

const MAGIC: &[u8; 8] = b"RINGSNP1";

#[derive(Clone, Debug)]
pub struct Snapshot {
    pub written_ms: i64,
    /// A running cluster writes the next snapshot within about this time.
    pub interval: Duration,
    /// The values of `DEFAULTS` and `OFFSETS_RETENTION` in the configuration of the broker that has written the snapshot.
    pub defaults: Vec<(String, String)>,
    pub state: ClusterState,
}

impl Snapshot {
    /// The broker's settings that decide which records are deleted. A new cluster with other values could delete its backup.
    pub const DEFAULTS: [&str; 3] = ["log.cleanup.policy", "log.retention.bytes", "log.retention.ms"];

    /// Follows `DEFAULTS` in a snapshot. The new cluster can't take it over, because it isn't a dynamic setting.
    pub const OFFSETS_RETENTION: &str = "offsets.retention.minutes";

    #[must_use]
    pub fn offsets_retention_ms(&self) -> Option<i64> {
        let (_, minutes) = self.defaults.iter().find(|(name, _)| name == Self::OFFSETS_RETENTION)?;
        minutes.trim().parse::<i64>().ok()?.checked_mul(60_000)
    }

    #[must_use]
    pub fn encode(
        state: &ClusterState,
        defaults: &[(String, String)],
        written_ms: i64,
        interval: Duration,
    ) -> Bytes {
        seal(encode(MAGIC, |w| {
            w.i64(written_ms);
            w.u32(u32::try_from(interval.as_millis()).unwrap_or(u32::MAX));
            w.list(defaults, |w, (name, value)| [name, value].into_iter().for_each(|it| w.string(it, true)));
            w.raw(&state.encode_for_backup());
        }))
    }

    /// # Errors
    /// The bytes are damaged, or a newer version has written them.
    pub fn decode(bytes: &Bytes) -> Decoded<Self> {
        let mut r = reader(MAGIC, unseal(bytes)?)?;
        Ok(Snapshot {
            written_ms: r.i64()?,
            interval: Duration::from_millis(r.u32()?.into()),
            defaults: read_list(&mut r, |r| Ok((r.string(true)?.to_string(), r.string(true)?.to_string())))?,
            state: ClusterState::decode(r.rest())?,
        })
    }
}
