//! `ringlog restore`: takes a place in the store for a new cluster, and tells one of its brokers.

use super::{contents, open, random};
use crate::args::ConfigFlags;
use clap::Args;
use futures_lite::future::block_on;
use ringlog_backup::Place;
use ringlog_backup::restore::{damaged_partitions, prepare};
use ringlog_base::escape::printable_lines;
use ringlog_base::{HumanDuration, plural};
use ringlog_cluster::{Command, TierCommand};
use ringlog_commands::ConfirmFlags;
use ringlog_conf::BrokerConf;
use ringlog_io::ObjectStore;
use ringlog_node::{new_users, refuse_kafka, restore as ticket};
use ringlog_rt::{create_folder, print_line, write_private_file};
use ringlog_tier::Snapshot;
use std::path::Path;
use std::time::Duration;

/// A running cluster may save its state this much later than it should, for example because a broker has failed.
const LATENESS: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Args)]
pub struct Restore {
    /// Create the topics when this many brokers run. The default is the old cluster's number, or 1 for a single broker.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    brokers: Option<u16>,
    /// Don't wait to see whether the old cluster still runs. If it does, it stops uploading, and loses its old records.
    #[arg(long)]
    take_over: bool,
    /// Give up the records of the partitions whose index is missing or damaged, and restore the others.
    #[arg(long)]
    skip_damaged: bool,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    flags: ConfigFlags,
}

pub(crate) fn restore(flags: &Restore) -> Result<(), Vec<String>> {
    let (conf, store) = open(&flags.flags)?;
    block_on(run(flags, &conf, &store)).map_err(|problem| vec![problem])
}

async fn run(flags: &Restore, conf: &BrokerConf, store: &dyn ObjectStore) -> Result<(), String> {
    let (place, snapshot) = contents::show(store).await?;
    let dir = Path::new(&conf.data_dir);
    refuse_kafka(dir)?;
    if ticket::was_used(dir) || !conf.cluster.roles.broker {
        return Err(format!(
            "a restore needs the new data directory of a broker, and {} isn't one",
            dir.display()
        ));
    }
    let old_brokers = u16::try_from(snapshot.state.brokers().count()).unwrap_or(u16::MAX);
    let brokers = if conf.cluster.has_peers() { flags.brokers.unwrap_or(old_brokers).max(1) } else { 1 };
    let loss = format!(
        "the claim of cluster {} to this place: if that cluster comes back, it can't use the store",
        snapshot.state.cluster_id()
    );
    let (mut losses, mut given_up) = (vec![loss], Vec::new());
    for (key, error) in damaged_partitions(store, &snapshot.state).await? {
        let name = snapshot.state.partition_name(key);
        if !flags.skip_damaged {
            return Err(format!(
                "{name} can't be restored: {error}. Put the object back, or add --skip-damaged"
            ));
        }
        losses.push(format!("all records of {name}, because {error}"));
        given_up.push(key);
    }
    if !flags.confirm.review_without_cluster("the owner of the place", &losses)? {
        return Ok(());
    }
    if !flags.take_over {
        wait_for_silence(store, &place, &snapshot).await?;
    }
    let unwritable = |error| format!("{}: {error}", dir.display());
    create_folder(dir).map_err(unwritable)?;
    let prepared = prepare(store, &random, &given_up).await?;
    let command = Command::Tier(TierCommand::BeginRestore { claim: prepared.claim, brokers });
    write_private_file(&dir.join(ticket::FILE), &new_users::encode(&[command])).map_err(unwritable)?;
    for group in &prepared.lowered_groups {
        print_line(&printable_lines(&format!(
            "Group {group} had read records that the store lacks, and goes on at their partitions' ends."
        )));
    }
    print_line(&format!(
        "The restore is prepared. Start this broker first. The topics appear with {}.",
        plural(usize::from(brokers), "running broker")
    ));
    Ok(())
}

/// Waits until the old cluster has missed its next snapshot.
async fn wait_for_silence(store: &dyn ObjectStore, place: &Place, last: &Snapshot) -> Result<(), String> {
    let wait = (last.interval + LATENESS).saturating_sub(contents::age(last.written_ms));
    if !wait.is_zero() {
        print_line(&format!("Waiting {} to see whether the old cluster still runs.", HumanDuration(wait)));
    }
    for _ in 0..=wait.as_secs() {
        std::thread::sleep(wait.min(Duration::from_secs(1)));
        if Place::read(store).await?.snapshots.last() != place.snapshots.last() {
            return Err("the old cluster still runs, and nothing was changed. Stop it, or restore from a copy of its objects".to_owned());
        }
    }
    Ok(())
}
