use super::*;
use ringlog_base::SortedMap;
use ringlog_base::random::Random;
use ringlog_seeds::Seeds;
use ringlog_wire::{Reader, Writer};
use std::sync::Arc;

fn schema(nth: u8) -> Arc<Schema> {
    Arc::new(Schema { text: format!("schema {nth}"), guid: Guid([nth; 16]), ..Schema::default() })
}

fn referring(nth: u8, subject: &str, version: i32) -> Arc<Schema> {
    let references = vec![Reference { name: "r".into(), subject: subject.into(), version }];
    Arc::new(Schema { references, ..(*schema(nth)).clone() })
}

fn add(subject: &str, number: i32, id: Option<i32>, schema: Arc<Schema>) -> Step {
    Step::Add { subject: subject.into(), number, id, schema, is_deleted: false }
}

fn remove(subject: &str, number: i32) -> Step {
    Step::Remove { subject: subject.into(), number }
}

fn soft_delete(subject: &str, number: i32) -> Step {
    Step::SoftDelete { subject: subject.into(), number }
}

fn proposal(steps: Vec<Step>) -> Proposal {
    Proposal { expected: Vec::new(), steps, memory_bytes_max: usize::MAX >> 1 }
}

fn commit(registry: &mut Registry, steps: Vec<Step>) -> Result<(), Refusal> {
    registry.decide(&proposal(steps))?.iter().for_each(|edit| registry.apply(edit));
    Ok(())
}

fn conflict(why: &str) -> Result<(), Refusal> {
    Err(Refusal::Conflict(why.to_owned()))
}

#[test]
fn equal_schemas_share_an_id_within_their_context() {
    let mut registry = Registry::default();
    let subjects = [("a", 1), ("b", 2), ("c", 1), (":.eu:a", 2), (":.eu:b", 1), (":.us:a", 1), (":.odd", 1)];
    commit(&mut registry, subjects.map(|(name, nth)| add(name, 1, None, schema(nth))).into()).unwrap();
    assert_eq!(subjects.map(|(name, _)| registry.version(name, 1).unwrap().id), [1, 2, 1, 1, 2, 1, 1]);
    assert_eq!(Vec::from_iter(registry.contexts()), [".eu", ".us"]);
    assert_eq!(registry.subjects(":.eu:").count(), 2);
}

#[test]
fn a_deleted_id_is_never_given_to_another_schema() {
    let mut registry = Registry::default();
    commit(&mut registry, vec![add("a", 1, None, schema(1)), remove("a", 1)]).unwrap();
    assert_eq!(registry.schema(&SchemaKey::of("a", 1)), None);
    assert_eq!(
        commit(&mut registry, vec![add("a", 1, Some(1), schema(2))]),
        conflict("The ID 1 belonged to another schema, and records may still have it.")
    );
    commit(&mut registry, vec![add("a", 1, None, schema(2)), add("b", 1, Some(1), schema(1))]).unwrap();
    assert_eq!(registry.version("a", 1).unwrap().id, 2);
    commit(&mut registry, vec![Step::RaiseIdFloor(70), add(":.new:a", 1, None, schema(3))]).unwrap();
    assert_eq!(registry.version(":.new:a", 1).unwrap().id, 71);
}

#[test]
fn a_forged_guid_gets_no_id() {
    let mut registry = Registry::default();
    commit(&mut registry, vec![add("a", 1, None, schema(1))]).unwrap();
    let forged = Arc::new(Schema { text: "other".into(), ..(*schema(1)).clone() });
    for subject in ["b", ":.eu:b"] {
        assert!(commit(&mut registry, vec![add(subject, 1, None, forged.clone())]).is_err());
    }
}

