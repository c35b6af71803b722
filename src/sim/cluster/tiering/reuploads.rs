//! Stores that lose records which the disks still have.

use super::losses::{until_sound, write_blocks};
use super::scenarios::{PAIR, PLACE, SINGLE, run};
use super::{COLD, Site, restore};
use crate::workload::topic_name;
use ringlog_admin::settings::Resource;
use ringlog_backup::TINY_BYTES;
use ringlog_backup::rebuild::Remains;
use ringlog_seeds::Seeds;
use ringlog_tier::names;

/// Lets the records leave the disks, and checks that the store alone has all of them.
async fn check_store_alone(site: &Site) {
    site.alter(Resource::Topic(topic_name(PLACE.0)), COLD).await;
    site.until_cold(PLACE).await;
    until_sound(site).await;
    site.check_logs().await;
    restore::replace(site, SINGLE, 1, 0).await;
}

#[test]
fn replicas_keep_the_records_that_the_store_has_lost_and_upload_them_again() {
    Seeds::new(4, 40).run(|seed| {
        run(seed, if seed % 8 < 4 { PAIR } else { SINGLE }, &[], async |site, mut writer| {
            write_blocks(site, &mut writer, 5 + site.exec.below(30) as usize).await;
            site.until_saved(PLACE).await;
            // The watchers would object to the loss.
            site.exec.kill(site.tasks);
            let head = site.leader(PLACE).and_then(|(_, it)| it.head).expect("the log is uploaded");
            let blocks = Remains::read(&site.bucket.direct(), &head).await.expect("it has no faults").blocks;
            let at = blocks[site.exec.below(blocks.len() as u64) as usize].location;
            let name = names::object(at.object);
            match seed % 4 {
                2 => site.bucket.objects().retain(|name, _| !name.starts_with(names::DATA)),
                3 if at.len <= TINY_BYTES => drop(site.bucket.objects().entry(name).and_modify(|bytes| {
                    let mut changed = bytes.to_vec();
                    changed[(at.position + at.len / 2) as usize] ^= 1;
                    *bytes = changed.into();
                })),
                _ => drop(site.bucket.objects().remove(&name)),
            }
            site.bucket.set_fault_percent(site.exec.below(4));
            // The backup must be repaired even if no segment is due.
            if seed % 4 == 1 {
                until_sound(site).await;
            }
            check_store_alone(site).await;
        });
    });
}

#[test]
fn uploads_into_an_empty_mount_point_cost_no_record() {
    Seeds::new(2, 30).run(|seed| {
        run(seed, PAIR, if seed % 2 == 0 { COLD } else { &[] }, async |site, mut writer| {
            site.exec.kill(site.tasks);
            for _ in 0..3 {
                writer.write_some(&[PLACE], 1 + site.exec.below(12)).await;
                let mounted = std::mem::take(&mut *site.bucket.objects());
                writer.write_some(&[PLACE], 1 + site.exec.below(12)).await;
                *site.bucket.objects() = mounted;
            }
            check_store_alone(site).await;
        });
    });
}

#[test]
fn a_store_that_is_lost_whole_is_filled_again_once_it_has_the_claim() {
    Seeds::new(2, 30).run(|seed| {
        run(seed, PAIR, &[], async |site, mut writer| {
            site.exec.kill(site.tasks);
            writer.write_some(&[PLACE], 12).await;
            site.bucket.objects().retain(|name, _| names::parse_claim(name).is_some());
            writer.write_some(&[PLACE], 3).await;
            check_store_alone(site).await;
        });
    });
}
