//! The manifest of a partition: the root of its index. Each upload writes a new one. The state of producers and leader
//! epochs follows it in the same object, and only a new replica reads that.
//!
//! The state of many producers would outweigh a quiet partition's records. The manifest then refers to an earlier state, and
//! a new replica replays the blocks since.
//!
//! Older manifests are shorter: the last field is `state_crc` in 0.3.0, and `defaults` in 0.4.0.

use crate::codec::{Decoded, checksum, encode, read_list, reader};
use crate::{Block, Entry, Index};
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, SortedMap};
use ringlog_cluster::{Location, TierHead};
use ringlog_log::epochs::EpochCache;
use ringlog_log::producers::ProducerStates;
use ringlog_log::state::PriorState;
use ringlog_wire::batch::EndMarker;

const MAGIC: &[u8; 8] = b"RINGMAN1";
const STATE_MAGIC: &[u8; 8] = b"RINGSTA1";
/// The state has this many producers, those that wrote last. An unknown producer may go on at any sequence number.
const PRODUCERS_MAX: usize = 4096;
/// A partition with at most this many producers writes them all in each upload.
const FEW_PRODUCERS: usize = 4;
/// A new replica replays at most this many uploads, and this many times the bytes of the state.
const REPLAYED_UPLOADS_MAX: u32 = 128;
const REPLAYED_BYTES_FACTOR: u64 = 16;

/// A transaction whose marker isn't uploaded yet. A restore writes that marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    pub is_committed: bool,
}

impl OpenTransaction {
    /// The marker, without its offset and leader epoch.
    #[must_use]
    pub fn marker(&self, now_ms: i64) -> Bytes {
        EndMarker { committed: self.is_committed, coordinator_epoch: 0 }.build(
            self.producer,
            self.epoch,
            now_ms,
        )
    }
}

/// One copy of a log in the store. Only a compacted log gets further copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogCopy {
    /// Random; 0 if 0.3.0 has written the manifest.
    pub id: u64,
    pub begun_ms: i64,
    /// The leader's log was compacted below this offset when the copy began.
    pub compacted_below: Offset,
    /// False if a release before 0.5.0 has written the manifest. Those could skip records when uploading a compacted log.
    pub is_trusted: bool,
}

impl LogCopy {
    /// Whether a leader that has compacted its log below `first_dirty` has to replace this copy, which begins at `start`.
    #[must_use]
    pub fn is_stale(&self, start: Offset, first_dirty: Offset) -> bool {
        !self.is_trusted || first_dirty > self.compacted_below.max(start)
    }
}

/// The last complete state of the producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EarlierState {
    pub location: Location,
    /// The end of the index at that time.
    pub end: Offset,
    /// The uploads since, and the bytes of their batches.
    uploads: u32,
    bytes: u64,
}

/// A new copy of a compacted log. It replaces the whole index in one step, because a mixture of two copies could have a
/// value without the tombstone that deletes it. Replicas compact at different times, so only one leader works on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rewrite {
    pub leader_epoch: LeaderEpoch,
    pub copy: LogCopy,
    pub index: Index,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    pub index: Index,
    pub rewrite: Option<Rewrite>,
    pub open: Vec<OpenTransaction>,
    state_len: u32,
    state_crc: u32,
    pub copy: LogCopy,
    /// `None` if the manifest's own state has all producers.
    pub earlier_state: Option<EarlierState>,
    /// The values of `Snapshot::DEFAULTS` in the leader's configuration, which no other broker knows.
    pub defaults: Vec<String>,
}

impl Manifest {
    /// Stands in for the manifest of a lost copy, until a rewrite is complete.
    #[must_use]
    pub fn of_gap(head: &TierHead, location: Location) -> Self {
        let mut manifest = Manifest::default();
        manifest.index.insert(Entry::missing(head.start..head.end(), head.all.max_timestamp, location));
        manifest
    }

