//! Applies the settings that a container has for Kafka. A setting is applied, or is listed as ignored. A setting that asks for
//! security is applied, or keeps the broker from starting.

use super::super::authorizer::{ALLOW_KEY, CLASS_KEY};
use super::super::cluster::is_cluster_id;
use super::super::initial::TOPICS_KEY;
use super::super::kafka_names::{Counterpart, counterpart};
use super::super::keys::{ConfigKey, ConfigType};
use super::super::layers::{ConfigLayers, LISTENER_PREFIX, ValueSource};
use super::super::listeners::SecurityProtocol;
use super::super::tokens::{KEYS_URL, UNSIGNED};
use super::cluster::parts;
use super::given::{Container, Given};
use super::nodes::RollCall;
use super::{Import, bitnami, counterpart_of_listener, known_key};

/// Settings that restrict clients, although their names don't look like security settings.
pub(super) const GUARDS: [&str; 2] = ["delete.topic.enable", "errors.deadletterqueue.topic.name.prefix"];
/// Beginnings of the words that mark a name as a demand for security.
const SECURITY_WORDS: [&str; 15] = [
    "acl",
    "authentic",
    "authoriz",
    "credential",
    "delegation",
    "jaas",
    "kerberos",
    "krb5",
    "password",
    "principal",
    "sasl",
    "secur",
    "ssl",
    "tls",
    "users",
];

/// Beginnings of the names that configure Java, or programs beside the broker.
const FOREIGN: [&str; 11] = [
    "confluent.metrics.",
    "debug",
    "gc.",
    "heap.",
    "home",
    "jmx.",
    "jvm.",
    "log4j.",
    "rest.",
    "tools.",
    "zookeeper.",
];

/// Endings of the names that restrict no client. Most concern Kafka's traffic between nodes, and `Import::cluster` secures
/// `peer.listen` instead.
const NOT_FOR_CLIENTS: [&str; 7] = [
    "sasl.inter.broker.protocol",
    "sasl.mechanism",
    "sasl.mechanism.controller.protocol",
    "sasl.mechanism.inter.broker.protocol",
    "ssl.endpoint.identification.algorithm",
    "ssl.protocol",
    "ssl.secure.random.implementation",
];

/// Names whose value is a security protocol. They need nothing more if a listener has that protocol.
const PROTOCOLS: [&str; 2] = ["security.inter.broker.protocol", "security.protocol"];

pub(super) fn asks_for_security(name: &str) -> bool {
    let is_marked = |word: &str| SECURITY_WORDS.iter().any(|it| word.starts_with(it));
    name.split(|it: char| !it.is_ascii_alphanumeric()).any(is_marked)
        || name.ends_with(".policy.class.name")
        || GUARDS.contains(&name)
}

impl ConfigLayers {
    /// Adds the settings that the `KAFKA_*` variables and a mounted `server.properties` stand for.
    pub fn add_kafka_settings(&mut self, container: Container<'_>) {
        let given = Given::of(container, self);
        if given.values.is_empty() {
            return;
        }
        // Each line of the import begins with the name of a setting.
        let named = |line: &str| {
            let (name, rest) = line.split_at(line.find([':', ' ']).unwrap_or(line.len()));
            given.described(name) + rest
        };
        let mut import = Import::new(&given.values, container.host);
        // No other problem matters beside one of these.
        if let Some(line) = import.zookeeper_cluster().or_else(|| import.kerberos()) {
            return self.add_problem(named(&line));
        }
        let has_secret = !self.value("peer.secret.file").0.is_empty()
            || container.variable("RINGLOG_PEER_SECRET_FILE").is_some();
        self.may_stay_alone = import.expects_brokers(container, has_secret);
        self.derived_peer_secret = import.container(container, has_secret);
        self.roll_call = import.roll_call().map(|it| RollCall { refusal: named(&it.refusal), ..it });
        import.refusals.take().iter().for_each(|line| self.add_problem(named(line)));
        import.missing.iter().for_each(|line| self.add_hint(format!("ignoring the {}", named(line))));
        if !import.unneeded.is_empty() {
            let list = Vec::from_iter(import.unneeded.iter().map(|name| given.spelled(name))).join(", ");
            self.add_hint(format!("ignoring these settings, which Ringlog doesn't need: {list}"));
        }
        for (name, value) in &import.settings {
            let source = match name.as_str() {
                // `add_image_defaults` withdraws this implied permission if another layer names an authorizer.
                ALLOW_KEY if given.get(name).is_none_or(|it| !it.eq_ignore_ascii_case(value)) => {
                    ValueSource::Image
                }
                KEYS_URL if given.get(name).is_none() => ValueSource::Image,
                "data.dir" if given.get("log.dirs").is_some() => given.source("log.dirs"),
                "data.dir" => given.source("log.dir"),
                "coordinator.voters" => given.source("controller.quorum.voters"),
                "peer.listen" => given.source("listeners"),
                TOPICS_KEY => given.source("create.topics"),
                _ => given.source(name),
            };
            self.set(name, value, source);
        }
    }
}

