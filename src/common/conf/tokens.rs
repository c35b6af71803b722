//! How a listener verifies the bearer tokens of its clients (KIP-768).

use super::key_stores::KeyStoreSettings;
use super::layers::{ConfigLayers, ValueSource};
use std::time::Duration;

/// The mechanism by which clients authenticate with a bearer token.
pub(super) const OAUTHBEARER: &str = "OAUTHBEARER";

pub(super) const KEYS_URL: &str = "sasl.oauthbearer.jwks.endpoint.url";

/// The value of `KEYS_URL` for `KeySource::Unsigned`. Only the image for tests can set it.
pub(super) const UNSIGNED: &str = "unsigned";

/// The setting with the allowed URLs. Kafka reads it as a system property of its JVM.
const ALLOWED_URLS: &str = "org.apache.kafka.sasl.oauthbearer.allowed.urls";

/// Where the JSON Web Key Set of an authorization server comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// A file, by its path.
    File(String),
    Server(KeyServer),
    /// There are no keys, and anybody can make a token (`"alg": "none"`), as with Kafka's validator for tests.
    Unsigned,
}

/// An authorization server that publishes its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyServer {
    /// The URL of the key set, which begins with `https://`.
    pub url: String,
    /// The CAs to trust for the server's certificate, in addition to the system's CAs.
    pub trust_store: Option<Box<KeyStoreSettings>>,
    /// The time between two fetches.
    pub refresh: Duration,
    /// The delay before the first retry of a failed fetch. The delay doubles with each retry.
    pub retry: Duration,
    pub retry_max: Duration,
}

/// What a token must contain, and the keys that may have signed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenSettings {
    pub keys: KeySource,
    /// The issuer that tokens must have; `None` for any.
    pub issuer: Option<String>,
    /// A token must be for one of these audiences; empty for any.
    pub audiences: Vec<String>,
    /// The claim that has the user's name.
    pub subject_claim: String,
    pub scope_claim: String,
    /// How far the clocks of the authorization server and this broker may differ.
    pub clock_skew: Duration,
}

impl KeySource {
    fn read(layers: &ConfigLayers, listener: &str) -> Result<Self, String> {
        let value = |name: &str| layers.listener_value(listener, name).trim();
        let url = value(KEYS_URL);
        if let Some(path) = url.strip_prefix("file://").filter(|path| path.starts_with('/')) {
            return Ok(KeySource::File(path.to_owned()));
        }
        if url == UNSIGNED && layers.value(KEYS_URL) == (UNSIGNED, ValueSource::Image) {
            return Ok(KeySource::Unsigned);
        }
        if url.is_empty() {
            return Err(format!(
                "{KEYS_URL}: must say where the keys are, because listener {listener} accepts {OAUTHBEARER}"
            ));
        }
        if !url.starts_with("https://") {
            return Err(format!("{KEYS_URL} = {url}: must be https://HOST/PATH or file:///PATH"));
        }
        if !layers.value(ALLOWED_URLS).0.split(',').any(|allowed| allowed.trim() == url) {
            return Err(format!(
                "{KEYS_URL} = {url}: add this URL to {ALLOWED_URLS}, because the broker connects to no others"
            ));
        }
        let ms = |name: &str| Duration::from_millis(value(name).parse().expect("checked when it was set"));
        Ok(KeySource::Server(KeyServer {
            url: url.to_owned(),
            trust_store: KeyStoreSettings::trust_store("ssl", &|name| layers.listener_value(listener, name))?
                .map(Box::new),
            refresh: ms("sasl.oauthbearer.jwks.endpoint.refresh.ms"),
            retry: ms("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms"),
            retry_max: ms("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms"),
        }))
    }
}

