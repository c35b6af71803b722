//! Finds settings that would have no effect. An operator who sets them believes that the broker is safer than it is.

use super::broker::BrokerConf;
use super::keys::BROKER_KEYS;
use super::layers::{ConfigLayers, TOKEN_PREFIX, ValueSource, is_scope, listener_key};
use super::listeners::{self, Listener, REAUTH_KEY, SecurityProtocol};
use super::tokens::OAUTHBEARER;

/// The security features that one listener uses, or that any listener of the broker uses.
#[derive(Clone, Copy)]
struct Features {
    tls: bool,
    sasl: bool,
    tokens: bool,
}

impl Features {
    /// The feature that the setting `key` configures, if that feature isn't in use.
    fn lacks(self, key: &str) -> Option<&'static str> {
        // OAUTHBEARER uses the trust store too, to verify the authorization server's certificate.
        let is_for_tokens = self.tokens && key.starts_with("ssl.truststore.");
        let all = [
            ("TLS", key.starts_with("ssl.") && !self.tls && !is_for_tokens),
            ("SASL", (key.starts_with("sasl.") || key == REAUTH_KEY) && !self.sasl),
            (OAUTHBEARER, key.starts_with(TOKEN_PREFIX) && !self.tokens),
        ];
        all.into_iter().find(|(_, is_lacking)| *is_lacking).map(|(feature, _)| feature)
    }
}

/// The `listener.name.*` overrides that have no effect, each with its source and the reason.
pub(super) fn unused_overrides(layers: &ConfigLayers) -> Vec<(String, &ValueSource, String)> {
    let unused = layers.own_listener_values().filter_map(|(name, _, source)| {
        let (scope, key) = listener_key(&name)?;
        let why = why_unused(layers, key.name, &|wanted| is_scope(scope, source, wanted))?;
        Some((name, source, why))
    });
    unused.collect()
}

/// Why an override of `key` has no effect. `is_for` tests whether the override applies to a given `LISTENER` or
/// `LISTENER.MECHANISM`.
fn why_unused(layers: &ConfigLayers, key: &str, is_for: &dyn Fn(&str) -> bool) -> Option<String> {
    let names = listeners::names(layers);
    for name in &names {
        // An unknown protocol is reported when the listener is read.
        let protocol = listeners::protocol_of(name, layers.value("listener.security.protocol.map").0).ok()?;
        let mechanisms = if protocol.has_sasl() { listeners::mechanisms(layers, name) } else { Vec::new() };
        if is_for(name) {
            let tokens = mechanisms.iter().any(|mechanism| mechanism == OAUTHBEARER);
            let features = Features { tls: protocol.has_tls(), sasl: protocol.has_sasl(), tokens };
            return features.lacks(key).map(|feature| format!("listener {name} doesn't use {feature}"));
        }
        if let Some(mechanism) = mechanisms.iter().find(|mechanism| is_for(&format!("{name}.{mechanism}"))) {
            let applies = key == REAUTH_KEY || mechanism == OAUTHBEARER && key.starts_with(TOKEN_PREFIX);
            return (!applies).then(|| format!("{key} can't be set for the mechanism {mechanism}"));
        }
    }
    Some(format!("it names neither a listener ({}) nor an enabled SASL mechanism of one", names.join(", ")))
}

