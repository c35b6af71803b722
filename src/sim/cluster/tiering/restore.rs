//! Makes a new cluster from the store alone, and compares it with what the old one had acknowledged.

use super::ledger::Ledger;
use super::workload::{GROUP, Writer};
use super::{Site, named};
use crate::cluster::caller::Log;
use crate::cluster::writer::committed;
use crate::cluster::{ClusterLayout, faults, health};
use crate::objects::Bucket;
use crate::workload::SimPartition;
use ringlog_backup::rebuild::Remains;
use ringlog_backup::restore::{self, Options, Plan};
use ringlog_backup::{read_blob, read_snapshot};
use ringlog_cluster::{Claim, Command, CommandOutcome, TierCommand};
use ringlog_tier::{Block, Manifest};
use ringlog_wire::Records;
use ringlog_wire::generated::fetch_response::{AbortedTransaction, PartitionData};
use std::rc::Rc;

/// A place that is prepared for a new cluster.
pub(in crate::cluster) struct Restored {
    bucket: Bucket,
    claim: Claim,
    pub(super) plan: Plan,
}

impl Restored {
    /// What a partition must have. Checks the time that the restore states.
    fn ledger(&self, old: &Site, place: SimPartition) -> Ledger {
        let ledger = old.ledger(place).clone();
        let planned = &self.plan.partitions[&ledger.key];
        let (offsets, head) = (
            planned.offsets(),
            self.plan.saved.snapshot.state.tier().head(ledger.key).expect("it is planned"),
        );
        let first_gap = planned.lost.first().map_or(offsets.end, |(lost, _)| lost.start);
        assert!(
            ledger.end_before(planned.gapless_ms) <= first_gap,
            "{place:?} lacks records from before its stated time"
        );
        assert!(
            ledger.end_before(head.complete_ms) <= offsets.end,
            "{place:?} is older than stated: {head:?}"
        );
        let mut ledger = ledger.cut_at(offsets.end, offsets.is_empty());
        planned.lost.iter().for_each(|(offsets, _)| ledger.lose(offsets.clone()));
        // DeleteRecords may have come after the restored state.
        ledger.deleted = ledger.deleted.min(offsets.start);
        ledger
    }

    fn stated_ms(&self) -> i64 {
        self.plan.partitions.values().map(|it| it.gapless_ms).min().expect("a partition")
    }
}

pub(in crate::cluster) async fn prepare(old: &Site, bucket: Bucket, options: Options) -> Restored {
    let attempt = async |_: &mut _| {
        let plan = Plan::make(&bucket, options.clone()).await.ok()?;
        restore::prepare(&bucket, &|| old.exec.below(u64::MAX), plan).await.ok()
    };
    let (claim, plan) = old.caller().until("a restore is prepared", attempt).await;
    Restored { bucket, claim, plan }
}

/// Compares the prepared logs with the ledgers, which is much quicker than starting a cluster.
pub(in crate::cluster) async fn check_store(old: &Site, restored: &Restored) {
    const SOUND: &str = "a restored index is sound";
    let store = restored.bucket.direct();
    let state = read_snapshot(&store, restored.claim.first_epoch()).await.expect(SOUND).state;
    for place in old.places() {
        let Some(head) = state.tier().head(old.ledger(place).key) else { continue };
        let (index, mut log) = (
            Remains::read(&store, &head).await.expect(SOUND),
            Log { start: head.start, end: head.start, ..Log::default() },
        );
        assert!(index.loss.is_none() && !index.has_gap(&head), "{SOUND}");
        let mut seen = Manifest::default();
        for entry in index.blocks {
            let block = read_blob(&store, entry.location, Block::decode).await.expect(SOUND);
            assert_eq!(block.offsets, entry.offsets());
            seen.note_transactions(&block);
            let aborted = block
                .aborted(entry.offsets())
                .map(|it| AbortedTransaction { producer_id: it.producer.0, first_offset: it.first_offset });
            let records = Some(Records(vec![block.read(entry.offsets(), usize::MAX, true).0]));
            log.extend(&PartitionData {
                records,
                aborted_transactions: Some(aborted.collect()),
                ..Default::default()
            });
        }
        // The rebuild of a lost index reads all blocks only of a compacted log.
        let planned = &restored.plan.partitions[&old.ledger(place).key];
        let is_exact = planned.is_compacted || planned.index_loss.is_none() && planned.lost.is_empty();
        assert!(seen.open.is_empty() || !is_exact, "{place:?} has open transactions: {:?}", seen.open);
        restored.ledger(old, place).check_whole(&Log { end: head.end(), ..log });
    }
}