#[test]
fn a_version_stays_while_a_schema_refers_to_it() {
    let mut registry = Registry::default();
    let steps = vec![add(":.eu:a", 1, None, schema(1)), add(":.eu:b", 1, None, referring(2, "a", 1))];
    commit(&mut registry, steps).unwrap();
    let refusal = conflict("The schema with the ID 2 refers to version 1 of :.eu:a.");
    assert_eq!(commit(&mut registry, vec![soft_delete(":.eu:a", 1)]), refusal);
    commit(&mut registry, vec![soft_delete(":.eu:a", 1), soft_delete(":.eu:b", 1)]).unwrap();
    assert_eq!(commit(&mut registry, vec![remove(":.eu:a", 1)]), refusal);
    assert_eq!(commit(&mut registry, vec![remove(":.eu:a", 1), add(":.eu:a", 1, None, schema(3))]), refusal);
    commit(&mut registry, vec![remove(":.eu:a", 1), remove(":.eu:b", 1)]).unwrap();
    assert_eq!(registry.subjects("").count(), 0);
}

#[test]
fn a_proposal_is_stale_after_any_change_that_concerns_its_subject() {
    let config = |scope: &str| Step::SetConfig { scope: scope.into(), config: Some("{}".into()) };
    let mode = Step::SetMode { scope: "".into(), mode: Some(Mode::ReadOnly) };
    let (other, own) = (add("b", 1, None, schema(2)), add("a", 2, None, schema(2)));
    let changes = [
        (other, false),
        (config(":.eu:"), false),
        (own, true),
        (soft_delete("a", 1), true),
        (config("a"), true),
        (mode, true),
    ];
    for (change, is_stale) in changes {
        let mut registry = Registry::default();
        commit(&mut registry, vec![add("a", 1, None, schema(1))]).unwrap();
        let late =
            Proposal { expected: vec![("a".into(), registry.fingerprint("a"))], ..proposal(Vec::new()) };
        commit(&mut registry, vec![change]).unwrap();
        assert_eq!(registry.decide(&late) == Err(Refusal::Stale), is_stale);
    }
}

#[test]
fn a_full_registry_still_deletes() {
    let mut registry = Registry::default();
    commit(&mut registry, vec![add("a", 1, None, schema(1))]).unwrap();
    let decide = |step| registry.decide(&Proposal { memory_bytes_max: 1, ..proposal(vec![step]) });
    assert!(matches!(decide(add("a", 2, None, schema(2))), Err(Refusal::Full(_))));
    assert!(decide(remove("a", 1)).is_ok());
}

fn random_step(random: &mut Random) -> Step {
    let mut below = |bound| random.below(bound) as u8;
    let subject = ["a", "b", ":.eu:a", ":.eu:b"][usize::from(below(4))];
    let (number, nth, id) = (i32::from(below(4)), below(12), i32::from(below(30)));
    match below(10) {
        0..=3 if nth < 9 => add(subject, number, (id < 10).then_some(id), schema(nth)),
        0..=3 => add(subject, number, None, referring(nth, "a", 1)),
        4 => soft_delete(subject, number),
        5 => Step::SetConfig { scope: subject.into(), config: (nth < 6).then(|| "{}".into()) },
        6 => Step::SetMode { scope: subject.into(), mode: (nth < 6).then_some(Mode::Import) },
        _ => remove(subject, number),
    }
}

fn through_bytes<T>(
    value: &T,
    encode: fn(&T, &mut Writer),
    decode: fn(&mut Reader) -> ringlog_wire::layout::Decoded<T>,
) -> T {
    let mut writer = Writer::new();
    encode(value, &mut writer);
    decode(&mut Reader::new(writer.into_pieces().concat().into())).unwrap()
}

#[test]
fn no_history_changes_an_id_and_every_state_survives_a_snapshot() {
    Seeds::new(20, 2000).run(|seed| {
        let (mut random, mut registry, mut given) =
            (Random::stream(seed, 0), Registry::default(), SortedMap::new());
        for _ in 0..200 {
            let sent = proposal(vec![random_step(&mut random), random_step(&mut random)]);
            assert_eq!(through_bytes(&sent, Proposal::encode, Proposal::decode), sent);
            _ = commit(&mut registry, sent.steps);
            for subject in registry.subjects("") {
                for key in registry.versions(subject).map(|it| SchemaKey::of(subject, it.id)) {
                    let schema = registry.schema(&key).unwrap().clone();
                    assert_eq!(*given.entry(key).or_insert(schema.clone()), schema);
                }
            }
        }
        let mut copy = Registry::default();
        registry.edits().for_each(|edit| copy.apply(&through_bytes(&edit, Edit::encode, Edit::decode)));
        assert_eq!(copy, registry);
        assert!(given.len() > 5);
    });
}