    /// Notes the transactions that a block at the end of the index begins and ends.
    pub fn note_transactions(&mut self, block: &Block) {
        let batches = block.batches_from(block.offsets.start).filter(|(meta, _)| meta.is_transactional());
        let mut last = SortedMap::new();
        last.extend(batches.map(|(meta, _)| (meta.producer_id, meta)));
        self.open.retain(|it| !last.contains_key(&it.producer));
        for meta in last.values().filter(|meta| !meta.is_control()) {
            self.open.push(OpenTransaction {
                producer: meta.producer_id,
                epoch: meta.producer_epoch,
                is_committed: !block.is_aborted(meta),
            });
        }
    }

    /// Replaces the index by the rewrite, if that has reached the index's end.
    pub fn end_rewrite_if_complete(&mut self) {
        let end = |index: &Index| index.summary().map(|it| it.end);
        if let Some(rewrite) = self.rewrite.take_if(|it| end(&it.index) == end(&self.index)) {
            (self.index, self.copy) = (rewrite.index, rewrite.copy);
        }
    }

    /// The entries whose objects have to stay.
    pub fn roots(&self) -> impl Iterator<Item = &Entry> {
        self.index.entries().iter().chain(self.rewrite.iter().flat_map(|it| it.index.entries()))
    }

    /// The head that describes this manifest. The index must not be empty.
    #[must_use]
    pub fn head(&self, location: Location, before: TierHead) -> TierHead {
        let (all, first) = (self.index.summary().expect("the index has a block"), self.index.entries()[0]);
        TierHead {
            start: before.start.max(first.start),
            all,
            oldest: first.summary,
            manifest: Some(location),
            ..before
        }
    }

    /// Where the state is, if this manifest is at `own`.
    #[must_use]
    pub fn state_location(&self, own: Location) -> Location {
        Location {
            position: own.position.saturating_add(own.len),
            len: self.state_len,
            crc: self.state_crc,
            ..own
        }
    }

    /// The locations of the manifest's own state, and of the earlier one.
    pub fn states(&self, own: Location) -> impl Iterator<Item = Location> + use<> {
        [self.state_location(own)].into_iter().chain(self.earlier_state.map(|it| it.location))
    }

    /// The state that follows this manifest. `before` is the head that had it before this upload of `new_bytes`, or `None`
    /// if the blocks since then can't be replayed.
    pub fn next_state(
        &mut self,
        before: Option<&TierHead>,
        new_bytes: u64,
        producers: &ProducerStates,
        dense_from: Offset,
        epochs: &EpochCache,
    ) -> Bytes {
        let (start, end) =
            (self.index.entries()[0].start, self.index.summary().expect("the index has a block").end);
        let last = before.and_then(|head| {
            let own = EarlierState {
                location: self.state_location(head.manifest?),
                end: head.end(),
                uploads: 0,
                bytes: 0,
            };
            Some(self.earlier_state.unwrap_or(own))
        });
        let earlier =
            last.map(|it| EarlierState { uploads: it.uploads + 1, bytes: it.bytes + new_bytes, ..it });
        self.earlier_state = earlier.filter(|it| {
            let is_near = it.uploads < REPLAYED_UPLOADS_MAX
                && it.bytes < REPLAYED_BYTES_FACTOR * u64::from(it.location.len);
            producers.count() > FEW_PRODUCERS && is_near && start <= it.end
        });
        match self.earlier_state {
            Some(_) => encode_prior_state(&ProducerStates::default(), dense_from, epochs, end),
            None => encode_prior_state(producers, dense_from, epochs, end),
        }
    }