impl<'a> Import<'a> {
    /// Imports everything. `unneeded` gets only names. Returns the nodes' shared secret if it follows from the settings.
    fn container(&mut self, container: Container<'_>, has_secret: bool) -> Option<String> {
        self.times();
        std::mem::take(&mut self.missing)
            .into_iter()
            .for_each(|line| self.refusals.get_mut().push(line + "; set a whole number"));
        self.cluster(self.expects_brokers(container, has_secret));
        self.authorization();
        self.missing.clear();
        for guard in self.foreign_guards() {
            self.refusals
                .get_mut()
                .push(format!("{guard}: Java classes can't be loaded; remove it, and use ACLs"));
        }
        if container.is_for_tests {
            self.allow_all_without_authorizer();
        }
        if self.peek("cluster.id").is_some_and(|id| !is_cluster_id(id)) {
            self.take("cluster.id");
            self.missing.push("cluster.id: an ID has 22 characters of URL-safe base64".to_owned());
        }
        let is_member = self.settings.contains_key("coordinator.voters");
        if is_member {
            self.member_of_cluster();
        } else {
            self.single_broker(container);
        }
        let logins = self.users(container);
        if container.is_for_tests && logins.has_unsigned_tokens {
            self.accept_unsigned_tokens();
        }
        let password = logins.controller_password.or(self.take("controller.password").map(str::to_owned));
        self.done.push("controller.password");
        let mut secret = None;
        if is_member && container.is_for_tests && !has_secret {
            secret = self.guard_peers_in_tests(password.as_deref());
        } else {
            self.guard_peers(has_secret);
        }
        let single = self.take("log.dir");
        match self.take("log.dirs").or(single) {
            Some(dirs) if parts(dirs).count() > 1 => self.set("log.dirs", dirs),
            Some(dir) => self.set("data.dir", dir),
            None => {}
        }
        // The variable of the image wurstmeister/kafka, which many Compose files still have.
        if let Some(topics) = self.take("create.topics") {
            self.set(TOPICS_KEY, topics);
        }
        for (name, value) in self.kafka {
            if self.done.contains(&name.as_str()) {
                continue;
            }
            if container.is_for_tests && is_idle_in_kafka(name) {
                self.unneeded.push(name.clone());
            } else {
                self.variable(name, value);
            }
        }
        secret
    }

    /// The refusal of a broker whose clients are to log in by Kerberos.
    fn kerberos(&self) -> Option<String> {
        let needs_it = |(name, value): &(&String, &String)| {
            name.ends_with("sasl.enabled.mechanisms") && value.eq_ignore_ascii_case("GSSAPI")
                || ["Krb5LoginModule", "java.security.krb5."].iter().any(|it| value.contains(it))
        };
        let (name, _) = self.kafka.iter().find(needs_it)?;
        Some(format!(
            "{name}: Ringlog has no Kerberos (GSSAPI), so clients must log in with PLAIN, SCRAM, OAUTHBEARER or certificates"
        ))
    }

    /// Without an authorizer, Kafka never looks at `ALLOW_KEY`.
    fn allow_all_without_authorizer(&mut self) {
        if !self.settings.contains_key(CLASS_KEY)
            && self.peek(ALLOW_KEY).is_some_and(|it| it.eq_ignore_ascii_case("false"))
        {
            self.take(ALLOW_KEY);
            self.set(ALLOW_KEY, "true");
            self.missing.push(format!("{ALLOW_KEY}: as in Kafka, it has no effect without {CLASS_KEY}"));
        }
    }

    /// What Kafka does for OAUTHBEARER without a class that validates tokens.
    fn accept_unsigned_tokens(&mut self) {
        self.set(KEYS_URL, UNSIGNED);
        self.set("sasl.oauthbearer.allow.unverified.issuer", "true");
        self.set("sasl.oauthbearer.allow.unverified.audience", "true");
    }

    pub(super) fn has_listener(&self, is_wanted: impl Fn(SecurityProtocol) -> bool) -> bool {
        let listeners = self.settings.get("listeners").map_or("", String::as_str);
        parts(listeners).filter_map(|it| self.protocol(it.split_once("://")?.0)).any(is_wanted)
    }

