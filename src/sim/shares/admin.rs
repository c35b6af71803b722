//! The administrator of the share group. It also reads the topics as an ordinary consumer, for the final checks.

use super::caller::{Caller, Target};
use super::record::{Record, decode};
use super::{GROUP, LETTERS, PATIENCE, Stage, TOPIC};
use crate::admin::creatable_topic;
use crate::client::{
    ALTER_SHARE_OFFSETS, CREATE_TOPICS, Call, DELETE_RECORDS, DESCRIBE_SHARE_OFFSETS, FETCH,
    INCREMENTAL_ALTER_CONFIGS,
};
use crate::committed::committed_records;
use crate::workload::fetch_request;
use ringlog_base::Offset;
use ringlog_wire::generated::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use ringlog_wire::generated::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use ringlog_wire::generated::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use ringlog_wire::generated::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponsePartition as Position;
use ringlog_wire::generated::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ringlog_wire::generated::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteRecordsRequest, DeleteRecordsResponse, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse, FetchRequest, FetchResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};
use ringlog_wire::{Decode, Encode};
use std::fmt::Debug;

/// Kafka's resource types of settings.
const TOPIC_RESOURCE: i8 = 2;
const GROUP_RESOURCE: i8 = 32;

/// So low that letters take several batches, and that some records can't be copied.
const LETTER_BYTES_MAX: &str = "8000";

/// Repeats a request until its response is good.
async fn insist<T: Decode + Debug>(
    caller: &mut Caller,
    (to, call): (Target, Call),
    request: &impl Encode,
    is_good: impl Fn(&T) -> bool,
) -> T {
    let until = caller.queue.exec.now() + PATIENCE;
    loop {
        match caller.call(to, call, request).await {
            Some(answer) if is_good(&answer) => return answer,
            answer => assert!(caller.queue.exec.now() < until, "{call:?} is still answered with {answer:?}"),
        }
        caller.back_off().await;
        caller.queue.pause(4).await;
    }
}

async fn create(caller: &mut Caller, name: &str, partitions: i32, settings: &[(&str, String)]) {
    let topics = vec![creatable_topic(name, partitions, caller.queue.factor, settings)];
    let request = CreateTopicsRequest { topics, timeout_ms: 10_000, validate_only: false };
    // TOPIC_ALREADY_EXISTS (36): an earlier attempt has created the topic.
    let exists = |it: &CreateTopicsResponse| matches!(it.topics[0].error_code, 0 | 36);
    insist(caller, (Target::Any, CREATE_TOPICS), &request, exists).await;
}

async fn configure(caller: &mut Caller, resource_type: i8, name: &str, settings: &[(&str, &str)]) {
    let set = |&(name, value): &(&str, &str)| AlterableConfig {
        name: name.into(),
        config_operation: 0,
        value: Some(value.into()),
    };
    let resource = AlterConfigsResource {
        resource_type,
        resource_name: name.into(),
        configs: settings.iter().map(set).collect(),
    };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
    let is_set = |it: &IncrementalAlterConfigsResponse| it.responses[0].error_code == 0;
    insist(caller, (Target::Any, INCREMENTAL_ALTER_CONFIGS), &request, is_set).await;
}

