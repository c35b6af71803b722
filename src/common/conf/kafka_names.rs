//! Maps Apache Kafka's broker settings to their counterparts, where Ringlog doesn't have a setting of the same name.

use super::layers::NO_REFERENCES;
use super::topic::TOPIC_KEYS;

/// Ringlog's counterpart of one of Kafka's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Counterpart {
    /// A setting with another name.
    Renamed(&'static str),
    /// A setting in milliseconds, and the number of milliseconds in one unit of Kafka's setting.
    InMilliseconds(&'static str, i64),
    /// Ringlog has the setting only at the topic level.
    OfTopics(&'static str),
    /// Ringlog always behaves as if the setting had the first value. The second string says why other values aren't
    /// possible.
    Always(&'static str, &'static str),
    /// There is no counterpart, because Ringlog doesn't need the setting.
    Unneeded(&'static str),
    /// There is no counterpart, because Ringlog lacks the feature.
    Missing(&'static str),
}

use Counterpart::{Always, InMilliseconds, Missing, Renamed, Unneeded};

const SHARDS: &str = "each shard does its own work, and shards says how many there are";
const NO_PEER_LISTENER: &str = "nodes talk to each other on peer.listen, which clients can't use";
const GROUPS: &str = "group coordinators run on the shards and have no such limits";
const METADATA_LOG: &str = "the metadata log manages itself";
const WINDOWS: &str = "quotas are measured over a fixed time";
const LIBRARY: &str = "TLS has one implementation and its safe defaults here";
const TIERED: &str = "tiered storage is built in, and remote.storage.url names the store";
const JAVA: &str = "Java classes can't be loaded";
const METRICS: &str = "metrics are served to Prometheus; see admin.listen";
const TOKENS: &str = "set delegation.token.secret.key instead";
const KERBEROS: &str = "Kerberos (GSSAPI) isn't supported";
const OLD_FORMATS: &str = "old formats and protocols have no switch";
const USERS: &str = "create the users with `ringlog user add`";
const ZOOKEEPER: &str = "there is no ZooKeeper: the nodes keep the metadata themselves";

/// The counterparts by name. A name that ends with a dot stands for all names with that prefix.
#[rustfmt::skip]
const NAMES: &[(&str, Counterpart)] = &[
    ("add.partitions.to.txn.", Unneeded("the coordinator adds partitions at once")),
    ("advertised.host.name", Missing("give advertised.listeners, as for Kafka since 0.10")),
    ("advertised.port", Missing("give advertised.listeners, as for Kafka since 0.10")),
    ("alter.config.policy.class.name", Missing(JAVA)),
    ("alter.log.dirs.replication.quota.", Unneeded(WINDOWS)),
    ("background.threads", Unneeded(SHARDS)),
    ("broker.id", Renamed("node.id")),
    ("broker.id.generation.enable", Missing("each node needs a node.id")),
    ("client.quota.callback.class", Missing(JAVA)),
    ("config.providers", Missing(NO_REFERENCES)),
    ("config.providers.", Missing(NO_REFERENCES)),
    ("connection.failed.authentication.delay.ms", Unneeded("the delay after a failed authentication is fixed")),
    ("control.plane.listener.name", Unneeded(NO_PEER_LISTENER)),
    ("controller.listener.names", Unneeded(NO_PEER_LISTENER)),
    ("controller.quorum.bootstrap.servers", Renamed("coordinator.voters")),
    ("controller.quorum.election.timeout.ms", Renamed("coordinator.election.timeout.ms")),
    ("controller.quorum.voters", Renamed("coordinator.voters")),
    ("controller.quota.window.", Unneeded(WINDOWS)),
    ("controller.", Unneeded(METADATA_LOG)),
    ("cordoned.log.dirs", Unneeded("it is set at runtime, with `ringlog disk cordon`")),
    ("create.topic.policy.class.name", Missing(JAVA)),
    ("delegation.token.master.key", Missing(TOKENS)),
    ("delete.records.purgatory.purge.interval.requests", Unneeded(SHARDS)),
    ("delete.topic.enable", Always("true", "topics can always be deleted, if ACLs allow it")),
    ("early.start.listeners", Unneeded("listeners open when the node is ready")),
    ("errors.deadletterqueue.", Unneeded("any topic with errors.deadletterqueue.group.enable takes dead letters")),
    ("fetch.purgatory.purge.interval.requests", Unneeded(SHARDS)),
    ("follower.fetch.last.tiered.offset.enable", Unneeded("a new replica always begins at the end of the tier")),
    ("group.consumer.assignors", Always("uniform,range", "the assignors can't be chosen")),
    ("group.consumer.", Unneeded(GROUPS)),
    ("group.coordinator.", Unneeded(GROUPS)),
    ("group.share.", Unneeded(GROUPS)),
    ("group.streams.assignors", Always("sticky", "the assignor can't be chosen")),
    ("group.streams.topology.description.plugin.class", Missing("Java plugins can't run here")),
    ("group.streams.", Unneeded(GROUPS)),
    ("host.name", Missing("give listeners, as for Kafka since 0.10")),
    ("inter.broker.listener.name", Unneeded(NO_PEER_LISTENER)),
    ("inter.broker.protocol.version", Unneeded(OLD_FORMATS)),
    ("kafka.metrics.", Unneeded(METRICS)),
    ("log.cleaner.enable", Always("true", "logs are always compacted if their topics ask for it")),
    ("log.cleaner.io.buffer.", Unneeded("compaction chooses its buffers")),
    ("log.cleaner.threads", Unneeded(SHARDS)),
    ("log.dir", Renamed("data.dir")),
    ("log.dir.failure.timeout.ms", Unneeded("a failed disk is reported at once, and a node whose last disk fails ends")),
    
    ("log.flush.", Unneeded("durability says when records are flushed")),
    ("log.message.downconversion.enable", Unneeded(OLD_FORMATS)),
    ("log.message.format.version", Unneeded(OLD_FORMATS)),
    ("log.message.timestamp.difference.max.ms", Renamed("log.message.timestamp.before.max.ms")),
    ("log.retention.hours", InMilliseconds("log.retention.ms", 3_600_000)),
    ("log.retention.minutes", InMilliseconds("log.retention.ms", 60_000)),
    ("log.roll.hours", InMilliseconds("log.roll.ms", 3_600_000)),
    ("log.roll.jitter.", Always("0", "segments are closed without jitter")),
    ("max.incremental.fetch.session.cache.slots", Unneeded("the number of fetch sessions is fixed")),
    ("max.request.partition.size.limit", Always("2000", "the limit is fixed")),
    ("metadata.log.dir", Unneeded("each directory has a copy of the metadata log")),
    ("metadata.", Unneeded(METADATA_LOG)),
    ("metric.reporters", Unneeded(METRICS)),
    ("metrics.", Unneeded(METRICS)),
    ("num.io.threads", Unneeded(SHARDS)),
    ("num.network.threads", Unneeded(SHARDS)),
    ("num.recovery.threads.per.data.dir", Unneeded(SHARDS)),
    ("num.replica.", Unneeded(SHARDS)),
    ("offsets.commit.timeout.ms", Unneeded(GROUPS)),
    ("offsets.load.buffer.size", Unneeded(GROUPS)),
    ("offsets.topic.compression.codec", Always("0", "offsets are stored uncompressed")),
    ("password.encoder.", Unneeded("secrets are in files of their own")),
    ("port", Missing("give listeners, as for Kafka since 0.10")),
    ("principal.builder.class", Missing("set ssl.principal.mapping.rules instead; Java classes can't be loaded")),
    ("producer.purgatory.purge.interval.requests", Unneeded(SHARDS)),
    ("queued.max.", Unneeded("the memory for requests follows from memory.bytes")),
    ("quota.window.", Unneeded(WINDOWS)),
    ("remote.", Unneeded(TIERED)),
    ("replica.fetch.backoff.ms", Unneeded("followers try again by themselves")),
    ("replica.high.watermark.checkpoint.interval.ms", Unneeded("high watermarks are kept with the log")),
    ("replica.socket.", Unneeded("the kernel sizes the buffers of sockets")),
    ("replication.quota.window.", Unneeded(WINDOWS)),
    ("request.timeout.ms", Unneeded("nodes notice by their heartbeats that another is gone")),
    ("reserved.broker.max.id", Missing("each node needs a node.id")),
    ("sasl.jaas.config", Missing(USERS)),
    ("sasl.kerberos.", Missing(KERBEROS)),
    ("sasl.mechanism.controller.protocol", Unneeded(NO_PEER_LISTENER)),
    ("sasl.mechanism.inter.broker.protocol", Unneeded(NO_PEER_LISTENER)),
    ("sasl.oauthbearer.allow.", Always("false", "tokens are always checked in full")),
    ("sasl.oauthbearer.jwt.validator.class", Missing(JAVA)),
    ("sasl.oauthbearer.", Unneeded(NO_PEER_LISTENER)),
    ("sasl.server.callback.handler.class", Missing(JAVA)),
    ("sasl.server.max.receive.size", Unneeded("the size of requests before authentication has a fixed limit")),
    ("sasl.", Unneeded(NO_PEER_LISTENER)),
    ("security.inter.broker.protocol", Unneeded(NO_PEER_LISTENER)),
    ("security.providers", Missing(JAVA)),
    ("share.", Unneeded("__share_group_state is made with the settings offsets.topic.*")),
    ("socket.connection.setup.", Unneeded(NO_PEER_LISTENER)),
    ("socket.", Unneeded("the kernel sizes the buffers and queues of sockets")),
    ("ssl.allow.", Unneeded("certificates may change")),
    ("ssl.ca.location", Renamed("ssl.truststore.location")),
    ("ssl.certificate.location", Renamed("ssl.keystore.location")),
    ("ssl.cipher.suites", Missing("the cipher suites can't be restricted; all have forward secrecy and authenticated encryption")),
    ("ssl.endpoint.identification.algorithm", Unneeded(NO_PEER_LISTENER)),
    ("ssl.engine.factory.class", Missing(JAVA)),
    ("ssl.", Unneeded(LIBRARY)),
    ("telemetry.max.bytes", Missing("metrics of clients aren't collected")),
    ("transaction.abort.timed.out.transaction.cleanup.interval.ms", Unneeded("a transaction ends at its timeout")),
    ("transaction.partition.verification.enable", Always("true", "partitions of a transaction are always verified")),
    ("transaction.state.log.load.buffer.size", Unneeded(GROUPS)),
    ("transaction.two.phase.commit.enable", Always("false", "two-phase commit isn't supported")),
    ("zookeeper.", Unneeded(ZOOKEEPER)),
];

/// Looks up Ringlog's counterpart of a Kafka setting. `None` if Kafka doesn't know the name either.
pub(super) fn counterpart(name: &str) -> Option<Counterpart> {
    let exact = NAMES.iter().find(|(known, _)| *known == name).map(|(_, found)| *found);
    let of_topics = || {
        let key = TOPIC_KEYS.iter().find(|key| key.kafka_broker_key == Some(name))?;
        Some(key.unsupported.map_or(Counterpart::OfTopics(key.name), |why| Always(key.default, why)))
    };
    let family = || NAMES.iter().find(|(known, _)| known.ends_with('.') && name.starts_with(known));
    exact.or_else(of_topics).or_else(|| family().map(|(_, found)| *found))
}

/// Advice for an operator who has put one of Kafka's settings into Ringlog's configuration.
pub(super) fn advice(name: &str) -> Option<String> {
    Some(match counterpart(name)? {
        Renamed(key) => format!("Kafka's {name} is {key} here"),
        InMilliseconds(key, _) => format!("set {key} instead, in milliseconds"),
        Counterpart::OfTopics(key) => format!("set {key} for each topic instead"),
        Always(value, why) => format!("remove it; it is always {value}, because {why}"),
        Unneeded(why) => format!("remove it; it isn't needed, because {why}"),
        Missing(why) => format!("Kafka's setting has no equivalent: {why}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::key;

    #[test]
    fn every_counterpart_exists_and_the_table_has_no_dead_rows() {
        for (nth, (name, found)) in NAMES.iter().enumerate() {
            assert!(key(name).is_none(), "{name} has the same name here");
            assert!(NAMES[..nth].iter().all(|(other, _)| other != name), "{name} is there twice");
            if let Renamed(other) | InMilliseconds(other, _) = found {
                assert!(key(other).is_some(), "{name}: {other}");
            }
        }
    }

    #[test]
    fn settings_of_kafka_lead_to_ours() {
        for (name, expected) in [
            ("broker.id", "Kafka's broker.id is node.id here"),
            ("log.retention.hours", "set log.retention.ms instead, in milliseconds"),
            ("log.cleaner.min.cleanable.ratio", "set min.cleanable.dirty.ratio for each topic instead"),
            (
                "unclean.leader.election.enable",
                "remove it; it is always false, because an unclean leader would",
            ),
            ("zookeeper.connect", "remove it; it isn't needed, because there is no ZooKeeper"),
            ("remote.log.reader.threads", "remove it; it isn't needed, because tiered storage is built in"),
        ] {
            assert!(advice(name).unwrap().starts_with(expected), "{name}: {:?}", advice(name));
        }
        assert_eq!(advice("num.partition"), None);
    }
}