impl BrokerConf {
    /// Warnings about broker-wide settings that no listener uses. They don't prevent the start, because brokers with
    /// different listeners may share a file, and Apache Kafka accepts them too.
    #[must_use]
    pub fn unused_settings(&self) -> Vec<String> {
        let any = |has: fn(&Listener) -> bool| self.net.listeners.iter().any(has);
        let features = Features {
            tls: any(|listener| listener.tls.is_some()),
            sasl: any(|listener| listener.sasl.is_some()),
            tokens: any(|listener| listener.sasl.as_ref().is_some_and(|sasl| sasl.tokens.is_some())),
        };
        let why = |name: &str| match (name, features.lacks(name)) {
            (_, Some(feature)) => Some(format!("no listener uses {feature}")),
            ("ssl.client.auth", _) if !any(|listener| listener.protocol == SecurityProtocol::Ssl) => Some(
                "a listener with SASL asks for certificates only with listener.name.NAME.ssl.client.auth"
                    .to_owned(),
            ),
            ("super.users", _) if self.authorizer.is_none() => {
                Some("no listener authenticates its clients, so everybody may do everything".to_owned())
            }
            _ => None,
        };
        let changed = BROKER_KEYS.iter().filter(|key| self.layers.value(key.name).0 != key.default);
        let unused =
            changed.filter_map(|key| Some(format!("{} has no effect, because {}", key.name, why(key.name)?)));
        if self.cluster.roles.broker { unused.collect() } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const COMMON: &str = r#"
        listeners = "OPEN://h:1,LOG-IN://h:2"
        listener.security.protocol.map = "OPEN:PLAINTEXT,LOG-IN:SASL_PLAINTEXT"
        sasl.enabled.mechanisms = "PLAIN,SCRAM-SHA-256,OAUTHBEARER"
        sasl.oauthbearer.jwks.endpoint.url = "file:///keys"
        sasl.oauthbearer.expected = { issuer = "all", audience = "all" }
    "#;

    /// Checks `COMMON` with more settings. Names in upper case are environment variables.
    fn check(more: &[(&str, &str)]) -> Result<BrokerConf, String> {
        let mut layers = ConfigLayers::default();
        layers.add_toml(COMMON, &ValueSource::File("f".into()));
        for (name, value) in more {
            match name.starts_with("RINGLOG_") {
                true => layers.add_environment([((*name).to_owned(), (*value).to_owned())].into_iter()),
                false => layers.set(name, value, ValueSource::File("f".into())),
            }
        }
        BrokerConf::check(layers, 1 << 30).map_err(|problems| problems.join("\n"))
    }

    #[test]
    fn a_mechanism_overrides_its_listener_in_files_and_in_the_environment() {
        let conf = check(&[
            (REAUTH_KEY, "1"),
            ("listener.name.log-in.connections.max.reauth.ms", "2"),
            ("listener.name.log-in.plain.connections.max.reauth.ms", "3"),
            ("listener.name.log-in.scram-sha-256.connections.max.reauth.ms", "4"),
            ("RINGLOG_LISTENER_NAME_LOG_IN_SCRAM_SHA_256_CONNECTIONS_MAX_REAUTH_MS", "5"),
            ("listener.name.log-in.sasl.oauthbearer.expected.issuer", "listener"),
            ("listener.name.log-in.oauthbearer.sasl.oauthbearer.expected.issuer", "mechanism"),
        ]);
        let sasl = conf.unwrap().net.listeners.remove(1).sasl.unwrap();
        let limits = ["OAUTHBEARER", "PLAIN", "SCRAM-SHA-256"].map(|name| sasl.session_max(name).unwrap());
        assert_eq!(limits, [2, 3, 5].map(Duration::from_millis));
        assert_eq!(sasl.tokens.unwrap().issuer.as_deref(), Some("mechanism"));
    }

    #[test]
    fn an_override_without_an_effect_is_an_error() {
        for (name, value, why) in [
            ("listener.name.login.max.connections", "1", "neither a listener (OPEN, LOG-IN)"),
            ("listener.name.log_in.max.connections", "1", "neither a listener"),
            ("RINGLOG_LISTENER_NAME_LOGIN_MAX_CONNECTIONS", "1", "neither a listener"),
            ("RINGLOG_LISTENER_NAME_OPEN_MAX_CONECTIONS", "1", "unknown key"),
            (
                "listener.name.log-in.scram-sha-512.connections.max.reauth.ms",
                "1",
                "nor an enabled SASL mechanism",
            ),
            ("listener.name.log-in.plain.max.connections", "1", "can't be set for the mechanism PLAIN"),
            ("listener.name.log-in.ssl.client.auth", "required", "LOG-IN doesn't use TLS"),
            ("listener.name.open.connections.max.reauth.ms", "1", "OPEN doesn't use SASL"),
        ] {
            let problem = check(&[(name, value)]).unwrap_err();
            assert!(problem.contains(why), "{name}: {problem}");
        }
        assert!(check(&[("listener.name.log-in.ssl.truststore.location", "ca.pem")]).is_ok());
    }

    #[test]
    fn a_setting_that_no_listener_uses_causes_a_warning() {
        let names = |more: &[(&str, &str)]| -> Vec<String> {
            let warnings = check(more).unwrap().unused_settings();
            warnings.iter().filter_map(|warning| Some(warning.split_once(' ')?.0.to_owned())).collect()
        };
        let asked =
            [("super.users", "User:a"), ("ssl.client.auth", "required"), ("ssl.keystore.location", "k")];
        let with = |map| names(&[&asked[..], &[("listener.security.protocol.map", map)]].concat());
        assert_eq!(names(&[]), [""; 0]);
        assert_eq!(with("OPEN:PLAINTEXT,LOG-IN:SASL_SSL"), ["ssl.client.auth"]);
        let open = with("OPEN:PLAINTEXT,LOG-IN:PLAINTEXT");
        for name in ["super.users", "ssl.keystore.location", "sasl.enabled.mechanisms"] {
            assert!(open.iter().any(|unused| unused == name), "{open:?}");
        }
    }
}
