//! Stores that lack objects: after a fault of the store, or because they are copies of a store in use.

use super::restore::{Restored, check_store, launch, prepare};
use super::runs::{create_topics, work_under_faults};
use super::scenarios::{PAIR, PLACE, SINGLE, check_locked_out, leader, run};
use super::workload::{Writer, delete_before};
use super::{COLD, Plan, Site, restore, run_site};
use crate::broker::ProcessEnd;
use crate::cluster::ClusterLayout;
use crate::exec::Exec;
use crate::objects::Objects;
use crate::workload::SimPartition;
use crate::world::wall_ms;
use futures_lite::future::zip;
use ringlog_admin::settings::Resource;
use ringlog_backup::rebuild::Remains;
use ringlog_backup::restore::{Options, find_undo, undo};
use ringlog_backup::{PATIENCE, Patient, verify};
use ringlog_base::{Offset, SortedSet, TopicPartition};
use ringlog_cluster::TierHead;
use ringlog_io::{LocalBoxFuture, ObjectError};
use ringlog_seeds::Seeds;
use ringlog_tier::{Block, names};
use std::rc::Rc;
use std::time::Duration;

/// Several sweeps of a scenario's cluster end in this time, also for the newest objects.
pub(super) const SWEEPS: Duration = Duration::from_secs(20);

/// Finds blocks by their magic number, so that the checks don't depend on labels.
pub(super) fn blocks_in(objects: &Objects) -> Vec<(&str, Block)> {
    let mut found = Vec::new();
    for (name, bytes) in objects {
        let starts =
            (0..bytes.len()).filter(|at| bytes[*at] == b'R' && bytes[*at..].starts_with(b"RINGBLK1"));
        found.extend(starts.filter_map(|at| Some((name.as_str(), Block::decode(bytes.slice(at..)).ok()?))));
    }
    found
}

fn skipping_gaps() -> Options {
    Options { skips_gaps: true, ..Options::default() }
}

/// Checks that a restore from some objects has every offset of their `blocks`, and names all others.
async fn check_restore(site: &Site, objects: Objects, blocks: &[(&str, Block)], verifies: bool) -> Restored {
    let remaining: Vec<_> =
        blocks.iter().filter(|(name, _)| objects.contains_key(*name)).map(|it| &it.1).collect();
    let offsets_of = |key: TopicPartition| {
        remaining.iter().filter(move |it| it.partition == key).flat_map(|it| it.offsets.clone())
    };
    let bucket = site.bucket.another(objects).direct();
    let suspects =
        if verifies { Some(verify(&bucket).await.expect("the copy has a snapshot").damaged) } else { None };
    let restored = prepare(site, bucket, Options { suspects, ..skipping_gaps() }).await;
    for (key, planned) in restored.plan.partitions.iter().filter(|(_, it)| !it.is_compacted) {
        let is_restored = |at: &Offset| !planned.lost.iter().any(|(offsets, _)| offsets.contains(at));
        let stored: SortedSet<_> = offsets_of(*key).filter(|at| *at >= planned.offsets().start).collect();
        assert_eq!(
            planned.offsets().filter(is_restored).collect::<SortedSet<_>>(),
            stored,
            "{key}: {:?}",
            planned.lost
        );
    }
    check_store(site, &restored).await;
    restored
}

/// Lists the store once, and then copies the objects that still exist in a random order. Returns the copy, and the time
/// that the store had reached before, if the copy was quicker than a sweep.
async fn copy(site: &Site) -> (Objects, Option<i64>) {
    let (exec, saved) = (&site.exec, site.snapshot().await.expect("the store has a snapshot").state);
    let (mut names, mut copy) = (Vec::from_iter(site.bucket.objects().keys().cloned()), Objects::new());
    let intervals = [1, 7, 25][exec.below(3) as usize];
    let pause = Duration::from_millis(site.plan.interval_ms * intervals) / names.len() as u32;
    while !names.is_empty() {
        let name = names.swap_remove(exec.below(names.len() as u64) as usize);
        copy.extend(site.bucket.objects().get(&name).map(|bytes| (name.clone(), bytes.clone())));
        exec.sleep(pause).await;
    }
    let ends = site
        .places()
        .into_iter()
        .map(|it| saved.tier().head(site.ledger(it).key).map_or(0, |it| it.complete_ms));
    (copy, ends.min().filter(|_| intervals < 8))
}

