//! The names in a cluster's place. Objects with other names are never read or deleted.

use ringlog_cluster::{Claim, ObjectId};

/// The folder with the claims, and with the last snapshots of the metadata.
pub const CLUSTER: &str = "cluster";
/// The folder with the blobs of all partitions.
pub const DATA: &str = "data";

/// The random part comes first, because stores divide their load by prefixes.
#[must_use]
pub fn object(id: ObjectId) -> String {
    format!("{DATA}/{:016x}-{:016x}", id.random, id.epoch)
}

#[must_use]
pub fn claim(claim: Claim) -> String {
    format!("{CLUSTER}/owner-{:04x}-{:016x}", claim.generation, claim.random)
}

#[must_use]
pub fn snapshot(epoch: u64) -> String {
    format!("{CLUSTER}/snapshot-{epoch:016x}")
}

/// A snapshot that stays for many intervals. The others vanish while a tool copies the store.
#[must_use]
pub fn kept(epoch: u64) -> String {
    format!("{CLUSTER}/kept-{epoch:016x}")
}

#[must_use]
pub fn parse_kept(name: &str) -> Option<u64> {
    nth_last_number(name, 0).filter(|epoch| kept(*epoch) == name)
}

/// Versions of schemas that the snapshots up to `epoch` may lack. Sorted, these objects are in the order of their changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SchemasObject {
    pub epoch: u64,
    /// `ClusterState::applied` of the writer.
    pub applied: u64,
    pub random: u64,
}

#[must_use]
pub fn schemas(SchemasObject { epoch, applied, random }: SchemasObject) -> String {
    format!("{CLUSTER}/schemas-{epoch:016x}-{applied:016x}-{random:016x}")
}

#[must_use]
pub fn parse_schemas(name: &str) -> Option<SchemasObject> {
    let [random, applied, epoch] = [0, 1, 2].map(|nth| nth_last_number(name, nth));
    Some(SchemasObject { epoch: epoch?, applied: applied?, random: random? })
        .filter(|it| schemas(*it) == name)
}

#[must_use]
pub fn takeover(generation: u16) -> String {
    format!("{CLUSTER}/takeover-{generation:04x}")
}

/// Marks that the records that were deleted before a time are erased.
#[must_use]
pub fn erasure(ms: i64) -> String {
    format!("{CLUSTER}/erased-{ms:016x}")
}

#[must_use]
pub fn parse_takeover(name: &str) -> Option<u16> {
    nth_last_number(name, 0)?.try_into().ok().filter(|it| takeover(*it) == name)
}

#[must_use]
pub fn parse_erasure(name: &str) -> Option<i64> {
    nth_last_number(name, 0)?.try_into().ok().filter(|it| erasure(*it) == name)
}

fn nth_last_number(name: &str, nth: usize) -> Option<u64> {
    u64::from_str_radix(name.rsplit(['/', '-']).nth(nth)?, 16).ok()
}

#[must_use]
pub fn parse_object(name: &str) -> Option<ObjectId> {
    Some(ObjectId { epoch: nth_last_number(name, 0)?, random: nth_last_number(name, 1)? })
        .filter(|id| object(*id) == name)
}

#[must_use]
pub fn parse_claim(name: &str) -> Option<Claim> {
    let generation = nth_last_number(name, 1)?.try_into().ok()?;
    Some(Claim { generation, random: nth_last_number(name, 0)? }).filter(|it| claim(*it) == name)
}

#[must_use]
pub fn parse_snapshot(name: &str) -> Option<u64> {
    nth_last_number(name, 0).filter(|epoch| snapshot(*epoch) == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_objects_of_a_place_inside_this_one_are_foreign() {
        let (id, owner) = (ObjectId { epoch: 1 << 40, random: 7 }, Claim { generation: 2, random: u64::MAX });
        assert_eq!(parse_object(&object(id)), Some(id));
        assert_eq!((parse_claim(&claim(owner)), parse_snapshot(&snapshot(9))), (Some(owner), Some(9)));
        assert_eq!(parse_object(&format!("data/other/{}", object(id))), None);
        assert_eq!((parse_object("data/1-2"), parse_snapshot(&claim(owner))), (None, None));
    }
}
