//! Restores of applications whose results are uploaded later than their positions.

use super::scenarios::{PAIR, PLACE, SINGLE, join_share_group, leader, run};
use super::workload::{GROUP, Writer, delete_before};
use super::{Site, named, restore};
use crate::client::{Client, SHARE_FETCH};
use crate::cluster::caller::Caller;
use crate::cluster::writer::{commit, committed};
use crate::workload::SimPartition;
use crate::world::wall_ms;
use ringlog_base::Offset;
use ringlog_seeds::Seeds;
use ringlog_wire::generated::share_fetch_request::AcknowledgementBatch;
use ringlog_wire::generated::{ShareFetchRequest, ShareFetchResponse};
use std::rc::Rc;
use std::time::Duration;

const RESULTS: SimPartition = (1, 0);
const ACCEPT: i8 = 1;
/// All that can be uploaded is saved after this time.
const SAVED: Duration = Duration::from_secs(3);

/// Opens a transaction, which keeps all later results from the store.
async fn hold_up_results(site: &Rc<Site>) {
    site.exec.sleep(SAVED).await;
    Writer::start(site, Some("other")).await.write(RESULTS).await;
    site.exec.sleep(SAVED).await;
}

/// Writes an input and its result, and commits. Returns the position.
async fn work(site: &Site, writer: &mut Writer) -> Offset {
    writer.write(PLACE).await;
    writer.write(RESULTS).await;
    let end = site.ledger(PLACE).end_before(i64::MAX);
    commit(&mut writer.caller, GROUP, &named(PLACE), end).await;
    site.ledger(PLACE).commits.push((wall_ms(&site.exec), end));
    end
}

#[test]
fn a_restored_group_goes_on_at_its_first_input_without_a_result() {
    Seeds::new(2, 12).run(|seed| {
        run(seed, PAIR, &[], async |site, mut writer| {
            site.create_topic(RESULTS.0, 1, &[]).await;
            let mut wanted = work(site, &mut writer).await;
            commit(&mut writer.caller, "ahead", &named(PLACE), 1 << 40).await;
            hold_up_results(site).await;
            let positions = [work(site, &mut writer).await, work(site, &mut writer).await];
            if seed % 2 == 1 {
                wanted = positions[0];
                delete_before(site, PLACE, wanted).await;
            }
            site.exec.sleep(SAVED).await;
            let mut caller = restore::replace(site, PAIR, 1, 0).await.caller();
            assert_eq!(committed(&mut caller, GROUP).await[&named(PLACE)].0, wanted);
            assert_eq!(committed(&mut caller, "ahead").await[&named(PLACE)].0, positions[1]);
        });
    });
}

#[test]
fn a_clock_that_was_ahead_vouches_for_no_later_result() {
    Seeds::new(1, 6).run(|seed| {
        run(seed, SINGLE, &[], async |site, mut writer| {
            site.create_topic(RESULTS.0, 1, &[]).await;
            let wanted = work(site, &mut writer).await;
            for error_ms in [86_400_000, 0] {
                site.cluster.nodes[0].set_clock_error(error_ms);
                site.exec.sleep(SAVED).await;
            }
            hold_up_results(site).await;
            work(site, &mut writer).await;
            site.exec.sleep(SAVED).await;
            let mut caller = restore::replace(site, SINGLE, 1, 0).await.caller();
            assert_eq!(committed(&mut caller, GROUP).await[&named(PLACE)].0, wanted);
        });
    });
}

