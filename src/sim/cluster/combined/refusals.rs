//! Every pair of features works in some form. The other forms must be refused, also by a restored or promoted topic.

use super::features::{Draw, Feature};
use super::{PLACES, TOPIC};
use crate::client::DELETE_RECORDS;
use crate::cluster::caller::{Caller, To};
use crate::cluster::router::Router;
use crate::cluster::tiering::{COLD, Site, named};
use crate::cluster::writer::Producer;
use crate::workload::topic_name;
use ringlog_admin::settings::{self, Resource};
use ringlog_base::ErrorCode;
use ringlog_wire::generated::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use ringlog_wire::generated::{DeleteRecordsRequest, DeleteRecordsResponse};

pub(super) async fn check_primary(site: &Site, draw: &Draw) {
    if draw.has(Feature::Compaction) && !draw.deletes() {
        refuses_deletion(site).await;
    }
    if draw.has(Feature::Tiering) {
        let setting = if draw.has(Feature::Compaction) { COLD[0] } else { ("cleanup.policy", "compact") };
        refuses_setting(site, setting, ErrorCode::InvalidConfig).await;
    }
}

/// Only the source decides which records a copy has.
pub(super) async fn check_standby(site: &Site) {
    refuses_deletion(site).await;
    refuses_setting(site, ("retention.ms", "1"), ErrorCode::PolicyViolation).await;
    let (mut caller, place) = (site.caller(), named(PLACES[0]));
    let mut producer = Producer::start(&mut caller, None).await;
    let batch = producer.batch(&caller, &place);
    let send = async |caller: &mut Caller| Some(producer.send(caller, &place, &batch).await?.0);
    refuses(site, "a batch", ErrorCode::PolicyViolation, send).await;
}

/// Repeats a request until it gets the expected error. The request must never succeed.
async fn refuses(
    site: &Site,
    what: &str,
    expected: ErrorCode,
    send: impl AsyncFn(&mut Caller) -> Option<i16>,
) {
    let is_refused = async |caller: &mut Caller| {
        let error = send(caller).await?;
        assert_ne!(error, 0, "{what} is accepted");
        (error == expected.code()).then_some(())
    };
    site.caller().until(&format!("{what} gets {expected}"), is_refused).await;
}

async fn refuses_setting(site: &Site, (key, value): (&str, &str), expected: ErrorCode) {
    let operation =
        settings::alter(&Resource::Topic(topic_name(TOPIC)), &[(key, Some(value))], false).catching();
    let alter = async |caller: &mut Caller| {
        Some(caller.attempt(&To::Any, &operation).await?.err().map_or(0, |it| it.code))
    };
    refuses(site, key, expected, alter).await;
}

async fn refuses_deletion(site: &Site) {
    let partitions = vec![DeleteRecordsPartition { partition_index: PLACES[0].1, offset: 1 }];
    let topics = vec![DeleteRecordsTopic { name: topic_name(TOPIC).into(), partitions }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 1000 };
    let delete = async |_: &mut Caller| {
        let leader = Router::new(site.cluster.clone()).leader(PLACES[0]).await?;
        let response: DeleteRecordsResponse = leader.call(DELETE_RECORDS, &request).await?;
        Some(response.topics[0].partitions[0].error_code)
    };
    refuses(site, "DeleteRecords", ErrorCode::PolicyViolation, delete).await;
}
