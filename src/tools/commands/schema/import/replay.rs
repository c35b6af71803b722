//! What the records of a topic `_schemas` add up to. Their order counts: compaction keeps records that later ones override.

use crate::schema::contents::{Contents, Object, Place, Version, of_subject};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_registry::{SchemaKey, qualify};
use serde::Deserialize;
use serde_json::from_slice;

#[derive(Deserialize)]
struct Key {
    keytype: String,
    subject: Option<String>,
    version: Option<i32>,
}

#[derive(Deserialize)]
struct Deletion {
    version: i32,
}

#[derive(Default)]
pub(super) struct Replay {
    pub(super) contents: Contents,
    pub(super) warnings: SortedSet<String>,
    /// The version that got each ID last.
    holders: SortedMap<SchemaKey, Place>,
}

impl Replay {
    /// Takes the next record. A null value removes what its key names, and so does Karapace's empty one.
    pub(super) fn take(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), serde_json::Error> {
        let Key { keytype, subject, version } = from_slice(key)?;
        let subject = qualify(".", &subject.unwrap_or_default()).to_string();
        let Contents { versions, configs, modes, .. } = &mut self.contents;
        match (keytype.as_str(), value.filter(|it| !it.is_empty())) {
            ("SCHEMA", Some(value)) => self.add(Version { subject, ..from_slice(value)? }),
            ("SCHEMA", None) => {
                let removed = versions.remove(&(subject.clone(), version.unwrap_or(0)));
                // The settings end with the last version. Karapace writes no record for that.
                if removed.is_some() && of_subject(versions, &subject).next().is_none() {
                    configs.remove(&subject);
                }
                self.contents.subjects.insert(subject);
            }
            ("DELETE_SUBJECT", Some(value)) => {
                let last = from_slice::<Deletion>(value)?.version;
                for (_, it) in versions.range_mut((subject.clone(), i32::MIN)..=(subject, last)) {
                    it.deleted = Some(true);
                }
            }
            ("CLEAR_SUBJECT", Some(_)) => {
                let cleared: Vec<&Version> = if subject.is_empty() {
                    versions.values().filter(|it| !it.subject.starts_with(":.")).collect()
                } else if subject.starts_with(":.") && subject.ends_with(':') {
                    versions.values().filter(|it| it.subject.starts_with(&subject)).collect()
                } else {
                    of_subject(versions, &subject).collect()
                };
                for place in
                    Vec::from_iter(cleared.into_iter().filter(|it| it.is_deleted()).map(Version::place))
                {
                    versions.remove(&place);
                }
            }
            ("CONFIG", Some(value)) => _ = configs.insert(subject, from_slice::<Object>(value)?),
            ("CONFIG", None) => _ = configs.remove(&subject),
            ("MODE", Some(value)) => _ = modes.insert(subject, from_slice::<Object>(value)?),
            ("MODE", None) => _ = modes.remove(&subject),
            ("NOOP" | "CONTEXT" | "DELETE_SUBJECT" | "CLEAR_SUBJECT", _) => {}
            _ => _ = self.warnings.insert(format!("records of the unknown type {keytype} are left out")),
        }
        Ok(())
    }

