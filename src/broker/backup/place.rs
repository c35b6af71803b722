//! Which cluster owns a place in a store.
//!
//! Some stores ignore conditional writes. So a cluster writes a claim under a name of its own, and then lists all claims.
//! Of two clusters that do so at the same time, at least one sees the other.

use crate::blobs::{retrying, unless_lost};
use bytes::Bytes;
use ringlog_base::SortedSet;
use ringlog_cluster::{Claim, TierStatus};
use ringlog_io::{ObjectError, ObjectErrorKind, ObjectStore};
use ringlog_tier::{Snapshot, Takeover, generation_of, names};
use ringlog_wire::DecodeError;

const FOREIGN: &str = "the place belongs to another cluster; give each cluster its own path, or bring that cluster back with `ringlog restore`";

/// What the folder `cluster` of a place has.
#[derive(Clone, Debug, Default)]
pub struct Place {
    pub claims: SortedSet<Claim>,
    /// The epochs of the snapshots.
    pub snapshots: SortedSet<u64>,
    /// The epochs of `names::kept`.
    pub kept: SortedSet<u64>,
    pub schemas: SortedSet<names::SchemasObject>,
    /// The generations that have the record of their takeover.
    pub takeovers: SortedSet<u16>,
    /// The times at which sweeps have erased all deleted records.
    pub(crate) erasures: SortedSet<i64>,
}

/// The newest snapshot that can be read.
pub struct Saved {
    pub epoch: u64,
    pub snapshot: Snapshot,
    /// The error of a newer snapshot.
    pub damage: Option<ObjectError>,
}

impl Place {
    /// # Errors
    /// The store fails.
    pub async fn read(store: &dyn ObjectStore) -> Result<Self, ObjectError> {
        let (mut place, mut listing) = (Place::default(), store.list(names::CLUSTER));
        while let page @ [_, ..] = &listing.next().await?[..] {
            place.claims.extend(page.iter().filter_map(|(name, _)| names::parse_claim(name)));
            place.snapshots.extend(page.iter().filter_map(|(name, _)| names::parse_snapshot(name)));
            place.kept.extend(page.iter().filter_map(|(name, _)| names::parse_kept(name)));
            place.schemas.extend(page.iter().filter_map(|(name, _)| names::parse_schemas(name)));
            place.takeovers.extend(page.iter().filter_map(|(name, _)| names::parse_takeover(name)));
            place.erasures.extend(page.iter().filter_map(|(name, _)| names::parse_erasure(name)));
        }
        Ok(place)
    }

    #[must_use]
    pub fn is_free(&self) -> bool {
        self.claims.is_empty() && self.snapshots.is_empty() && self.kept.is_empty()
    }

    /// Writes a claim, and withdraws it if a rival has appeared. Returns the place as it is then.
    ///
    /// # Errors
    /// The store fails.
    pub async fn claim(store: &dyn ObjectStore, claim: Claim) -> Result<Self, ObjectError> {
        let text = b"A Ringlog cluster owns this place.\n";
        store.put(names::claim(claim), vec![Bytes::from_static(text)]).await?;
        let mut place = Place::read(store).await?;
        if place.has_rival(claim) {
            store.delete(vec![names::claim(claim)]).await?;
            place.claims.remove(&claim);
        }
        Ok(place)
    }

    fn has_rival(&self, claim: Claim) -> bool {
        self.claims.iter().any(|other| *other != claim && other.generation >= claim.generation)
    }

    /// Why a cluster must neither write nor delete here.
    #[must_use]
    pub fn objection(&self, status: &TierStatus) -> Option<String> {
        let Some(claim) = status.claim.filter(|it| self.claims.contains(it)) else {
            let emptied = "the place lacks this cluster's objects; remote.storage.url has changed, or they were deleted";
            let remedy = |claim| {
                format!(
                    "{emptied}; if they are lost for good, create the empty object {}",
                    names::claim(claim)
                )
            };
            return Some(if self.is_free() {
                status.claim.map_or(emptied.to_owned(), remedy)
            } else {
                FOREIGN.to_owned()
            });
        };
        if self.claims.iter().any(|other| other.generation > claim.generation) {
            Some(format!(
                "another cluster was restored from the place, and has taken it over; `ringlog restore --undo --to {}` gives it back",
                claim.generation
            ))
        } else if self.snapshots.last().is_some_and(|epoch| *epoch > status.epoch) {
            Some(
                "the place has newer metadata than this cluster, whose disks are a copy or an old backup; `ringlog restore` brings back the newer state".to_owned(),
            )
        } else {
            // A rival that came after the owner has seen the owner's claim.
            (self.has_rival(claim) && status.saved_epoch == 0 && !status.is_owner).then(|| FOREIGN.to_owned())
        }
    }

