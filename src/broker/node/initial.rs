//! Creates what the settings `initial.*` ask for, before the broker accepts clients.

use bytes::Bytes;
use ringlog_api::{create_group_topic, create_transaction_topic};
use ringlog_base::{ErrorCode, TopicId, join_all};
use ringlog_cluster::{Command, CommandOutcome, CredentialChange};
use ringlog_conf::{BrokerConf, InitialUser};
use ringlog_group::OFFSETS_TOPIC;
use ringlog_io::Runtime as _;
use ringlog_rt::{RtWorld, random_secret};
use ringlog_security::sasl::{ITERATIONS_DEFAULT, ScramCredential, ScramMechanism};
use ringlog_shard::Shard;
use ringlog_share::STATE_TOPIC;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long a broker of a cluster waits for the other brokers that a topic's replicas need.
const BROKERS_WAIT_MAX: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A coordinator with a damaged log may never load, which must not keep producers out.
const LOAD_WAIT_MAX: Duration = Duration::from_secs(30);
const LOAD_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Tells the health check whether everything is prepared, and all listeners accept clients.
#[derive(Clone, Default)]
pub(crate) struct Opening(Arc<AtomicBool>);

impl Opening {
    pub(crate) fn finish(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_done(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Every shard calls this. The first shard creates the users and topics.
///
/// # Errors
/// A message for the operator.
pub(super) async fn prepare(conf: &BrokerConf, shard: &Shard, world: &RtWorld) -> Result<(), String> {
    if shard.is_first() {
        let declaration = shard.declare_users();
        if declaration.is_none() {
            world.spawn(declare_after_upgrade(conf.clone(), shard.clone(), world.clone()));
        }
        let execute = async |(setting, command)| execute(conf, shard, world, setting, command).await;
        join_all(commands(conf, shard, world, declaration.unwrap_or_default()).into_iter().map(execute))
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
    }
    let deadline = world.mono() + LOAD_WAIT_MAX;
    while conf.initial.has_coordinators && !shard.has_loaded_coordinators() && world.mono() < deadline {
        world.sleep(LOAD_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Declares the users as soon as the metadata version allows it. The next start needs this list to see which users were
/// removed from the configuration.
async fn declare_after_upgrade(conf: BrokerConf, shard: Shard, world: RtWorld) {
    loop {
        world.sleep(RETRY_PAUSE).await;
        let Some(commands) = shard.declare_users() else { continue };
        for command in commands {
            // After a refusal, the next start tries again.
            _ = execute(&conf, &shard, &world, "initial.users", command).await;
        }
        return;
    }
}

/// Each command with the setting that asks for it.
fn commands(
    conf: &BrokerConf,
    shard: &Shard,
    world: &RtWorld,
    declaration: Vec<Command>,
) -> Vec<(&'static str, Command)> {
    let (initial, id) = (&conf.initial, || TopicId::from_random(world.random(), world.random()));
    let mut all = Vec::new();
    if initial.has_coordinators {
        let of_groups = [OFFSETS_TOPIC, STATE_TOPIC].map(|name| create_group_topic(conf, 1, name, id()));
        all.extend(
            of_groups
                .into_iter()
                .chain([create_transaction_topic(conf, 1, id())])
                .map(|it| ("initial.coordinators", it)),
        );
    }
    all.extend(declaration.into_iter().map(|it| ("initial.users", it)));
    for user in &initial.users {
        let commands = ScramMechanism::ALL.map(|mechanism| set_password(shard, user, mechanism));
        all.extend(commands.into_iter().flatten().map(|it| ("initial.users", it)));
    }
    all.extend(initial.topics.iter().map(|topic| ("initial.topics", shard.initial_topic(topic, id()))));
    all
}

/// `None` if the user has this password already.
fn set_password(shard: &Shard, user: &InitialUser, mechanism: ScramMechanism) -> Option<Command> {
    let with_salt = |salt: Bytes| {
        let salted = mechanism.salt_password(user.password.as_bytes(), &salt, ITERATIONS_DEFAULT);
        ScramCredential::from_salted_password(mechanism, &salted, salt, ITERATIONS_DEFAULT)
    };
    if shard.credential(&user.name, mechanism).is_some_and(|it| it == with_salt(it.salt.clone())) {
        return None;
    }
    let change = CredentialChange::Set(with_salt(Bytes::copy_from_slice(&random_secret())));
    Some(Command::AlterUser { name: user.name.as_str().into(), change })
}

async fn execute(
    conf: &BrokerConf,
    shard: &Shard,
    world: &RtWorld,
    setting: &str,
    command: Command,
) -> Result<(), String> {
    let deadline = world.mono() + BROKERS_WAIT_MAX;
    loop {
        let CommandOutcome::Refused(refusal) =
            shard.command_of(&format!("Setting:{setting}"), command.clone()).await
        else {
            return Ok(());
        };
        match refusal.error {
            ErrorCode::TopicAlreadyExists => return Ok(()),
            ErrorCode::RequestTimedOut => {}
            ErrorCode::InvalidReplicationFactor if conf.cluster.has_peers() && world.mono() < deadline => {}
            _ => {
                let subject = if let Command::CreateTopic { topic, .. } = &command {
                    topic.name.as_str()
                } else {
                    "a user"
                };
                let (setting, why) = (conf.layers.name_with_variable(setting), refusal.message);
                return Err(format!("{setting}: {subject} can't be created: {why}"));
            }
        }
        world.sleep(RETRY_PAUSE).await;
    }
}