    /// Two leaders may have given one ID to two schemas. The registry then serves only the first.
    fn add(&mut self, new: Version) {
        let (key, all) = (SchemaKey::of(&new.subject, new.id), &mut self.contents);
        let holder = self.holders.get(&key).and_then(|place| all.versions.get(place));
        if let Some(old) = holder.filter(|it| it.id == new.id && it.schema.text != new.schema.text) {
            self.warnings.insert(format!(
                "version {} of {} is left out, because its ID {} belongs to version {} of {}",
                new.version, new.subject, new.id, old.version, old.subject
            ));
            return;
        }
        self.holders.insert(key, new.place());
        all.highest_id = all.highest_id.max(new.id);
        all.subjects.insert(new.subject.clone());
        all.versions.insert(new.place(), new);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn take(replay: &mut Replay, keytype: &str, subject: Option<&str>, value: &Value) {
        let key = json!({ "keytype": keytype, "subject": subject, "version": value["version"], "magic": 1 });
        let value = (value.get("removed").is_none()).then(|| value.to_string());
        replay.take(key.to_string().as_bytes(), value.as_deref().map(str::as_bytes)).unwrap();
    }

    fn add(replay: &mut Replay, subject: &str, version: i32, id: i32, text: &str) {
        let value =
            json!({ "subject": subject, "version": version, "id": id, "schema": text, "deleted": false });
        take(replay, "SCHEMA", Some(subject), &value);
    }

    /// Each version as SUBJECT/VERSION=ID, with a minus if it is soft-deleted.
    fn state(replay: &Replay) -> String {
        let text = |it: &Version| {
            format!("{}/{}={}{}", it.subject, it.version, it.id, if it.is_deleted() { "-" } else { "" })
        };
        Vec::from_iter(replay.contents.versions.values().map(text)).join(" ")
    }

    #[test]
    fn deletions_reach_only_the_versions_before_them() {
        let replay = &mut Replay::default();
        add(replay, "a", 1, 1, "x");
        add(replay, "a", 2, 9, "y");
        add(replay, "ab", 1, 1, "x");
        take(replay, "DELETE_SUBJECT", Some("a"), &json!({ "version": 3 }));
        add(replay, "a", 3, 3, "z");
        assert_eq!(state(replay), "a/1=1- a/2=9- a/3=3 ab/1=1");
        take(replay, "SCHEMA", Some("a"), &json!({ "version": 2, "removed": true }));
        take(replay, "DELETE_SUBJECT", Some("ab"), &json!({ "version": 1 }));
        take(replay, "CLEAR_SUBJECT", Some("a"), &json!({}));
        assert_eq!((state(replay), replay.contents.highest_id), ("a/3=3 ab/1=1-".to_owned(), 9));
        take(replay, "CLEAR_SUBJECT", None, &json!({}));
        assert_eq!(state(replay), "a/3=3");
    }

    #[test]
    fn an_empty_value_removes_a_version_and_the_last_one_takes_the_settings_along() {
        let replay = &mut Replay::default();
        add(replay, "a", 1, 1, "x");
        add(replay, "a", 2, 2, "y");
        take(replay, "CONFIG", Some("a"), &json!({ "compatibilityLevel": "NONE" }));
        for (version, left, configs) in [(1, "a/2=2", 1), (2, "", 0)] {
            let key = json!({ "keytype": "SCHEMA", "subject": "a", "version": version });
            replay.take(key.to_string().as_bytes(), Some(b"")).unwrap();
            assert_eq!((&*state(replay), replay.contents.configs.len()), (left, configs));
        }
    }

    #[test]
    fn an_id_keeps_its_first_text_within_its_context() {
        let replay = &mut Replay::default();
        add(replay, "a", 1, 1, "x");
        add(replay, "b", 1, 1, "other");
        add(replay, ":.eu:b", 1, 1, "other");
        assert_eq!(state(replay), ":.eu:b/1=1 a/1=1");
        assert!(replay.warnings.first().unwrap().starts_with("version 1 of b is left out"));
    }

    #[test]
    fn the_last_settings_count_and_other_records_are_refused() {
        let replay = &mut Replay::default();
        for (scope, level) in [(None, "FULL"), (Some("a"), "FULL"), (None, "NONE")] {
            take(replay, "CONFIG", scope, &json!({ "compatibilityLevel": level }));
        }
        take(replay, "CONFIG", Some("a"), &json!({ "removed": true }));
        take(replay, "MODE", Some("a"), &json!({ "mode": "READONLY" }));
        assert_eq!(json!(replay.contents.configs), json!({ "": { "compatibilityLevel": "NONE" } }));
        assert_eq!(replay.contents.modes["a"]["mode"], "READONLY");
        assert!(replay.take(b"", None).is_err());
        assert!(replay.take(br#"{"keytype":"SCHEMA"}"#, Some(b"{}")).is_err());
    }
}
