use super::tests::{answers, header, request};
use super::*;
use crate::testing::Fixture;
use bytes::Bytes;
use ringlog_base::job::{Job, JobStep, NEVER};
use ringlog_cluster::{Command, CommandOutcome};
use ringlog_payload::{Misfit, PayloadChecker, Shape};
use ringlog_registry::{Guid, Proposal, Registry, Schema, SchemaKey, Step};
use ringlog_wire::batch::{BatchBuilder, Codec};
use std::sync::Arc;

/// Takes every schema for JSON that only `{}` fits. It fails on the ID 98, and can't use the ID 99.
pub(crate) struct Checker;

impl PayloadChecker for Checker {
    fn cached_shape(&self, _: &Registry, _: &SchemaKey) -> Option<Arc<Shape>> {
        None
    }

    fn shape(&self, _: &Registry, key: &SchemaKey) -> Result<Arc<Shape>, String> {
        match key.id {
            98 => Err("It has crashed.".to_owned()),
            99 => Ok(Arc::new(Shape::Unusable("it doesn't parse".to_owned()))),
            _ => Ok(Arc::new(Shape::Json)),
        }
    }

    fn check_json(
        &self,
        _: &Registry,
        _: &SchemaKey,
        payloads: &[&[u8]],
    ) -> Result<Vec<(usize, Misfit)>, String> {
        let misfit = || Misfit { field: "a.b".to_owned(), cause: "it is wrong".to_owned() };
        Ok((0..payloads.len()).filter(|at| payloads[*at] != b"{}").map(|at| (at, misfit())).collect())
    }
}

fn propose(steps: Vec<Step>) -> Command {
    Command::Schemas(Proposal { steps, expected: Vec::new(), memory_bytes_max: usize::MAX })
}

/// The number of the version is the ID, and so is each byte of the GUID.
fn add(subject: &str, id: u8) -> Step {
    let schema = Arc::new(Schema { text: id.to_string(), guid: Guid([id; 16]), ..Schema::default() });
    Step::Add { subject: subject.into(), number: id.into(), id: Some(id.into()), schema, is_deleted: false }
}

fn fixture(settings: &[(&str, &str)]) -> Fixture {
    let mut fixture = Fixture::new();
    fixture
        .run(Command::RaiseVersion { version: ringlog_cluster::MetadataVersion::V0_5, validate_only: false });
    fixture.topic("t");
    settings.iter().for_each(|(name, value)| fixture.configure("t", name, value));
    let versions = [
        ("t-value", 1),
        ("t-value", 2),
        ("t-key", 3),
        ("t-value-x", 4),
        (":.eu:t-value", 5),
        ("t-value", 98),
        ("t-value", 99),
    ];
    let mut steps = Vec::from(versions.map(|(subject, id)| add(subject, id)));
    steps.push(Step::SoftDelete { subject: "t-value".into(), number: 2 });
    assert_eq!(fixture.run(propose(steps)), CommandOutcome::Done);
    fixture.partitions = |call| match call.op {
        PartitionOp::Produce(_) => PartitionReply::Produced(Produced::rejected(ErrorCode::None, None)),
        PartitionOp::Reject(_, error) => PartitionReply::Produced(Produced::rejected(error, None)),
        // The number of invalid records comes back as the log start offset.
        PartitionOp::CountInvalid { records, .. } => {
            PartitionReply::Described { error: ErrorCode::None, log_start_offset: records.cast_signed() }
        }
        _ => PartitionReply::Described { error: ErrorCode::None, log_start_offset: -1 },
    };
    fixture
}

fn framed(id: u8, payload: &str) -> Vec<u8> {
    [&[0, 0, 0, 0, id], payload.as_bytes()].concat()
}

fn values(values: &[Vec<u8>]) -> Bytes {
    values.iter().fold(BatchBuilder::new(Codec::None, 5), |batch, it| batch.record(5, None, Some(it))).build()
}

/// The error, and the invalid records with their messages.
fn produce(fixture: &mut Fixture, batch: Bytes) -> (ErrorCode, Vec<String>) {
    let answer = answers(fixture, &request(-1, &[batch])).remove(0);
    let records = answer.record_errors.into_iter();
    let records = records.map(|it| format!("{}: {}", it.batch_index, it.batch_index_error_message.unwrap()));
    (ErrorCode::from_code(answer.error_code).unwrap(), records.collect())
}

