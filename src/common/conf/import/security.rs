//! Imports the authentication and authorization settings. The result may be stricter than the Kafka configuration, but
//! never more permissive. If that can't be guaranteed, the import is refused.

use super::super::authorizer::{ALLOW_KEY, CLASS_KEY, STANDARD_CLASS};
use super::super::keys::{ConfigKey, ConfigType};
use super::super::listeners::{REAUTH_KEY, SecurityProtocol, protocol_of};
use super::super::unused::unused_overrides;
use super::Import;
use super::cluster::parts;

/// Kafka's own authorizers, which all decide by ACLs.
const ACL_AUTHORIZERS: [&str; 3] =
    [STANDARD_CLASS, "kafka.security.authorizer.AclAuthorizer", "kafka.security.auth.SimpleAclAuthorizer"];

/// Suffixes of Kafka settings that name a Java class which could refuse a client that Ringlog would accept.
const GUARD_CLASSES: [&str; 4] = [
    "principal.builder.class",
    "ssl.engine.factory.class",
    "oauthbearer.sasl.server.callback.handler.class",
    "sasl.oauthbearer.jwt.validator.class",
];

/// Prefixes of settings that restrict clients, so that falling back to the default could admit more clients.
const GUARD_PREFIXES: [&str; 4] = ["ssl.", "sasl.", "max.connection", REAUTH_KEY];

/// The path of the nodes' shared secret in the generated configuration. A node doesn't start until the file exists.
const PEER_SECRET_FILE: &str = "/etc/ringlog/peer.secret";

impl<'a> Import<'a> {
    /// The protocol of one of Kafka's listeners, including those of controllers.
    pub(super) fn protocol(&self, listener: &str) -> Option<SecurityProtocol> {
        protocol_of(&listener.to_uppercase(), self.peek("listener.security.protocol.map").unwrap_or_default())
            .ok()
    }