async fn copy_while_working(site: &Rc<Site>) -> Vec<(Objects, Option<i64>)> {
    let copying = async {
        site.until("the store has a state", || {
            site.bucket.objects().keys().any(|it| names::parse_kept(it).is_some())
        })
        .await;
        let mut copies = Vec::new();
        while !site.cluster.ending.get() {
            copies.push(copy(site).await);
        }
        copies
    };
    zip(work_under_faults(site), copying).await.1
}

#[test]
fn a_restore_has_every_remaining_block_of_a_copy_and_of_a_store_without_any_one_object() {
    let runs = Seeds::new(1, 30).run(|seed| {
        let exec = Exec::new(seed);
        let layout = ClusterLayout::draw(&exec);
        run_site(
            &exec,
            Plan { layout, interval_ms: 800 << exec.below(2), is_tight: exec.chance(50) },
            async |site| {
                site.bucket.set_fault_percent(exec.below(8));
                create_topics(&site).await;
                let copies = copy_while_working(&site).await;
                site.cut_power();
                for (objects, reached_ms) in copies {
                    check_restore(&site, objects.clone(), &blocks_in(&objects), true).await;
                    let restored = check_restore(&site, objects.clone(), &blocks_in(&objects), false).await;
                    for (key, offsets) in restored.plan.lost() {
                        let older =
                            site.ledgers.borrow().values().find(|it| it.key == key).map(|it| {
                                (it.may_start_at(offsets.end), it.end_before(reached_ms.unwrap_or(0)))
                            });
                        assert!(
                            older.is_none_or(|(is_deleted, end)| is_deleted || offsets.start >= end),
                            "a quick copy lacks {offsets:?} of {key}"
                        );
                    }
                }
                let (all, mut damaged, mut rebuilt) = (site.bucket.objects().clone(), Vec::new(), 0);
                let blocks = blocks_in(&all);
                for name in all.keys() {
                    let mut objects = all.clone();
                    objects.remove(name);
                    let restored = check_restore(&site, objects, &blocks, false).await;
                    for (key, offsets) in restored.plan.lost() {
                        let had = |at| {
                            blocks.iter().any(|(own, it)| {
                                own == name && it.partition == key && it.offsets.contains(&at)
                            })
                        };
                        let saved_end =
                            restored.plan.saved.snapshot.state.tier().head(key).map_or(0, |it| it.end());
                        assert!(
                            (offsets.start..offsets.end.min(saved_end)).all(had),
                            "{name} hadn't {offsets:?} of {key}"
                        );
                    }
                    let has_rebuilt = restored.plan.partitions.values().any(|it| it.index_loss.is_some());
                    rebuilt += u64::from(has_rebuilt);
                    damaged.extend((has_rebuilt || !restored.plan.lost().is_empty()).then_some(restored));
                }
                let one = damaged.swap_remove(exec.below(damaged.len() as u64) as usize);
                launch(&site, &one, ClusterLayout { brokers: 3, coordinators: 0, ..layout }, 0).await;
                (rebuilt, damaged.len() as u64)
            },
        )
    });
    runs.assert_mean_above(1.0, "rebuilt indexes", |run| run.0);
    runs.assert_mean_above(5.0, "objects that were needed", |run| run.1);
}

/// A copy takes time, so it may have an old snapshot beside objects from which blocks were erased later.
#[test]
fn a_restore_names_the_blocks_that_were_erased_after_its_snapshot() {
    const TRIMMED: SimPartition = (1, 0);
    run(0, SINGLE, COLD, async |site, mut writer| {
        site.create_topic(TRIMMED.0, 1, &[]).await;
        let mut last = 0;
        for _ in 0..10 {
            last = writer.write(TRIMMED).await.1;
            write_blocks(site, &mut writer, 1).await;
        }
        site.until_swept().await;
        site.exec.kill(site.tasks);
        let mut copy = site.bucket.objects().clone();
        delete_before(site, TRIMMED, last).await;
        site.exec.sleep(SWEEPS).await;
        for (name, bytes) in copy.iter_mut().filter(|(name, _)| name.starts_with(names::DATA)) {
            site.bucket.objects().get(name).into_iter().for_each(|now| bytes.clone_from(now));
        }
        let restored = check_restore(site, copy.clone(), &blocks_in(&copy), false).await;
        assert!(!restored.plan.lost().is_empty());
    });
}

