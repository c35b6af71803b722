//! What must hold at every moment. Most violations would heal with the next upload, before a client could notice them.

use super::Site;
use ringlog_backup::{Place, read_blob, verify};
use ringlog_base::SortedMap;
use ringlog_cluster::TierHead;
use ringlog_shard::ReplicaFacts;
use ringlog_tier::{Entry, Manifest};
use std::rc::Rc;
use std::time::Duration;

pub(super) const PAUSE: Duration = Duration::from_millis(20);

/// Checks that a restore would find every object that it needs.
pub(super) async fn store(site: Rc<Site>) {
    let (mut has_snapshot, mut had_spare) = (false, false);
    loop {
        site.exec.sleep(site.exec.micros(0, 4_000_000)).await;
        let has_spare = Place::read(&site.bucket.direct()).await.is_ok_and(|it| it.snapshots.len() > 1);
        assert!(has_spare || !had_spare, "one damaged snapshot would prevent a restore");
        had_spare = has_spare;
        match verify(&site.bucket.direct()).await {
            Ok(verified) => {
                assert!(verified.problems.is_empty(), "{:#?}", verified.problems);
                has_snapshot = true;
            }
            Err(why) => assert!(!has_snapshot, "{why}"),
        }
    }
}

/// Compares each replica with what it was a moment ago, in the same process.
pub(super) async fn replicas(site: Rc<Site>) {
    let mut known = SortedMap::new();
    loop {
        site.exec.sleep(PAUSE).await;
        let earlier = std::mem::take(&mut known);
        for node in &site.cluster.nodes {
            let epoch = node.first_shard().and_then(|it| it.broker_epoch());
            for now in node.replicas() {
                // A node can lose a replica and get a new one between two looks.
                let is_new = now.entry.iter().flat_map(|it| &it.adding).any(|id| id.0 == node.id());
                let id = (node.id(), epoch, now.partition, is_new);
                if let (Some(before), Some(head)) = (earlier.get(&id), now.head) {
                    check_head(&site, before, &now, head).await;
                    check_start(&site, before, &now, head).await;
                }
                known.insert(id, now);
            }
        }
    }
}

async fn check_head(site: &Site, before: &ReplicaFacts, now: &ReplicaFacts, head: TierHead) {
    let (key, was) = (now.partition, before.head.unwrap_or(TierHead::empty(0)));
    assert!(
        was.start <= head.start && was.end() <= head.end(),
        "{key}: the tier moves back: {was:?}, {head:?}"
    );
    if was.start < head.start {
        let is_allowed =
            site.ledgers.borrow().values().all(|it| it.key != key || it.may_start_at(head.start));
        assert!(is_allowed, "{key}: retention has deleted too much: {head:?}");
    }
    if let Some(at) = head.manifest.filter(|_| now.leads.is_some() && head.manifest != was.manifest)
        && let Ok(manifest) = read_blob(&site.bucket.direct(), at, Manifest::decode).await
    {
        let mut work = site.work.borrow_mut();
        work.pages += u64::from(manifest.roots().any(Entry::is_page));
        work.merges += u64::from(manifest.roots().any(|it| it.merges > 0));
        work.rewrites += u64::from(manifest.rewrite.is_some());
    }
}

/// Checks that a replica deletes only what a restore would find.
async fn check_start(site: &Site, before: &ReplicaFacts, now: &ReplicaFacts, head: TierHead) {
    let (key, start) = (now.partition, now.start);
    if start <= before.start.max(head.start) {
        return;
    }
    // A replica that lacked the records begins at the head's end, which a snapshot needn't have yet.
    if start > before.high_watermark {
        site.work.borrow_mut().bootstraps += u64::from(start <= head.end());
        return;
    }
    let saved = site.snapshot().await.and_then(|it| it.state.tier().head(key)).map_or(0, |it| it.end());
    // A follower may hear of the partition's new start from its leader first.
    let is_deleted = site.ledgers.borrow().values().any(|it| it.key == key && it.may_start_at(start));
    assert!(
        start <= saved || is_deleted,
        "a restore would end at {saved}, but a replica has deleted more: {now:?}"
    );
    site.work.borrow_mut().local_deletions += 1;
}