    /// Encodes the manifest for a place just before `state`.
    pub fn encode(&mut self, state: &[u8]) -> Bytes {
        (self.state_len, self.state_crc) =
            (u32::try_from(state.len()).expect("the state is small"), checksum(state));
        let bytes = encode(MAGIC, |w| {
            self.index.encode(w);
            w.list(self.rewrite.as_slice(), |w, it| {
                w.i32(it.leader_epoch.0);
                it.index.encode(w);
            });
            w.list(&self.open, |w, it| {
                w.i64(it.producer.0);
                w.i16(it.epoch.0);
                w.bool(it.is_committed);
            });
            w.u32(self.state_len);
            w.u32(self.state_crc);
            for copy in self.copies() {
                [copy.id.cast_signed(), copy.begun_ms, copy.compacted_below]
                    .into_iter()
                    .for_each(|it| w.i64(it));
            }
            w.list(self.earlier_state.as_slice(), |w, it| {
                it.location.encode(w);
                w.i64(it.end);
                w.u32(it.uploads);
                w.i64(it.bytes.cast_signed());
            });
            w.list(&self.defaults, |w, it| w.string(it, true));
            self.copies().for_each(|it| w.bool(it.is_trusted));
        });
        bytes.into()
    }

    /// # Errors
    /// The bytes aren't a manifest of this version.
    pub fn decode(bytes: Bytes) -> Decoded<Self> {
        let r = &mut reader(MAGIC, bytes)?;
        let mut manifest = Manifest {
            index: Index::decode(r)?,
            rewrite: read_list(r, |r| {
                Ok(Rewrite {
                    leader_epoch: LeaderEpoch(r.i32()?),
                    copy: LogCopy::default(),
                    index: Index::decode(r)?,
                })
            })?
            .pop(),
            open: read_list(r, |r| {
                Ok(OpenTransaction {
                    producer: ProducerId(r.i64()?),
                    epoch: ProducerEpoch(r.i16()?),
                    is_committed: r.bool()?,
                })
            })?,
            state_len: r.u32()?,
            state_crc: r.u32()?,
            ..Manifest::default()
        };
        if r.remaining() > 0 {
            for copy in manifest.copies_mut() {
                (copy.id, copy.begun_ms, copy.compacted_below) =
                    (r.i64()?.cast_unsigned(), r.i64()?, r.i64()?);
            }
            manifest.earlier_state = read_list(r, |r| {
                Ok(EarlierState {
                    location: Location::decode(r)?,
                    end: r.i64()?,
                    uploads: r.u32()?,
                    bytes: r.i64()?.cast_unsigned(),
                })
            })?
            .pop();
            manifest.defaults = read_list(r, |r| Ok(r.string(true)?.to_string()))?;
        }
        if r.remaining() > 0 {
            for copy in manifest.copies_mut() {
                copy.is_trusted = r.bool()?;
            }
        }
        Ok(manifest)
    }

    fn copies(&self) -> impl Iterator<Item = &LogCopy> {
        [&self.copy].into_iter().chain(self.rewrite.as_ref().map(|it| &it.copy))
    }

    fn copies_mut(&mut self) -> impl Iterator<Item = &mut LogCopy> {
        [&mut self.copy].into_iter().chain(self.rewrite.as_mut().map(|it| &mut it.copy))
    }

    pub(crate) fn begins(bytes: &[u8]) -> bool {
        bytes.starts_with(MAGIC)
    }
}

/// Encodes what a log that begins at `end` has to know of the records before it. From `dense_from` on, they have no
/// marker and no gap.
#[must_use]
pub fn encode_prior_state(
    producers: &ProducerStates,
    dense_from: Offset,
    epochs: &EpochCache,
    end: Offset,
) -> Bytes {
    let epochs = &epochs.entries()[..epochs.entries().partition_point(|(_, start)| *start < end)];
    let bytes = encode(STATE_MAGIC, |w| {
        producers.settled_below(end, PRODUCERS_MAX).encode(w);
        w.list(epochs, |w, (epoch, start)| {
            w.i32(epoch.0);
            w.i64(*start);
        });
        w.i64(dense_from.min(end));
    });
    bytes.into()
}