fn head(site: &Site) -> TierHead {
    site.leader(PLACE).and_then(|(_, it)| it.head).expect("the log is uploaded")
}

pub(super) async fn write_blocks(site: &Site, writer: &mut Writer, count: usize) {
    for _ in 0..count {
        writer.write(PLACE).await;
        site.until_past("a block is uploaded", PLACE, |it| Some(it.head?.end())).await;
    }
}

/// Leaves only the store with the records, ends the watchers, which would object to a loss, and returns the index.
async fn archive(site: &Site, writer: &mut Writer, blocks: usize) -> Remains {
    write_blocks(site, writer, blocks).await;
    site.until_cold(PLACE).await;
    site.until_swept().await;
    site.exec.kill(site.tasks);
    Remains::read(&site.bucket.direct(), &head(site)).await.expect("the client has no faults")
}

pub(super) async fn until_sound(site: &Site) {
    let is_sound =
        async |_: &mut _| verify(&site.bucket.direct()).await.ok().filter(|it| it.problems.is_empty());
    site.caller().until("the store is sound", is_sound).await;
}

#[test]
fn a_leader_rebuilds_its_index_and_finds_a_block_that_comes_back() {
    Seeds::new(4, 24).run(|seed| {
        run(seed, SINGLE, COLD, async |site, mut writer| {
            let index = archive(site, &mut writer, 30).await;
            let page = index
                .manifest
                .iter()
                .flat_map(|it| it.roots())
                .find(|it| it.is_page())
                .expect("the index has a bundle");
            let lost =
                if seed % 2 == 0 { head(site).manifest.expect("it has records") } else { page.location };
            let (node, block) = (leader(site), names::object(index.blocks[14].location.object));
            site.bucket
                .objects()
                .retain(|name, _| *name != names::object(lost.object) && names::parse_claim(name).is_none());
            let away = site.bucket.objects().extract_if(.., |name, _| *name == block && seed % 4 >= 2).next();
            site.bucket.set_fault_percent(3);
            if seed % 3 == 0 {
                site.restart_without_logs(node);
            } else {
                node.end(ProcessEnd::Stop).await;
                node.launch();
            }
            writer.write(PLACE).await;
            site.until_cold(PLACE).await;
            site.exec.sleep(SWEEPS).await;
            site.bucket.objects().extend(away);
            until_sound(site).await;
            site.until_swept().await;
            site.check_logs().await;
        });
    });
}

#[test]
fn what_a_restore_gives_up_is_not_swept_and_returns_with_the_next_restore() {
    Seeds::new(1, 6).run(|seed| {
        run(seed, SINGLE, COLD, async |old, mut writer| {
            let entry = archive(old, &mut writer, 4).await.blocks[seed as usize % 3];
            old.cut_power();
            let (name, bytes) =
                old.bucket.objects().remove_entry(&names::object(entry.location.object)).expect("it exists");
            let restored = prepare(old, old.bucket.client(), Options::default()).await;
            assert_eq!(restored.plan.lost(), [(old.ledger(PLACE).key, entry.offsets())]);
            let new = launch(old, &restored, SINGLE, 0).await;
            new.bucket.objects().insert(name.clone(), bytes.clone());
            new.exec.sleep(SWEEPS).await;
            assert_eq!(
                (new.until_swept().await.set_aside, new.bucket.objects().get(&name)),
                (1, Some(&bytes))
            );
            let copy = new.bucket.another(new.bucket.objects().clone());
            let again = prepare(&new, copy, Options::default()).await;
            assert!(again.plan.partitions.values().all(|it| it.lost.is_empty() && it.given_up.is_empty()));
            new.bucket.objects().retain(|name, _| names::parse_takeover(name).is_none());
            new.until("the released object is swept", || !new.bucket.objects().contains_key(&name)).await;
        });
    });
}

