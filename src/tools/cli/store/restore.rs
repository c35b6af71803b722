//! `ringlog restore`: takes a place in the store for a new cluster, and tells one of its brokers.

use super::{open, random, report};
use crate::args::ConfigFlags;
use clap::Args;
use futures_lite::future::block_on;
use ringlog_backup::restore::{self, Options, Plan, Undo};
use ringlog_backup::{Place, verify};
use ringlog_base::{HumanDuration, plural};
use ringlog_cluster::{Command, TierCommand};
use ringlog_commands::ConfirmFlags;
use ringlog_conf::BrokerConf;
use ringlog_io::ObjectStore;
use ringlog_node::{new_users, refuse_kafka, restore as ticket};
use ringlog_rt::{create_folder, print_line, write_private_file};
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// A running cluster may save its state this much later than it should, for example because a broker has failed.
const LATENESS: Duration = Duration::from_secs(15);
/// A store with fewer bytes of records is always read as a whole.
const SMALL_STORE_BYTES: u64 = 256 << 20;
/// A rehearsal fails if the store is behind by more than this many upload intervals and `LATENESS`.
const STALE_INTERVALS: u32 = 10;
/// How often a rehearsal plans if it finds damage while the cluster goes on.
const REHEARSALS_MAX: usize = 3;

#[derive(Clone, Debug, Args)]
pub struct Restore {
    /// Create the topics when this many brokers run. The default is the old cluster's number, or 1 for a single broker.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    brokers: Option<u16>,
    /// Don't wait to see whether the old cluster still runs. If it does, it stops uploading until --undo.
    #[arg(long)]
    take_over: bool,
    /// Go on although the store lacks records. Consumers skip the named offsets, and what is left of them is set aside.
    #[arg(long)]
    skip_damaged: bool,
    /// Remove the retention limits of the topics whose records would expire at once.
    #[arg(long)]
    keep_expired: bool,
    /// Download every block first, which finds damaged objects as well as missing ones. That is the default up to 256 MiB.
    #[arg(long)]
    verify: bool,
    /// Download every block, and say what a restore would bring back. Writes nothing, so the cluster may be running.
    #[arg(long, conflicts_with = "undo")]
    rehearse: bool,
    /// Fail the rehearsal if the store may lack records of this age, such as 1h. The default is ten upload intervals and 15 s.
    #[arg(long, value_name = "DURATION", requires = "rehearse", value_parser = ringlog_admin::units::parse_duration)]
    max_age: Option<Duration>,
    /// Give the place back to the cluster from which the last restore has taken it.
    #[arg(long, conflicts_with_all = ["brokers", "take_over", "skip_damaged", "keep_expired", "verify"])]
    undo: bool,
    /// Give the place to an earlier owner, after several restores. `ringlog doctor` shows that cluster's number.
    #[arg(long, value_name = "GENERATION", requires = "undo")]
    to: Option<u16>,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    flags: ConfigFlags,
}

pub(crate) fn restore(flags: &Restore) -> Result<(), Vec<String>> {
    let (conf, store) = open(&flags.flags, true)?;
    let outcome = match flags {
        Restore { rehearse: true, .. } => block_on(rehearse(flags, &conf, &*store)),
        Restore { undo: true, .. } => block_on(undo(flags, &*store)),
        _ => block_on(run(flags, &conf, &*store)),
    };
    outcome.map_err(|problem| vec![problem])
}

fn now_ms() -> i64 {
    UNIX_EPOCH.elapsed().map_or(0, |it| it.as_millis()).try_into().unwrap_or(i64::MAX)
}

async fn options(
    flags: &Restore,
    conf: &BrokerConf,
    store: &dyn ObjectStore,
    reads_all: bool,
) -> Result<Options, String> {
    let suspects = if reads_all { Some(verify(store).await?.damaged) } else { None };
    Ok(Options {
        skips_gaps: flags.skip_damaged,
        keeps_expired: flags.keep_expired,
        suspects,
        now_ms: now_ms(),
        offsets_retention_ms: conf.groups.offsets_retention.as_millis().try_into().ok(),
    })
}

/// Fails if the store lacks records that the operator hasn't agreed to give up.
fn accepted_losses(flags: &Restore, plan: &Plan) -> Result<Vec<String>, String> {
    let lost = report::lost(plan);
    if lost.is_empty() || flags.skip_damaged {
        return Ok(lost.into_iter().chain(report::expiring(plan)).collect());
    }
    lost.iter().for_each(|it| print_line(&format!("Missing: {it}.")));
    let advice =
        "Put the objects back, or complete the copy of the store. --skip-damaged restores all other records";
    Err(format!(
        "the store lacks records in {}, and nothing was changed. {advice}",
        plural(lost.len(), "place")
    ))
}