#[test]
fn an_id_must_be_a_version_of_the_topics_subject_in_every_codec() {
    let mut fixture = fixture(&[("value.schema.validation", "id"), ("key.schema.validation", "id")]);
    let (long, guid) = (framed(1, &"x".repeat(100_000)), |id| [&[1][..], &[id; 16]].concat());
    for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let valid = || {
            BatchBuilder::new(codec, 5)
                .record(5, Some(&framed(3, "")), Some(&long))
                .record(5, None, Some(&framed(2, "")))
                .record(5, Some(&framed(3, "")), None)
                .record_with_headers(5, None, Some(&long[1..]), &[(b"__value_schema_id", &guid(1))])
        };
        let catch_ups = fixture.catch_ups;
        assert_eq!(
            (produce(&mut fixture, valid().build()), fixture.catch_ups),
            ((ErrorCode::None, vec![]), catch_ups)
        );
        let invalid = valid()
            .record(5, Some(&framed(1, "")), Some(b"plain"))
            .record(5, None, Some(b""))
            .record(5, None, Some(&framed(4, "")))
            .record_with_headers(5, None, Some(&long), &[(b"__value_schema_id", &guid(5))]);
        let (error, records) = produce(&mut fixture, invalid.build());
        assert_eq!((error, fixture.catch_ups), (ErrorCode::InvalidRecord, catch_ups + 1));
        assert_eq!(
            records,
            [
                "4: The key has the schema ID 1, which isn't a version of the subject t-key",
                "5: The value has no schema ID, neither in its first five bytes nor in a header",
                "6: The value has the schema ID 4, which isn't a version of the subject t-value",
                "7: The value has the schema ID 05050505-0505-0505-0505-050505050505, which isn't a version of the subject t-value",
            ]
        );
    }
}

#[test]
fn a_prefix_names_other_subjects_and_their_context() {
    for (prefix, accepted) in
        [("t-", &[1, 2, 4][..]), (":.:", &[1, 2, 4]), (":.eu:", &[5]), ("u", &[]), ("", &[1, 2])]
    {
        let mut fixture = fixture(&[("value.schema.validation", "id"), ("schema.subject.prefix", prefix)]);
        let by_id =
            Vec::from_iter((1..=6).filter(|id| produce(&mut fixture, values(&[framed(*id, "")])).0.is_ok()));
        let by_guid = (1..=6).filter(|id| {
            let header = [&[1][..], &[*id; 16]].concat();
            let batch = BatchBuilder::new(Codec::None, 5).record_with_headers(
                5,
                None,
                Some(b""),
                &[(b"__value_schema_id", &header)],
            );
            produce(&mut fixture, batch.build()).0.is_ok()
        });
        assert_eq!((&by_id[..], &Vec::from_iter(by_guid)[..]), (accepted, accepted), "{prefix}");
    }
}

#[test]
fn an_unknown_id_is_refused_for_good_only_after_catching_up() {
    for mode in ["id", "payload"] {
        let mut fixture = fixture(&[("value.schema.validation", mode)]);
        let batch = || values(&[framed(1, "{}"), framed(4, "{}")]);
        fixture.is_stale = true;
        let answer = answers(&mut fixture, &request(-1, &[batch()])).remove(0);
        assert_eq!(answer.error_code, ErrorCode::NotEnoughReplicas.code());
        assert!(answer.error_message.unwrap().ends_with("can't ask the active controller."));
        fixture.is_stale = false;
        assert_eq!(produce(&mut fixture, batch()).0, ErrorCode::InvalidRecord);
        fixture.overtaking.push(propose(vec![add("t-value", 4)]));
        assert_eq!((produce(&mut fixture, batch()).0, fixture.catch_ups), (ErrorCode::None, 2), "{mode}");
    }
}

#[test]
fn payloads_are_checked_and_a_failed_check_is_retried() {
    let mut fixture =
        fixture(&[("value.schema.validation", "payload"), ("key.schema.validation", "payload")]);
    let batch = BatchBuilder::new(Codec::Lz4, 5)
        .record(5, None, Some(&framed(2, "[]")))
        .record(5, Some(&framed(3, "{}")), Some(&framed(1, "{}")))
        .record(5, Some(&framed(3, "[]")), Some(&framed(99, "{}")));
    assert_eq!(
        answers(&mut fixture, &request(-1, &[batch.build()]))[0].log_start_offset,
        2,
        "records count, not parts"
    );
    assert_eq!(
        produce(&mut fixture, batch.build()).1,
        [
            "0: The value doesn't fit the schema 2 at a.b: it is wrong",
            "2: The value can't be checked against the schema 99: it doesn't parse"
        ]
    );
    assert_eq!(produce(&mut fixture, values(&[framed(98, "{}")])), (ErrorCode::NotEnoughReplicas, vec![]));
}