    /// The claim with which `ringlog restore --undo` has given the place back to a cluster. An old copy of the cluster's disks
    /// doesn't get it.
    #[must_use]
    pub fn returned_claim(&self, status: &TierStatus) -> Option<Claim> {
        let (own, last) = (status.claim?, *self.claims.last()?);
        let is_own = |epoch: &u64| self.claims.contains(&Claim { generation: generation_of(*epoch), ..own });
        let is_outdated = self.snapshots.range(status.epoch + 1..).any(is_own);
        (last.random == own.random && last.generation > own.generation && !is_outdated).then_some(last)
    }

    /// Whether the store has lost only the object with a cluster's claim: it has no rival, and the cluster's last snapshot.
    pub async fn lacks_only_claim(&self, store: &dyn ObjectStore, status: &TierStatus) -> bool {
        status.claim.is_some_and(|it| !self.claims.contains(&it) && !self.has_rival(it))
            && self.snapshots.contains(&status.saved_epoch)
            && read_snapshot(store, status.saved_epoch)
                .await
                .is_ok_and(|it| it.state.tier().status().claim == status.claim)
    }

    /// The takeovers that have led to a generation, the last one first, and the error of a record that is damaged.
    ///
    /// # Errors
    /// The store fails.
    pub async fn takeovers(
        &self,
        store: &dyn ObjectStore,
        mut generation: u16,
    ) -> Result<(Vec<Takeover>, Option<ObjectError>), ObjectError> {
        let (mut all, mut damage) = (Vec::<Takeover>::new(), None);
        for &next in self.takeovers.iter().rev() {
            generation = all.last().map_or(generation, |it| it.continues);
            if next <= generation {
                match read_sealed(store, names::takeover(next), Takeover::decode).await {
                    Err(error) if error.is_loss() => damage = Some(error),
                    outcome => all.push(outcome?),
                }
            }
        }
        Ok((all, damage))
    }

    fn snapshot_names(&self) -> SortedSet<(u64, String)> {
        let kept = self.kept.iter().map(|epoch| (*epoch, names::kept(*epoch)));
        kept.chain(self.snapshots.iter().map(|epoch| (*epoch, names::snapshot(*epoch)))).collect()
    }

    /// The newest sound snapshot before an epoch that is wanted.
    pub(crate) async fn find_before(
        &self,
        store: &dyn ObjectStore,
        epoch: u64,
        is_wanted: &dyn Fn(&Snapshot) -> bool,
    ) -> Result<Option<Snapshot>, ObjectError> {
        for (_, name) in self.snapshot_names().into_iter().rev().filter(|it| it.0 < epoch) {
            let found = unless_lost(read_sealed(store, name, Snapshot::decode).await)?.filter(is_wanted);
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// # Errors
    /// The store fails, or has no snapshot that can be read. The text is for the operator.
    pub async fn newest(&self, store: &dyn ObjectStore) -> Result<Saved, String> {
        let mut damage = None;
        for (epoch, name) in self.snapshot_names().into_iter().rev() {
            match read_sealed(store, name, Snapshot::decode).await {
                Err(error) if error.is_loss() => damage = damage.or(Some(error)),
                outcome => return Ok(Saved { epoch, snapshot: outcome?, damage }),
            }
        }
        Err(damage.map_or_else(|| "no cluster has saved its state in this place".to_owned(), Into::into))
    }
}

/// Reads an object that has its own checksum.
pub(crate) async fn read_sealed<T>(
    store: &dyn ObjectStore,
    name: String,
    decode: fn(&Bytes) -> Result<T, DecodeError>,
) -> Result<T, ObjectError> {
    let damaged = |error| ObjectErrorKind::Damaged.because(format!("{name}: {error}"));
    retrying(async || decode(&store.get(name.clone(), None).await?).map_err(damaged)).await
}

/// # Errors
/// The store fails, or the snapshot is missing or damaged.
pub async fn read_snapshot(store: &dyn ObjectStore, epoch: u64) -> Result<Snapshot, ObjectError> {
    read_sealed(store, names::snapshot(epoch), Snapshot::decode).await
}