/// Ends a cluster, and returns its successor, which suffers some faults while it is restored. The state must be at least as
/// recent as `since_ms`.
pub(in crate::cluster) async fn replace(
    old: &Site,
    layout: ClusterLayout,
    since_ms: i64,
    fault_count: u64,
) -> Rc<Site> {
    old.cut_power();
    // A late snapshot would leave it open which state is restored.
    old.until("no call is late", || old.bucket.is_settled()).await;
    let restored = prepare(old, old.bucket.client(), Options::default()).await;
    assert!(restored.stated_ms() >= since_ms, "the state is {} ms too old", since_ms - restored.stated_ms());
    assert!(restored.plan.partitions.values().all(|it| it.lost.is_empty() && it.index_loss.is_none()));
    for ledger in old.ledgers.borrow().values() {
        assert!(
            restored.plan.partitions[&ledger.key].offsets().start >= ledger.deleted,
            "deleted records are back"
        );
    }
    launch(old, &restored, layout, fault_count).await
}

/// Starts the cluster of a prepared place, and checks it.
pub(super) async fn launch(
    old: &Site,
    restored: &Restored,
    layout: ClusterLayout,
    fault_count: u64,
) -> Rc<Site> {
    let new = old.launch_on(&restored.bucket, layout);
    old.places().into_iter().for_each(|place| new.add_ledger(place, restored.ledger(old, place)));
    let command = TierCommand::BeginRestore { claim: restored.claim, brokers: layout.brokers as u16 };
    let begin = async |_: &mut _| {
        let outcome = new.cluster.nodes[0].first_shard()?.command(Command::Tier(command.clone())).await;
        matches!(outcome, CommandOutcome::Done).then_some(())
    };
    new.caller().until("the restore begins", begin).await;
    for _ in 0..fault_count {
        faults::inject(&new.cluster).await;
    }
    faults::stop(&new.cluster);
    health::wait_until_healthy(&new.cluster).await;
    new.check_logs().await;
    check_group(old, restored, &new).await;
    check_new_records(&new).await;
    new
}

/// Any record that was acknowledged before a commit may be a result of the work that the commit confirms.
async fn check_group(old: &Site, restored: &Restored, new: &Site) {
    // A restore allows for clocks that differ by a tenth of an interval, and for results in topics that its snapshot lacks.
    let stated_ms =
        restored.stated_ms().min(restored.plan.saved.snapshot.written_ms) - old.plan.interval_ms as i64 / 10;
    for place in new.places() {
        let commits = new.ledger(place).commits.clone();
        if commits.is_empty() {
            continue;
        }
        let found = committed(&mut new.caller(), GROUP).await.get(&named(place)).map_or(-1, |it| it.0);
        let least = commits.iter().rfind(|(ms, _)| *ms < stated_ms).map_or(-1, |it| it.1);
        let end = new.caller().range(&named(place)).await.1;
        assert!((least..=end).contains(&found), "{place:?}: the group is at {found}, not in {least}..={end}");
        let offsets_of = |place| restored.plan.partitions[&old.ledger(place).key].offsets();
        let start = offsets_of(place).start;
        assert!(
            found == -1 || found >= start,
            "{place:?}: the group is at {found}, before the start {start}"
        );
        let Some((ms, _)) = commits.iter().rfind(|(_, at)| *at < found && start < found) else { continue };
        for other in old.places() {
            let results_end = old.ledger(other).end_before(*ms);
            assert!(
                results_end <= offsets_of(other).end,
                "{place:?}: the group is at {found}, but {other:?} lacks its results up to {results_end}"
            );
        }
    }
}

/// A new producer must not be taken for an old one, and the uploads have to go on.
async fn check_new_records(site: &Rc<Site>) {
    site.bucket.set_fault_percent(0);
    let mut writer = Writer::start(site, None).await;
    for place in site.places() {
        writer.write(place).await;
    }
    for place in site.places() {
        site.until_saved(place).await;
    }
    site.check_logs().await;
}