impl TokenSettings {
    /// Reads the settings of a listener that accepts tokens.
    pub(super) fn read(layers: &ConfigLayers, listener: &str) -> Result<Self, String> {
        let value = |name: &str| layers.listener_value(listener, name).trim();
        for what in ["issuer", "audience"] {
            let (expected, any) = (
                format!("sasl.oauthbearer.expected.{what}"),
                format!("sasl.oauthbearer.allow.unverified.{what}"),
            );
            if value(&expected).is_empty() && value(&any) != "true" {
                return Err(format!(
                    "{expected}: must name the {what} of the tokens for listener {listener}; otherwise tokens that \
                     were made for other programs would be accepted, too. {any} = true allows that"
                ));
            }
        }
        let audiences = value("sasl.oauthbearer.expected.audience").split(',').map(str::trim);
        let skew = value("sasl.oauthbearer.clock.skew.seconds").parse().expect("checked when it was set");
        Ok(TokenSettings {
            keys: KeySource::read(layers, listener)?,
            issuer: Some(value("sasl.oauthbearer.expected.issuer").to_owned())
                .filter(|name| !name.is_empty()),
            audiences: audiences.filter(|name| !name.is_empty()).map(str::to_owned).collect(),
            subject_claim: value("sasl.oauthbearer.sub.claim.name").to_owned(),
            scope_claim: value("sasl.oauthbearer.scope.claim.name").to_owned(),
            clock_skew: Duration::from_secs(skew),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ValueSource;

    fn read(settings: &[(&str, &str)]) -> Result<TokenSettings, String> {
        let mut layers = ConfigLayers::default();
        for name in ["sasl.oauthbearer.expected.issuer", "sasl.oauthbearer.expected.audience"] {
            layers.set(name, "usual", ValueSource::Flag("test".into()));
        }
        for (name, value) in settings {
            layers.set(name, value, ValueSource::Flag("test".into()));
        }
        assert_eq!(layers.problems(), [] as [String; 0]);
        TokenSettings::read(&layers, "OUTSIDE")
    }

    #[test]
    fn each_listener_can_have_an_authorization_server_of_its_own() {
        let settings = read(&[
            (KEYS_URL, "file:///etc/keys.json"),
            ("sasl.oauthbearer.expected.issuer", "a"),
            ("listener.name.outside.sasl.oauthbearer.expected.issuer", "b"),
            ("listener.name.outside.sasl.oauthbearer.expected.audience", "kafka, test"),
        ]);
        let expected = TokenSettings {
            keys: KeySource::File("/etc/keys.json".to_owned()),
            issuer: Some("b".to_owned()),
            audiences: vec!["kafka".to_owned(), "test".to_owned()],
            subject_claim: "sub".to_owned(),
            scope_claim: "scope".to_owned(),
            clock_skew: Duration::from_secs(30),
        };
        assert_eq!(settings, Ok(expected));
    }

    #[test]
    fn tokens_for_other_programs_are_accepted_only_if_that_is_asked_for() {
        let keys = (KEYS_URL, "file:///etc/keys.json");
        for what in ["issuer", "audience"] {
            let (expected, any) = (
                format!("sasl.oauthbearer.expected.{what}"),
                format!("sasl.oauthbearer.allow.unverified.{what}"),
            );
            let refused = read(&[keys, (&expected, "")]).unwrap_err();
            assert!(
                refused.contains(&format!("must name the {what} of the tokens for listener OUTSIDE")),
                "{refused}"
            );
            assert!(read(&[keys, (&expected, ""), (&any, "true")]).is_ok());
        }
    }

    #[test]
    fn keys_come_from_a_file_or_over_https() {
        assert!(read(&[]).unwrap_err().contains("because listener OUTSIDE accepts OAUTHBEARER"));
        for url in ["http://h/k", "file://keys.json", "/etc/keys.json", "HTTPS://h/k"] {
            let allowed = (ALLOWED_URLS, url);
            assert!(read(&[(KEYS_URL, url), allowed]).unwrap_err().contains("must be https://HOST"), "{url}");
        }
    }

    #[test]
    fn the_broker_connects_only_to_urls_that_are_allowed() {
        let url = "https://login.example/keys";
        for allowed in ["", "https://login.example/", "https://login.example/keys2"] {
            let refused = read(&[(KEYS_URL, url), (ALLOWED_URLS, allowed)]).unwrap_err();
            assert!(refused.contains("add this URL to org.apache.kafka."), "{allowed}: {refused}");
        }
        let settings = read(&[
            (KEYS_URL, url),
            (ALLOWED_URLS, "https://other.example, https://login.example/keys"),
            ("sasl.oauthbearer.jwks.endpoint.refresh.ms", "5"),
            ("ssl.truststore.location", "/ca.pem"),
        ]);
        let server = KeyServer {
            url: url.to_owned(),
            trust_store: Some(Box::new(KeyStoreSettings {
                prefix: "ssl.truststore".to_owned(),
                ..KeyStoreSettings::file("/ca.pem")
            })),
            refresh: Duration::from_millis(5),
            retry: Duration::from_millis(100),
            retry_max: Duration::from_secs(10),
        };
        assert_eq!(settings.unwrap().keys, KeySource::Server(server));
    }
}