/// Gives the group its settings, and then creates its topic. So a broker that knows the topic knows the settings.
pub(super) async fn set_up(caller: &mut Caller) {
    let queue = caller.queue.clone();
    let (exec, plan) = (&queue.exec, queue.plan);
    let backoff_ms = (plan.pace_us / 1000).to_string();
    let settings = [
        (true, "share.auto.offset.reset", "earliest"),
        (plan.is_ordered, "share.order", "key"),
        (plan.has_delays, "share.delay", "header"),
        (plan.has_transactions, "share.isolation.level", "read_committed"),
        (plan.has_letters, "errors.deadletterqueue.topic.name", LETTERS),
        (exec.chance(50), "errors.deadletterqueue.copy.record.enable", "true"),
        (plan.deliveries_max < 10 && exec.chance(30), "share.retry.backoff.ms", backoff_ms.as_str()),
    ];
    let settings: Vec<_> =
        settings.into_iter().filter(|it| it.0).map(|(_, name, value)| (name, value)).collect();
    configure(caller, GROUP_RESOURCE, GROUP, &settings).await;
    let settings = [
        ("cleanup.policy", if plan.is_compacted { "compact" } else { "delete" }.to_owned()),
        ("min.cleanable.dirty.ratio", "0.0".to_owned()),
        ("segment.ms", ((plan.pace_us / 1000) << exec.below(8)).to_string()),
        ("segment.bytes", (1 << 20).to_string()),
    ];
    create(caller, TOPIC, plan.partitions, &settings).await;
    loop {
        match caller.describe(TOPIC).await {
            Some(topic) => return queue.topic.set(topic.topic_id),
            None => caller.back_off().await,
        }
    }
}

/// Creates the dead letter topic. With `refuses`, its size limit is too low for any letter.
pub(super) async fn create_letters(caller: &mut Caller, refuses: bool) {
    let settings = [
        ("errors.deadletterqueue.group.enable", "true".to_owned()),
        ("segment.bytes", (1 << 20).to_string()),
        ("max.message.bytes", if refuses { "100" } else { LETTER_BYTES_MAX }.to_owned()),
    ];
    create(caller, LETTERS, 1, &settings).await;
}

/// Makes sure that the dead letter topic exists and takes letters.
pub(super) async fn open_letters(caller: &mut Caller) {
    create_letters(caller, false).await;
    configure(caller, TOPIC_RESOURCE, LETTERS, &[("max.message.bytes", LETTER_BYTES_MAX)]).await;
}

/// Pauses and resumes the group during the faults.
pub(super) async fn pause_and_resume(mut caller: Caller) {
    let queue = caller.queue.clone();
    while queue.stage.get() == Stage::Faults {
        for (value, pauses) in [("true", 100), ("false", 20)] {
            queue.pause(pauses).await;
            configure(&mut caller, GROUP_RESOURCE, GROUP, &[("share.paused", value)]).await;
        }
    }
}

/// Deletes records during the faults, whatever the group has done with them. Goes on until a deletion has succeeded.
pub(super) async fn delete_records(mut caller: Caller) {
    let (queue, mut has_deleted) = (caller.queue.clone(), false);
    while queue.stage.get() == Stage::Faults || !has_deleted {
        queue.pause(60).await;
        let partition_index = queue.random_partition();
        let offset = queue.history.borrow().random_offset(&queue.exec, partition_index);
        queue.history.borrow_mut().note_deletion(partition_index, offset);
        let partitions = vec![DeleteRecordsPartition { partition_index, offset }];
        let topics = vec![DeleteRecordsTopic { name: TOPIC.into(), partitions }];
        let request = DeleteRecordsRequest { topics, timeout_ms: 1000 };
        let answer: Option<DeleteRecordsResponse> =
            caller.call(Target::Leader(TOPIC, partition_index), DELETE_RECORDS, &request).await;
        has_deleted |= answer.is_some_and(|it| it.topics[0].partitions[0].error_code == 0);
        caller.back_off().await;
    }
}

/// Lets the group begin again at random offsets, as soon as the sessions of vanished members have timed out.
pub(super) async fn alter_offsets(caller: &mut Caller) {
    let queue = caller.queue.clone();
    let starts: Vec<Offset> =
        (0..queue.plan.partitions).map(|it| queue.history.borrow().random_offset(&queue.exec, it)).collect();
    let partitions = (0..).zip(&starts).map(|(partition_index, start)| {
        AlterShareGroupOffsetsRequestPartition { partition_index, start_offset: *start }
    });
    let topic =
        AlterShareGroupOffsetsRequestTopic { topic_name: TOPIC.into(), partitions: partitions.collect() };
    let request = AlterShareGroupOffsetsRequest { group_id: GROUP.into(), topics: vec![topic] };
    let is_altered = |it: &AlterShareGroupOffsetsResponse| {
        it.error_code == 0 && it.responses[0].partitions.iter().all(|it| it.error_code == 0)
    };
    insist(caller, (Target::GroupCoordinator, ALTER_SHARE_OFFSETS), &request, is_altered).await;
    tracing::info!(at = ?queue.exec.now(), ?starts, "the offsets are altered");
    queue.history.borrow_mut().begin_again(&starts);
    // A leader passes offsets that have no records by itself.
    let has_holes = queue.plan.has_deletions || queue.plan.is_compacted || queue.plan.has_transactions;
    for it in wait_for_positions(caller, |it| it.lag >= 0).await {
        let start = starts[it.partition_index as usize];
        assert!(it.start_offset == start || has_holes && it.start_offset > start, "{it:?} isn't at {start}");
    }
}