#[test]
fn a_standby_gives_no_id_of_its_source_whatever_it_copies() {
    let (mut source, mut standby) = (Registry::default(), Registry::default());
    commit(&mut source, vec![add("a", 1, Some(1_500_000), schema(1))]).unwrap();
    let floor = standby.floor_beside(source.id_range(), 8).unwrap();
    commit(&mut standby, vec![Step::RaiseIdFloor(floor), add("b", 1, None, schema(2))]).unwrap();
    assert_eq!(standby.version("b", 1).unwrap().id, 3_000_001);
    assert_eq!(standby.floor_beside(source.id_range(), 8), None);
    // The source mirrors the standby too.
    let floor = source.floor_beside(standby.id_range(), 1).unwrap();
    commit(&mut source, vec![Step::RaiseIdFloor(floor), add("c", 1, None, schema(3))]).unwrap();
    commit(&mut standby, vec![add("c", 1, Some(5_000_001), schema(3)), add("d", 1, None, schema(4))])
        .unwrap();
    assert_eq!(
        [source.version("c", 1), standby.version("d", 1)].map(|it| it.unwrap().id),
        [5_000_001, 3_000_002]
    );
    assert_eq!(standby.floor_beside(source.id_range(), 8), None);
    commit(&mut standby, vec![add("e", 1, Some(4_000_000), schema(5)), add("f", 1, None, schema(6))])
        .unwrap();
    assert_eq!(standby.version("f", 1).unwrap().id, 6_000_001, "its range is used up");
}

#[test]
fn a_backup_is_completed_without_bringing_back_what_it_has_deleted() {
    let (mut saved, mut later) = (Registry::default(), Registry::default());
    let first =
        vec![add("a", 1, None, schema(1)), add("a", 2, None, schema(2)), add("b", 1, None, schema(3))];
    commit(&mut later, first.clone()).unwrap();
    commit(&mut saved, [first, vec![soft_delete("a", 1), remove("b", 1)]].concat()).unwrap();
    commit(&mut later, vec![remove("a", 2), add("a", 2, None, schema(4))]).unwrap();
    saved.complete(&later);
    let versions = saved.versions("a").map(|it| (it.number, it.id, it.is_deleted));
    assert_eq!(Vec::from_iter(versions), [(1, 1, true), (2, 4, false), (3, 2, true)]);
    assert_eq!(saved.versions("b").count(), 0);
}

/// The texts of an ID, with all that it refers to.
fn texts(registry: &Registry, id: i32) -> Vec<String> {
    registry.source_of(&SchemaKey::of("", id)).unwrap().files.into_iter().map(|(_, text)| text).collect()
}

#[test]
fn references_keep_their_meaning_when_their_numbers_are_used_again() {
    let (mut own, mut other) = (Registry::default(), Registry::default());
    let both = |nth, ids: [i32; 2]| {
        vec![add("t", 1, Some(ids[0]), schema(nth)), add("u", 1, Some(ids[1]), referring(9, "t", 1))]
    };
    commit(&mut own, both(1, [1, 2])).unwrap();
    commit(&mut other, both(2, [3, 4])).unwrap();
    let steps = |is_followed: &dyn Fn(&str) -> bool| {
        own.steps_to_copy(&other, &"u".into(), other.version("u", 1).unwrap(), is_followed)
    };
    let left_out = own.clone().rehearse(steps(&|subject| subject == "u"));
    assert_eq!(left_out.unwrap_err(), "Version 1 of t exists already, with the ID 1.");
    let (mut copy, mut restored) = (own.clone(), own.clone());
    copy.rehearse(steps(&|_| true)).unwrap();
    restored.complete(&other);
    for registry in [&mut copy, &mut restored] {
        assert_eq!([texts(registry, 2), texts(registry, 4)], [texts(&own, 2), texts(&other, 4)]);
        commit(registry, vec![add("v", 1, None, referring(9, "t", 1))]).unwrap();
        assert_eq!(registry.version("v", 1).unwrap().id, 4);
    }
}