#[test]
fn counting_refuses_nothing_and_seldom_waits_for_the_controller() {
    let mut fixture = fixture(&[("value.schema.validation", "count"), ("key.schema.validation", "id")]);
    let invalid = [framed(1, "[]"), framed(7, "{}"), framed(98, "{}"), framed(99, "{}"), b"plain".to_vec()];
    let batch = || {
        invalid.iter().fold(BatchBuilder::new(Codec::None, 5), |it, value| it.record(5, None, Some(value)))
    };
    for is_stale in [true, false, false] {
        fixture.is_stale = is_stale;
        assert_eq!(produce(&mut fixture, batch().build()), (ErrorCode::None, vec![]));
    }
    assert_eq!(fixture.catch_ups, 1);
    let answer =
        answers(&mut fixture, &request(-1, &[batch().record(5, Some(b"key"), None).build()])).remove(0);
    assert_eq!(
        (answer.log_start_offset, answer.record_errors.len()),
        (6, 1),
        "only the key refuses the batch"
    );
}

#[test]
fn a_compressed_record_is_checked_up_to_the_topics_size_limit() {
    let mut fixture = fixture(&[("value.schema.validation", "id")]);
    let huge =
        BatchBuilder::new(Codec::Zstd, 5).record(5, None, Some(&framed(1, &"x".repeat(9 << 20)))).build();
    assert!(produce(&mut fixture, huge.clone()).1[0].contains("exceeds max.message.bytes when decompressed"));
    fixture.configure("t", "max.message.bytes", "10000000");
    assert_eq!(produce(&mut fixture, huge).0, ErrorCode::None);
}

#[test]
fn json_is_checked_outside_of_the_lane_for_long_jobs() {
    let fixture = fixture(&[("value.schema.validation", "payload")]);
    let mut checks = BatchChecks::default();
    fixture.with_context(&header(), |context| {
        let topic = context.cluster.topic("t").unwrap();
        for payload in ["{}", "[]"] {
            let demands = context.schemas.demands(context.cluster, topic);
            assert!(checks.check(context, topic, None, demands, values(&[framed(1, payload)])).is_none());
        }
    });
    assert_eq!([(); 3].map(|()| checks.step(Some(NEVER))), [JobStep::Waits, JobStep::Waits, JobStep::Done]);
    let objections = checks.into_results().take(2).map(|it| it.unwrap().objection.is_some());
    assert_eq!(Vec::from_iter(objections), [false, true]);
}

#[test]
fn a_version_that_a_topic_may_hold_is_not_deleted_for_good() {
    let mut fixture = fixture(&[("value.schema.validation", "id")]);
    assert_eq!(produce(&mut fixture, values(&[framed(2, "")])).0, ErrorCode::None);
    let remove = |subject: &str, number| Step::Remove { subject: subject.into(), number };
    let refusal = format!("{:?}", fixture.run(propose(vec![remove("t-value", 2)])));
    assert!(refusal.contains("The topic t may hold records with the ID 2."), "{refusal}");
    let Step::Add { subject, id, schema, .. } = add("t-value", 2) else { unreachable!() };
    let again = Step::Add { subject, number: 100, id, schema, is_deleted: false };
    assert_eq!(
        fixture.run(propose(vec![remove("t-value", 2), again, remove("t-key", 3)])),
        CommandOutcome::Done
    );
    fixture.configure("t", "value.schema.validation", "count");
    assert_eq!(fixture.run(propose(vec![remove("t-value", 100)])), CommandOutcome::Done);
    fixture.configure("t", "value.schema.validation", "id");
    assert_eq!(produce(&mut fixture, values(&[framed(2, "")])).0, ErrorCode::InvalidRecord);
    fixture.configure("t", "schema.subject.prefix", "t-v");
    let refusal = format!("{:?}", fixture.run(propose(vec![remove("t-value-x", 4)])));
    assert!(refusal.contains("A topic with schema.subject.prefix=t-v may hold records"), "{refusal}");
}

#[test]
fn the_settings_need_an_upgraded_cluster_and_exclude_dead_letters() {
    let set = |fixture: &mut Fixture, name: &str, value: &str| {
        let target = ringlog_cluster::ConfigTarget::Topic(fixture.cluster.topic("t").unwrap().id);
        let edits = vec![(name.to_owned(), ringlog_cluster::ConfigEdit::Set(value.to_owned()))];
        format!("{:?}", fixture.run(Command::EditConfigs { target, edits }))
    };
    let mut old = Fixture::new();
    old.topic("t");
    assert!(set(&mut old, "value.schema.validation", "off").contains("needs metadata.version 36"));
    let mut new = fixture(&[("key.schema.validation", "id")]);
    assert!(set(&mut new, "errors.deadletterqueue.group.enable", "true").contains("can't take dead letters"));
}