#[test]
fn a_command_outlasts_minutes_without_the_store_but_does_not_wait_for_ever() {
    Seeds::new(1, 4).run(|seed| {
        run(seed, SINGLE, COLD, async |site, mut writer| {
            archive(site, &mut writer, 4).await;
            site.cut_power();
            let (exec, whole) =
                (site.exec.clone(), verify(&site.bucket.direct()).await.expect("it is sound"));
            let pause = move |time, _: &ObjectError| -> LocalBoxFuture<'static, ()> {
                let exec = exec.clone();
                Box::pin(async move { exec.sleep(time).await })
            };
            let store = Patient::new(Box::new(site.bucket.client()), Box::new(pause));
            for away in [PATIENCE / 2, 3 * PATIENCE] {
                let go_away = async {
                    site.exec.sleep(site.exec.micros(0, 20_000)).await;
                    site.bucket.go_away(away);
                };
                let (began, (verified, ())) = (site.exec.now(), zip(verify(&store), go_away).await);
                let found = verified.ok().filter(|it| it.problems.is_empty()).map(|it| it.objects);
                assert_eq!(found, (away < PATIENCE).then_some(whole.objects));
                assert!(site.exec.now() < began + 2 * PATIENCE);
            }
        });
    });
}

#[test]
fn a_takeover_can_be_undone_after_the_new_cluster_has_written_and_swept() {
    Seeds::new(2, 12).run(|seed| {
        run(seed, SINGLE, if seed % 2 == 0 { COLD } else { super::COMPACTED }, async |old, mut writer| {
            old.exec.kill(old.tasks);
            // The new cluster cuts the first block, and sweeps the original.
            if seed % 2 == 0 {
                old.until_cold(PLACE).await;
                super::workload::delete_before(old, PLACE, 1).await;
            }
            // The old cluster goes on uploading until it sees the claim.
            let restore = prepare(old, old.bucket.client(), Options::default());
            let (restored, ()) = zip(restore, writer.write_some(&[PLACE], 8)).await;
            let new = launch(old, &restored, SINGLE, 0).await;
            check_locked_out(old, "has taken it over").await;
            new.until_swept().await;
            new.exec.kill(new.tasks);
            let found = find_undo(&old.bucket, None)
                .await
                .expect("the store has no faults")
                .expect("it isn't undone yet");
            undo(&old.bucket, &found).await.expect("the store has no faults");
            assert!(found.has_run && matches!(find_undo(&old.bucket, None).await, Ok(None)));
            check_locked_out(&new, "has taken it over").await;
            writer.write(PLACE).await;
            old.until_saved(PLACE).await;
            until_sound(old).await;
            assert!(old.until_swept().await.set_aside > 0);
            old.check_logs().await;
            // No block of the abandoned cluster may enter a rebuilt index.
            let mut objects = old.bucket.objects().clone();
            objects.remove(&names::object(head(old).manifest.expect("it has records").object));
            let restored = prepare(old, old.bucket.another(objects), skipping_gaps()).await;
            assert_eq!(restored.plan.lost(), []);
            check_store(old, &restored).await;
        });
    });
}

#[test]
fn a_restore_keeps_the_retention_that_single_brokers_had_and_says_what_would_expire() {
    Seeds::new(1, 4).run(|seed| {
        run(seed, SINGLE, COLD, async |old, mut writer| {
            let later = Options { now_ms: wall_ms(&old.exec) + 8 * 86_400_000, ..Options::default() };
            for keeps_expired in [false, true] {
                let copy = old.bucket.another(old.bucket.objects().clone());
                let plan = prepare(old, copy, Options { keeps_expired, ..later.clone() }).await.plan;
                let expiring: u64 = plan.expiring.iter().map(|it| it.bytes).sum();
                assert_eq!(
                    (expiring, plan.pinned.len()),
                    if keeps_expired { (0, 1) } else { (head(old).all.bytes, 0) }
                );
            }
            old.alter(Resource::Broker(Some(1)), &[("log.retention.ms", "-1")]).await;
            old.alter(Resource::Broker(None), &[("log.retention.ms", "1")]).await;
            writer.write(PLACE).await;
            old.until_cold(PLACE).await;
            let new = restore::replace(old, PAIR, 1, 0).await;
            new.exec.sleep(Duration::from_secs(2)).await;
            new.check_logs().await;
        });
    });
}
