//! What a registry lacks of another, and the bodies of the requests to `/import` that bring it.

use crate::schema::contents::{Contents, Object, Place, Version, Versions};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_declared::dependency_order;
use ringlog_registry::SchemaKey;
use serde_json::{Value, json};

/// The IDs that the source may still give, before they meet those of this registry.
const ID_GAP: i32 = 100_000;

/// The limits of a request. The bytes leave room for the escapes of JSON.
const BATCH_ENTRIES_MAX: usize = 1000;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// New IDs lie above this round number.
pub(super) fn id_floor(highest: i32) -> i32 {
    let round = (highest / ID_GAP + 2).saturating_mul(ID_GAP);
    round.min(highest + (i32::MAX - highest) / 2)
}

#[derive(Default)]
pub(super) struct Changes {
    /// The versions that are new or have changed.
    pub(super) versions: Versions,
    /// Those of them that the source has deleted for good. They are only soft-deleted, because records may have their IDs.
    pub(super) dropped: Vec<Place>,
    pub(super) conflicts: Vec<String>,
}

impl Changes {
    pub(super) fn between(source: &Contents, here: &Versions) -> Self {
        let key = |it: &Version| SchemaKey::of(&it.subject, it.id);
        let mut holders = SortedMap::from_iter(here.values().map(|it| (key(it), (it, "here"))));
        let mut changes = Changes::default();
        for (place, new) in &source.versions {
            let (Version { subject, version, id, .. }, old) = (new, here.get(place));
            let (holder, side) = *holders.entry(key(new)).or_insert((new, "in the source"));
            if !holder.schema.reads_like(&new.schema) {
                changes.conflicts.push(format!(
                    "version {version} of {subject} has the ID {id}, which is another schema in version {} of {} {side}",
                    holder.version, holder.subject
                ));
            } else if let Some(old) = old.filter(|old| old.id != *id && !old.is_deleted()) {
                let here = old.id;
                changes.conflicts.push(format!(
                    "version {version} of {subject} has the ID {id} in the source, but {here} here; soft-delete it here, and it makes room"
                ));
            } else if old.is_none_or(|old| old.id != *id || old.is_deleted() != new.is_deleted()) {
                changes
                    .versions
                    .insert(place.clone(), Version { deleted: Some(new.is_deleted()), ..new.clone() });
            }
        }
        // An ID far above those of the source was given here.
        let is_from_source =
            |it: &Version| source.subjects.contains(&it.subject) && it.id - ID_GAP / 2 <= source.highest_id;
        for (place, old) in here {
            if !old.is_deleted() && is_from_source(old) && !source.versions.contains_key(place) {
                changes.versions.insert(place.clone(), Version { deleted: Some(true), ..old.clone() });
                changes.dropped.push(place.clone());
            }
        }
        changes
    }
}

/// A version follows those that it refers to. The modes come last, because they may forbid changes.
pub(crate) fn batches(
    id_floor: i32,
    versions: &Versions,
    configs: &SortedMap<String, Object>,
    modes: &SortedMap<String, Object>,
) -> Vec<Value> {
    let places = SortedSet::from_iter(versions.keys().cloned());
    let order = dependency_order(&places, |place| versions[place].needs().collect());
    let mut entries =
        Vec::from_iter(order.iter().map(|it| ("versions", json!(versions[it]), versions[it].schema.bytes())));
    for (kind, all) in [("configs", configs), ("modes", modes)] {
        for (scope, object) in all {
            let mut entry = json!(object);
            entry["subject"] = if scope.is_empty() { Value::Null } else { scope.as_str().into() };
            let bytes = entry.to_string().len();
            entries.push((kind, entry, bytes));
        }
    }
    let empty = || json!({ "idFloor": id_floor, "versions": [], "configs": [], "modes": [] });
    let (mut batches, mut batch, mut count, mut total) = (Vec::new(), empty(), 0, 0);
    for (kind, entry, bytes) in entries {
        if count == BATCH_ENTRIES_MAX || count > 0 && total + bytes > BATCH_BYTES_MAX {
            batches.push(std::mem::replace(&mut batch, empty()));
            (count, total) = (0, 0);
        }
        batch[kind].as_array_mut().expect("a batch has all lists").push(entry);
        (count, total) = (count + 1, total + bytes);
    }
    batches.push(batch);
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Versions from their subjects, numbers, IDs and texts.
    fn versions(all: &[(&str, i32, i32, &str)]) -> Versions {
        let json =
            all.iter().map(|it| json!({ "subject": it.0, "version": it.1, "id": it.2, "schema": it.3 }));
        json.map(|it| serde_json::from_value(it).unwrap()).map(|it: Version| (it.place(), it)).collect()
    }

    fn source(versions: Versions) -> Contents {
        let subjects = versions.keys().map(|it| it.0.clone()).collect();
        Contents { versions, subjects, highest_id: 9, ..Contents::default() }
    }

    #[test]
    fn a_second_run_brings_only_what_has_changed() {
        let here =
            versions(&[("a", 1, 1, "x"), ("a", 2, 2, "y"), ("a", 4, 200_001, "own"), ("b", 1, 7, "own")]);
        let changes = Changes::between(&source(versions(&[("a", 1, 1, "x"), ("a", 3, 3, "z")])), &here);
        let found = Vec::from_iter(changes.versions.values().map(|it| (it.version, it.is_deleted())));
        assert_eq!(
            (found, changes.dropped.len(), changes.conflicts.len()),
            (vec![(2, true), (3, false)], 1, 0)
        );
    }

    #[test]
    fn all_conflicts_are_named() {
        let new = [("a", 1, 2, "x"), ("b", 1, 1, "y"), (":.eu:b", 1, 1, "y"), ("c", 1, 2, "z")];
        let conflicts = Changes::between(&source(versions(&new)), &versions(&[("a", 1, 1, "x")])).conflicts;
        assert_eq!(
            conflicts,
            [
                "version 1 of a has the ID 2 in the source, but 1 here; soft-delete it here, and it makes room",
                "version 1 of b has the ID 1, which is another schema in version 1 of a here",
                "version 1 of c has the ID 2, which is another schema in version 1 of a in the source",
            ]
        );
    }

    #[test]
    fn batches_are_bounded_and_references_come_first() {
        let large = "x".repeat(BATCH_BYTES_MAX + 1);
        let mut all = versions(&Vec::from_iter(
            (1..=1500).map(|nth| ("z", nth, nth, if nth == 1400 { &*large } else { "" })),
        ));
        let references = json!([{ "name": "n", "subject": "z", "version": 1500 }]);
        let first = json!({ "subject": "a", "version": 1, "id": 1, "schema": "", "references": references });
        all.insert(("a".to_owned(), 1), serde_json::from_value(first).unwrap());
        let batches = batches(5, &all, &SortedMap::new(), &SortedMap::from([(String::new(), Object::new())]));
        let sizes = Vec::from_iter(batches.iter().map(|it| it["versions"].as_array().unwrap().len()));
        assert_eq!(sizes, [1000, 401, 1, 99]);
        assert_eq!([&batches[0]["versions"][0]["version"], &batches[0]["versions"][1]["version"]], [1500, 1]);
        assert_eq!(batches[3]["modes"], json!([{ "subject": null }]));
    }

    #[test]
    fn new_ids_begin_well_above_the_highest_and_leave_room() {
        assert_eq!([0, 1013, 100_001].map(id_floor), [200_000, 200_000, 300_000]);
        assert_eq!(id_floor(i32::MAX - 100), i32::MAX - 50);
    }
}