    /// Whether a setting belongs to a controller listener, which `peer.listen` replaces.
    pub(super) fn is_of_controllers(&self, name: &str) -> bool {
        let mut controllers = parts(self.peek("controller.listener.names").unwrap_or_default());
        controllers.any(|it| name.starts_with(&format!("{LISTENER_PREFIX}{}.", it.to_lowercase())))
    }

    /// Imports a setting that doesn't depend on other settings. `ConfigLayers::set` reports an invalid value.
    fn variable(&mut self, name: &'a str, value: &str) {
        let is_met =
            |protocol: &str| protocol == "PLAINTEXT" || self.has_listener(|it| it.name() == protocol);
        if PROTOCOLS.contains(&name)
            && !is_met(&value.to_uppercase())
            && self.settings.contains_key("listeners")
        {
            return self.refuse(
                name,
                "no listener has this protocol; give it to one in KAFKA_LISTENER_SECURITY_PROTOCOL_MAP",
            );
        }
        if name == "opts"
            || PROTOCOLS.contains(&name)
                && (is_met(&value.to_uppercase()) || self.peek("process.roles") == Some("controller"))
            || FOREIGN.iter().any(|it| name.starts_with(it))
            || NOT_FOR_CLIENTS.iter().any(|it| name.ends_with(it))
            || bitnami::is_unneeded(name)
            || self.is_of_controllers(name)
        {
            return self.unneeded.push(name.to_owned());
        }
        if let Some(key) = known_key(name) {
            let value = key.kind.normalize(value);
            return match key.kind {
                // Fewer protocols or mechanisms, and smaller requests, admit no further client.
                ConfigType::ListOf(_) if asks_for_security(name) && key.kind.check(&value).is_err() => {
                    self.invalid(name, key, &value, "")
                }
                _ => {
                    let nearest = nearest_in_range(name, key, &value).map(|it| it.to_string());
                    self.missing
                        .extend(nearest.iter().map(|it| format!("{name} = {value}: the limit here is {it}")));
                    self.set(name, nearest.unwrap_or(value));
                }
            };
        }
        let why = match counterpart_of_listener(name) {
            Some(Counterpart::Renamed(key)) if !name.starts_with(LISTENER_PREFIX) => {
                return self.set(key, value);
            }
            Some(Counterpart::Always(only, _)) if value.eq_ignore_ascii_case(only) => return,
            Some(Counterpart::Unneeded(_)) if !asks_for_security(name) => {
                return self.unneeded.push(name.to_owned());
            }
            Some(Counterpart::Always(only, why)) => format!("it is always {only}, because {why}"),
            Some(Counterpart::OfTopics(key)) => format!("set {key} for each topic instead"),
            Some(Counterpart::Unneeded(why) | Counterpart::Missing(why)) => why.to_owned(),
            _ => "Ringlog has no such setting".to_owned(),
        };
        // The variables of an unknown image may name a protocol.
        if asks_for_security(name) || ["SASL_", "SSL://", ":SSL"].iter().any(|it| value.contains(it)) {
            self.refuse(
                name,
                &format!("asks for security that this broker can't give ({why}); remove it to start without"),
            );
        } else {
            self.missing.push(format!("{name}: {why}"));
        }
    }
}

/// Whether a setting that sounds like security restricts no client in Kafka's image either, if the import has left it over. Files
/// for tests are full of these: misspelled names, and settings for protocols that no listener has.
fn is_idle_in_kafka(name: &str) -> bool {
    let is_for_clients = name.starts_with("ssl.") || name.starts_with("sasl.");
    let is_unneeded =
        known_key(name).is_none() && matches!(counterpart(name), Some(Counterpart::Unneeded(_)));
    is_for_clients && is_unneeded || name.starts_with("sasl.kerberos.") || bitnami::is_for_protocol(name)
}

/// Kafka takes longer and shorter times, and larger requests, than Ringlog. `None` for all other values.
fn nearest_in_range(name: &str, key: &ConfigKey, value: &str) -> Option<i64> {
    let (ConfigType::Int { min, max }, Ok(number)) = (key.kind, value.parse::<i64>()) else { return None };
    match number {
        ..0 if name == "connections.max.idle.ms" => Some(max),
        0.. if number > max && (name.ends_with(".ms") || name == "socket.request.max.bytes") => Some(max),
        0.. if number < min && name.ends_with(".ms") => Some(min),
        _ => None,
    }
}