async fn rehearse(flags: &Restore, conf: &BrokerConf, store: &dyn ObjectStore) -> Result<(), String> {
    // The rehearsal's own duration doesn't make a store stale.
    let (began_ms, options) = (now_ms(), options(flags, conf, store, true).await?);
    let mut plan = Plan::make(store, options.clone()).await?;
    for _ in 1..REHEARSALS_MAX {
        // A running cluster deletes what its newer states don't need.
        let has_damage = plan.partitions.values().any(|it| it.index_loss.is_some() || !it.lost.is_empty());
        if has_damage && Place::read(store).await?.snapshots.last() > Some(&plan.saved.epoch) {
            plan = Plan::make(store, options.clone()).await?;
        }
    }
    report::print_plan(&plan);
    accepted_losses(flags, &plan)?.iter().for_each(|it| print_line(&format!("A restore would lose {it}.")));
    restore::rehearse(store, &plan).await?;
    let age_max = flags.max_age.unwrap_or(STALE_INTERVALS * plan.saved.snapshot.interval + LATENESS);
    let stale =
        report::stale(&plan, began_ms.saturating_sub(age_max.as_millis().try_into().unwrap_or(i64::MAX)));
    stale.iter().for_each(|it| print_line(&format!("Stale: {it}.")));
    if !stale.is_empty() {
        return Err(format!(
            "a restore would work, but may lack records that are older than {}. `ringlog doctor` says why a cluster doesn't upload. --max-age sets the limit",
            HumanDuration(age_max)
        ));
    }
    print_line("The cluster can be restored from this store. Nothing was written.");
    Ok(())
}

async fn undo(flags: &Restore, store: &dyn ObjectStore) -> Result<(), String> {
    let Some(undo) = restore::find_undo(store, flags.to).await? else {
        print_line("The last restore is undone already.");
        return Ok(());
    };
    let loss = "the restored cluster's claim to this place: it can't use the store any more, and its uploads are set aside";
    if flags.confirm.review_without_cluster(
        "the owner of the place",
        &Vec::from_iter(undo.has_run.then(|| loss.to_owned())),
    )? {
        restore::undo(store, &undo).await?;
        print_line(
            "The former cluster owns the place again, and goes on by itself. Stop the new brokers, and empty their data directories.",
        );
    }
    Ok(())
}

async fn run(flags: &Restore, conf: &BrokerConf, store: &dyn ObjectStore) -> Result<(), String> {
    let (place, watched_since) = (Place::read(store).await?, Instant::now());
    let snapshot = place.newest(store).await?.snapshot;
    for dir in conf.log_dirs.iter().map(Path::new) {
        refuse_kafka(dir)?;
        if ticket::was_used(dir) || !conf.cluster.roles.broker {
            return Err(format!(
                "a restore needs the new data directory of a broker, and {} isn't one",
                dir.display()
            ));
        }
    }
    let dir = Path::new(&conf.data_dir);
    let old_brokers = u16::try_from(snapshot.state.brokers().count()).unwrap_or(u16::MAX);
    let brokers = if conf.cluster.has_peers() { flags.brokers.unwrap_or(old_brokers).max(1) } else { 1 };
    let reads_all = flags.verify
        || snapshot.state.tier().heads().map(|(_, it)| it.all.bytes).sum::<u64>() < SMALL_STORE_BYTES;
    let plan = Plan::make(store, options(flags, conf, store, reads_all).await?).await?;
    report::print_plan(&plan);
    let is_given_back = Undo::claim_to_fence(&place.claims, None) == Ok(None);
    if is_given_back && snapshot.state.tier().status().claim != place.claims.last().copied() {
        print_line(
            "This is the state of a restore that was undone, because the former cluster hasn't saved one since.",
        );
    }
    if !reads_all {
        print_line("Most objects were only checked for their presence and size. --verify reads them all.");
    }
    let mut losses = accepted_losses(flags, &plan)?;
    let cluster = snapshot.state.cluster_id();
    losses.push(format!("the claim of cluster {cluster} to this place: if that cluster comes back, it needs `ringlog restore --undo`"));
    if !flags.confirm.review_without_cluster("the owner of the place", &losses)? {
        return Ok(());
    }
    if !flags.take_over {
        wait_for_silence(
            store,
            &place,
            (snapshot.interval + LATENESS).saturating_sub(watched_since.elapsed()),
        )
        .await?;
    }
    let unwritable = |error| format!("{}: {error}", dir.display());
    create_folder(dir).map_err(unwritable)?;
    let (shown_epoch, (claim, plan)) = (plan.saved.epoch, restore::prepare(store, &random, plan).await?);
    if plan.saved.epoch != shown_epoch {
        print_line("The old cluster has saved a newer state meanwhile, which is restored instead.");
        report::print_plan(&plan);
    }
    let command = Command::Tier(TierCommand::BeginRestore { claim, brokers });
    // A new machine may have a wrong clock, so the time since the snapshot counts as a downtime.
    write_private_file(&dir.join(ticket::CLOCK_FILE), &ticket::clock_file_at(plan.saved.snapshot.written_ms))
        .map_err(unwritable)?;
    write_private_file(&dir.join(ticket::FILE), &new_users::encode(&[command])).map_err(unwritable)?;
    print_line(&format!(
        "The restore is prepared. Start this broker first. The topics appear with {}.",
        plural(usize::from(brokers), "running broker")
    ));
    Ok(())
}

/// Waits until the old cluster has missed its next snapshot. The snapshot's age proves nothing, because clocks differ.
async fn wait_for_silence(store: &dyn ObjectStore, place: &Place, wait: Duration) -> Result<(), String> {
    if !wait.is_zero() {
        print_line(&format!("Waiting {} to see whether the old cluster still runs.", HumanDuration(wait)));
    }
    for _ in 0..=wait.as_secs() {
        std::thread::sleep(wait.min(Duration::from_secs(1)));
        if Place::read(store).await?.snapshots.last() != place.snapshots.last() {
            return Err(
                "the old cluster still runs, and nothing was changed. Stop it, or use --rehearse".to_owned()
            );
        }
    }
    Ok(())
}