/// Waits until the position of each partition is good, and returns them all.
async fn wait_for_positions(caller: &mut Caller, is_good: impl Fn(&Position) -> bool) -> Vec<Position> {
    let count = caller.queue.plan.partitions as usize;
    let good = |it: &DescribeShareGroupOffsetsResponse| -> Vec<Position> {
        it.groups[0]
            .topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .filter(|it| is_good(it))
            .cloned()
            .collect()
    };
    let groups = vec![DescribeShareGroupOffsetsRequestGroup { group_id: GROUP.into(), topics: None }];
    let (to, request) = (
        (Target::GroupCoordinator, DESCRIBE_SHARE_OFFSETS),
        DescribeShareGroupOffsetsRequest { groups, include_details: true, listed_records: 0 },
    );
    good(&insist(caller, to, &request, |it| good(it).len() == count).await)
}

/// Tells the history what the topic has, and waits until the group reports that it has finished all of it.
pub(super) async fn wait_until_drained(caller: &mut Caller) {
    let (queue, mut ends) = (caller.queue.clone(), Vec::new());
    for partition in 0..queue.plan.partitions {
        let from = queue.history.borrow().deleted(partition);
        let (records, end) = read(caller, TOPIC, partition, from).await;
        records.iter().for_each(|record| queue.history.borrow_mut().note_stored(partition, record));
        ends.push(end);
    }
    let is_drained = |it: &Position| it.lag == 0 && it.start_offset >= ends[it.partition_index as usize];
    let positions = wait_for_positions(caller, |it| is_drained(it) && it.details.parked >= 0).await;
    queue.history.borrow_mut().parked = positions.iter().map(|it| it.details.parked).sum();
}

pub(super) async fn read_letters(caller: &mut Caller) {
    let queue = caller.queue.clone();
    if queue.plan.has_letters {
        let from = queue.history.borrow().counts.letters.cast_signed();
        let (letters, _) = read(caller, LETTERS, 0, from).await;
        letters.iter().for_each(|letter| queue.history.borrow_mut().note_letter(letter));
    }
}

/// Returns the committed records of a partition from an offset on, and its end.
async fn read(
    caller: &mut Caller,
    topic: &'static str,
    partition: i32,
    from: Offset,
) -> (Vec<Record>, Offset) {
    let (mut position, mut found) = (from, Vec::new());
    loop {
        let mut request = fetch_request(&caller.queue.exec, topic, partition, position);
        request.topics[0].partitions[0].partition_max_bytes = 1 << 20;
        let request = FetchRequest { isolation_level: 1, ..request };
        let is_settled = |it: &FetchResponse| {
            let data = &it.responses[0].partitions[0];
            data.error_code == 0 && data.last_stable_offset == data.high_watermark
        };
        let answer = insist(caller, (Target::Leader(topic, partition), FETCH), &request, is_settled).await;
        let data = &answer.responses[0].partitions[0];
        let mut all = decode(data.records.as_ref()).split_off(&from);
        for (meta, records) in committed_records(data) {
            found.extend(records.iter().filter_map(|record| all.remove(&record.offset)));
            position = meta.last_offset() + 1;
        }
        if position >= data.high_watermark {
            return (found, position);
        }
    }
}