#[test]
fn a_block_from_a_clock_that_was_ahead_vouches_for_no_later_result() {
    Seeds::new(2, 12).run(|seed| {
        run(seed, SINGLE, &[], async |site, mut writer| {
            site.create_topic(RESULTS.0, 1, &[]).await;
            site.exec.sleep(SAVED).await;
            site.cluster.nodes[0].set_clock_error(86_400_000);
            let with_results = work(site, &mut writer).await;
            // The broker dates this commit a day ahead, so a restore may leave it out.
            site.ledger(PLACE).commits.clear();
            site.exec.sleep(SAVED).await;
            site.cluster.nodes[0].set_clock_error(0);
            // The next object of this partition would have a right time, and a restore reads only recent ones.
            let mut other = Writer::start(site, Some("other")).await;
            other.write(RESULTS).await;
            site.exec.sleep(SAVED / 3).await;
            work(site, &mut writer).await;
            site.exec.sleep(SAVED).await;
            let mut caller = restore::replace(site, SINGLE, 0, 0).await.caller();
            assert!(committed(&mut caller, GROUP).await[&named(PLACE)].0 <= with_results);
        });
    });
}

#[test]
fn a_clock_that_is_set_back_makes_a_restored_group_skip_nothing() {
    Seeds::new(1, 6).run(|seed| {
        run(seed, SINGLE, &[], async |site, mut writer| {
            site.create_topic(RESULTS.0, 1, &[]).await;
            let with_results = work(site, &mut writer).await;
            hold_up_results(site).await;
            site.cluster.nodes[0].set_clock_error(-1_800_000);
            site.exec.sleep(SAVED).await;
            work(site, &mut writer).await;
            site.exec.sleep(SAVED).await;
            let mut caller = restore::replace(site, SINGLE, 0, 0).await.caller();
            assert!(committed(&mut caller, GROUP).await[&named(PLACE)].0 <= with_results);
        });
    });
}

/// A member of the share group.
struct Worker(Client, ShareFetchRequest);

impl Worker {
    async fn join(site: &Site) -> Self {
        let client = Client::for_cluster(&site.exec, leader(site).connect().expect("it serves"));
        let request = join_share_group(site, &client).await;
        Worker(client, request)
    }

    /// Accepts the records of the last fetch. Returns the first and the last offset of the new ones.
    async fn fetch(&mut self) -> Option<(Offset, Offset)> {
        let answer: ShareFetchResponse = self.0.call(SHARE_FETCH, &self.1).await?;
        let acquired =
            answer.responses.iter().flat_map(|it| &it.partitions).flat_map(|it| &it.acquired_records);
        let accepted = acquired.map(|it| AcknowledgementBatch {
            first_offset: it.first_offset,
            last_offset: it.last_offset,
            acknowledge_types: vec![ACCEPT],
        });
        self.1.share_session_epoch += 1;
        let batches = &mut self.1.topics[0].partitions[0].acknowledgement_batches;
        *batches = accepted.collect();
        Some((batches.first()?.first_offset, batches.last()?.last_offset))
    }

    async fn finish_all(&mut self, site: &Site, writer: &mut Writer) -> Offset {
        let end = site.ledger(PLACE).end_before(i64::MAX);
        let step = async |_: &mut Caller| {
            let (_, last) = self.fetch().await?;
            writer.write(RESULTS).await;
            (last + 1 == end).then_some(())
        };
        site.caller().until("all jobs are taken", step).await;
        assert_eq!(self.fetch().await, None);
        end
    }
}

#[test]
fn a_restored_share_group_gets_the_jobs_without_a_result_again() {
    Seeds::new(1, 10).run(|seed| {
        run(seed, SINGLE, &[], async |site, mut writer| {
            site.create_topic(RESULTS.0, 1, &[]).await;
            let mut worker = Worker::join(site).await;
            let wanted = worker.finish_all(site, &mut writer).await;
            hold_up_results(site).await;
            writer.write_some(&[PLACE], 4).await;
            worker.finish_all(site, &mut writer).await;
            site.exec.sleep(SAVED).await;
            let new = restore::replace(site, SINGLE, 1, 0).await;
            let mut worker = Worker::join(&new).await;
            let (first, _) =
                new.caller().until("a job comes", async |_: &mut Caller| worker.fetch().await).await;
            assert_eq!(first, wanted);
        });
    });
}