    /// The listeners over which Kafka's nodes talk to each other, first those of the controllers.
    pub(super) fn node_listeners(&self) -> Vec<&'a str> {
        let brokers =
            self.peek("inter.broker.listener.name").or_else(|| self.peek("security.inter.broker.protocol"));
        parts(self.peek("controller.listener.names").unwrap_or_default()).chain(brokers).collect()
    }

    pub(super) fn asks_for_certificates(&self) -> bool {
        self.kafka.iter().any(|(name, value)| {
            name.ends_with("ssl.client.auth") && !value.trim().eq_ignore_ascii_case("none")
        })
    }

    /// Whether a listener may authenticate its clients. `listener` is a name, or an element of `listeners`.
    fn authenticates(&self, listener: &str) -> bool {
        let protocol = self.protocol(listener.split_once("://").map_or(listener, |(name, _)| name));
        protocol
            .is_some_and(|protocol| protocol.has_sasl() || protocol.has_tls() && self.asks_for_certificates())
    }

    /// Requires a shared secret on `peer.listen` if the Kafka cluster uses authentication or an authorizer. TLS
    /// certificates alone suffice only if Kafka's nodes didn't use SASL with each other.
    pub(super) fn peer_secret(&mut self) {
        let nodes = self.node_listeners();
        let has_passwords =
            nodes.iter().any(|name| self.protocol(name).is_some_and(SecurityProtocol::has_sasl));
        if self.settings.contains_key("peer.ssl.keystore.location") && !has_passwords {
            return;
        }
        let mut listeners = parts(self.peek("listeners").unwrap_or_default()).chain(nodes);
        let is_closed =
            listeners.any(|listener| self.authenticates(listener)) || self.peek(CLASS_KEY).is_some();
        if is_closed {
            self.set("peer.secret.file", PEER_SECRET_FILE);
        }
        let more = if is_closed { "" } else { ", and set peer.secret.file to it on every node" };
        self.open.push(format!(
            "peer.secret.file: create a secret for the nodes of the cluster in {PEER_SECRET_FILE}{more} \
             (docs/guide/security.md)"
        ));
    }

    /// Imports the authorizer. Without one Kafka lets everybody do everything, but Ringlog checks ACLs as soon as
    /// clients authenticate.
    pub(super) fn authorization(&mut self) {
        let class = self.take(CLASS_KEY);
        let allows = self.peek(ALLOW_KEY).map(|value| value.eq_ignore_ascii_case("true"));
        let guards = self.foreign_guards();
        if class.is_some() || !guards.is_empty() {
            self.set(CLASS_KEY, STANDARD_CLASS);
        }
        let listeners = self.settings.get("listeners").map_or("", String::as_str);
        if !guards.is_empty() {
            self.take(ALLOW_KEY);
            self.set(ALLOW_KEY, "false");
            self.open.push(format!(
                "{}: Java classes can't be loaded, so their rules are lost. Instead {ALLOW_KEY} is false: create ACLs \
                 for all who aren't in super.users",
                guards.join(", ")
            ));
        } else if class.is_some() && allows == Some(true) {
            self.open.push(format!(
                "create Kafka's ACLs again before you copy any data. Until then everybody may do everything, because \
                 {ALLOW_KEY} is true"
            ));
        } else if class.is_some() {
            self.missing.push(
                "the ACLs, which aren't in this file: until they exist, only super.users may do anything"
                    .to_owned(),
            );
        } else if allows.is_none() && parts(listeners).any(|listener| self.authenticates(listener)) {
            self.take(ALLOW_KEY);
            self.set(ALLOW_KEY, "true");
            self.changed.push(format!(
                "{ALLOW_KEY} = true, because the file has no {CLASS_KEY}, and Kafka lets everybody do everything then"
            ));
        }
    }

    /// The settings that name a third-party Java class for authentication or authorization.
    pub(super) fn foreign_guards(&self) -> Vec<String> {
        let is_foreign = |name: &str, class: &str| match name {
            CLASS_KEY => !ACL_AUTHORIZERS.contains(&class),
            _ => {
                GUARD_CLASSES.iter().any(|end| name.ends_with(end)) && !class.starts_with("org.apache.kafka.")
            }
        };
        let all = self.kafka.iter().map(|(name, class)| (name, class.trim()));
        let foreign = all.filter(|(name, class)| !class.is_empty() && is_foreign(name, class));
        foreign.map(|(name, class)| format!("{name} = {class}")).collect()
    }

    /// Handles a value that Ringlog rejects for the reason `why`. Omitting the setting would select its default, which
    /// isn't safe for a setting that restricts clients.
    pub(super) fn invalid(&mut self, name: &str, key: &ConfigKey, value: &str, why: &str) {
        let is_guard = GUARD_PREFIXES.iter().any(|prefix| key.name.starts_with(prefix));
        let other_case =
            |words: &[&'static str]| words.iter().copied().find(|word| word.eq_ignore_ascii_case(value));
        match key.kind {
            ConfigType::OneOf(words) if other_case(words).is_some() => {
                self.set(name, other_case(words).unwrap_or_default())
            }
            ConfigType::ListOf(words) if is_guard => {
                self.set(
                    name,
                    parts(value).filter(|word| words.contains(word)).collect::<Vec<_>>().join(","),
                );
                self.missing.push(format!("{name} = {value}: only {} are supported", words.join(", ")));
            }
            _ if is_guard => self.refuse(name, &format!("{why}. Without it, more clients might get in")),
            _ => self.missing.push(format!("{name} = {value}: {why}")),
        }
    }

    /// Removes the overrides for listeners that the generated configuration lacks, such as the controller listeners.
    pub(super) fn drop_unused_overrides(&mut self) {
        for (name, _, why) in unused_overrides(&self.layers()) {
            self.settings.remove(&name);
            self.missing.push(format!("{name}: {why}"));
        }
    }
}
