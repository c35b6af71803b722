//! `ringlog store` and `ringlog restore` (`docs/guide/restore.md`). They speak to the object store, and to no broker.
#![expect(clippy::disallowed_methods, reason = "these commands run no shard")]

mod check;
mod contents;
mod report;
mod restore;

pub(super) use restore::{Restore, restore};

use crate::args::ConfigFlags;
use crate::{memory, sources};
use bytesize::ByteSize;
use clap::Subcommand;
use futures_lite::future::block_on;
use ringlog_backup::{PATIENCE, Patient, Place, Sweep};
use ringlog_base::{HumanDuration, plural};
use ringlog_commands::ConfirmFlags;
use ringlog_conf::BrokerConf;
use ringlog_io::{LocalBoxFuture, ObjectError, ObjectStore};
use ringlog_objects::StoreClient;
use ringlog_rt::print_line;
use ringlog_tier::names;
use std::cell::Cell;
use std::time::{Duration, Instant};

/// How often a command says that it waits for the store.
const NOTICE_PAUSE: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Subcommand)]
pub enum StoreCommand {
    /// Say whether the store is usable. Writes, reads, lists and deletes one object.
    Check(ConfigFlags),
    /// Show what a restore would bring back, and how recent it is.
    Status(ConfigFlags),
    /// Download every object that a restore would need, and check it.
    Verify(ConfigFlags),
    /// Let the cluster delete the objects that restores have set aside. It first says how many there are.
    Release {
        #[command(flatten)]
        confirm: ConfirmFlags,
        #[command(flatten)]
        flags: ConfigFlags,
    },
}

pub(super) fn run(command: &StoreCommand) -> Result<(), Vec<String>> {
    let (StoreCommand::Check(flags)
    | StoreCommand::Status(flags)
    | StoreCommand::Verify(flags)
    | StoreCommand::Release { flags, .. }) = command;
    let (_, store) = open(flags, !matches!(command, StoreCommand::Check(_)))?;
    match command {
        StoreCommand::Check(_) => block_on(check::run(&*store)).map_err(|problem| vec![problem]),
        StoreCommand::Status(_) => block_on(contents::show(&*store)).map_err(|problem| vec![problem]),
        StoreCommand::Verify(_) => verify(&*store),
        StoreCommand::Release { confirm, .. } => {
            block_on(release(&*store, confirm)).map_err(|problem| vec![problem])
        }
    }
}

/// A command that `waits` outlasts throttling and outages. A folder isn't waited for, because its errors don't pass.
fn open(flags: &ConfigFlags, waits: bool) -> Result<(BrokerConf, Box<dyn ObjectStore>), Vec<String>> {
    let conf = BrokerConf::check(sources::layers(flags), memory::default_bytes())?;
    let url = conf.remote.url.as_deref().ok_or_else(|| vec!["remote.storage.url isn't set".to_owned()])?;
    print_line(&format!("store: {url}"));
    let client = StoreClient::start(url).map_err(|problem| vec![problem])?;
    let (store, said_at) = (Box::new(client.store(None)), Cell::new(None::<Instant>));
    if !waits || conf.remote.is_folder() {
        return Ok((conf, store));
    }
    let pause = move |time: Duration, error: &ObjectError| -> LocalBoxFuture<'static, ()> {
        if said_at.get().is_none_or(|it| it.elapsed() >= NOTICE_PAUSE) {
            said_at.set(Some(Instant::now()));
            print_line(&format!("Trying again for up to {}, because {error}", HumanDuration(PATIENCE)));
        }
        // Calls that were throttled together must not return together.
        Box::pin(client.sleep(time + time * u32::from(random().to_le_bytes()[0]) / 1024))
    };
    Ok((conf, Box::new(Patient::new(store, Box::new(pause)))))
}

fn random() -> u64 {
    u64::from_le_bytes(*ringlog_rt::random_secret().first_chunk().expect("it has 32 bytes"))
}

fn verify(store: &dyn ObjectStore) -> Result<(), Vec<String>> {
    let found = block_on(ringlog_backup::verify(store)).map_err(|problem| vec![problem])?;
    print_line(&format!(
        "{} of records in {} are sound.",
        ByteSize(found.record_bytes),
        plural(found.partitions, "partition")
    ));
    print_line(&format!(
        "The store has {} with {}. Unreferenced: {} (newer than the saved state, or waiting to be deleted).",
        plural(found.objects, "object"),
        ByteSize(found.object_bytes),
        found.unreferenced
    ));
    found.given_up.iter().for_each(|it| print_line(&format!("A restore has given up {it}.")));
    if found.set_aside > 0 {
        print_line(&format!(
            "Restores have set aside {}, until `ringlog store release`.",
            plural(found.set_aside, "object")
        ));
    }
    if found.problems.is_empty() { Ok(()) } else { Err(found.problems) }
}

async fn release(store: &dyn ObjectStore, confirm: &ConfirmFlags) -> Result<(), String> {
    let place = Place::read(store).await?;
    if place.takeovers.is_empty() {
        print_line("No restore has set anything aside.");
        return Ok(());
    }
    let state = place.newest(store).await?.snapshot.state;
    if state.tier().status().claim != place.claims.last().copied() {
        return Err("the cluster that owns the place has to start and to save its state first".to_owned());
    }
    let objects = match Sweep::of(state.tier()).set_aside(store, &place).await {
        Ok((count, bytes)) => {
            format!("{} with {} that restores have set aside", plural(count, "object"), ByteSize(bytes))
        }
        Err(error) if error.is_loss() => {
            format!("all objects that restores have set aside, which can't be counted because {error}")
        }
        Err(error) => return Err(error.into()),
    };
    let losses =
        [objects, "the means to undo the last restore, and to bring back what it has given up".to_owned()];
    if confirm.review_without_cluster("the object store", &losses)? {
        store.delete(place.takeovers.iter().map(|it| names::takeover(*it)).collect()).await?;
        print_line("The cluster's next sweep deletes the objects.");
    }
    Ok(())
}