/// # Errors
/// The bytes aren't a state of this version.
pub fn decode_prior_state(bytes: Bytes) -> Decoded<PriorState> {
    let r = &mut reader(STATE_MAGIC, bytes)?;
    let mut state = PriorState { producers: ProducerStates::decode(r)?, epochs: EpochCache::default() };
    for (epoch, start) in read_list(r, |r| Ok((LeaderEpoch(r.i32()?), r.i64()?)))? {
        state.epochs.assign(epoch, start);
    }
    // Release 0.4.0 neither writes nor reads the rest.
    if r.remaining() > 0 {
        state.producers.note_dense_from(r.i64()?);
    }
    Ok(state)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::Aborted;
    use crate::block::tests::KEY;
    use ringlog_log::producers::AppendDecision;
    use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec, TRANSACTIONAL};

    pub(crate) fn batch(producer: i64, sequence: i32, offset: Offset) -> Bytes {
        let batch =
            BatchBuilder::new(Codec::None, 0).producer(producer, 0, sequence).attributes(TRANSACTIONAL);
        batch.record(0, None, None).build_at(offset, LeaderEpoch(3))
    }

    #[test]
    fn a_manifest_knows_how_the_transactions_at_its_end_have_ended() {
        let aborted = [Aborted { producer: ProducerId(2), first_offset: 1, marker_offset: 9 }];
        let mut manifest = Manifest::default();
        manifest.note_transactions(
            &Block::decode(Block::encode(KEY, 0..2, &aborted, &[batch(1, 0, 0), batch(2, 0, 1)])).unwrap(),
        );
        assert_eq!(
            manifest.open.iter().map(|it| (it.producer.0, it.is_committed)).collect::<Vec<_>>(),
            [(1, true), (2, false)]
        );
        assert_eq!(Manifest::decode(manifest.encode(b"state")), Ok(manifest));
    }

    #[test]
    fn a_copy_is_stale_after_a_compaction_or_if_an_earlier_release_has_written_its_manifest() {
        let copy = LogCopy { id: 7, begun_ms: 8, compacted_below: 9, is_trusted: true };
        let rewrite = Some(Rewrite { leader_epoch: LeaderEpoch(3), copy, index: Index::default() });
        let mut manifest = Manifest { copy, rewrite, ..Manifest::default() };
        let bytes = manifest.encode(b"state");
        assert_eq!(Manifest::decode(bytes.clone()), Ok(manifest));
        assert_eq!([(0, 9), (0, 10), (10, 10)].map(|it| copy.is_stale(it.0, it.1)), [false, true, false]);
        let of_0_4_0 = Manifest::decode(bytes.slice(..bytes.len() - 2)).unwrap();
        assert_eq!(Vec::from_iter(of_0_4_0.copies()), [&LogCopy { is_trusted: false, ..copy }; 2]);
        assert!(of_0_4_0.copy.is_stale(0, 0));
    }

    #[test]
    fn a_new_replica_takes_no_offset_for_dense_unless_the_state_says_so() {
        let PriorState { producers, epochs } = PriorState::default();
        let encoded = |dense_from| encode_prior_state(&producers, dense_from, &epochs, 9);
        let dense_from = |bytes| decode_prior_state(bytes).unwrap().producers.dense_from();
        assert_eq!([0, 5, 20].map(encoded).map(dense_from), [0, 5, 9]);
        let of_0_4_0 = encoded(0).slice(..encoded(0).len() - size_of::<Offset>());
        assert_eq!(dense_from(of_0_4_0), Offset::MAX);
    }

    #[test]
    fn a_new_replica_knows_the_retries_of_uploaded_batches_and_nothing_of_later_ones() {
        let metas = [batch(1, 0, 0), batch(1, 1, 1), batch(2, 0, 2)].map(|it| BatchMeta::read(&it).unwrap());
        let PriorState { mut producers, mut epochs } = PriorState::default();
        metas.iter().for_each(|meta| producers.apply(meta, meta.base_offset, 0));
        [(3, 0), (4, 1)].into_iter().for_each(|(epoch, start)| epochs.assign(LeaderEpoch(epoch), start));
        let state = decode_prior_state(encode_prior_state(&producers, 0, &epochs, 1)).unwrap();
        assert_eq!(
            metas.map(|meta| state.producers.check(&meta) == AppendDecision::Append),
            [false, true, true]
        );
        assert_eq!(
            (state.producers.transactions().first_unstable(), state.epochs.entries()),
            (None, &[(LeaderEpoch(3), 0)][..])
        );
    }
}
