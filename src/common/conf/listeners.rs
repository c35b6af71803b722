//! The addresses on which a broker serves clients, in Apache Kafka's notation: `NAME://HOST:PORT,...`.

use super::address::{host_of, is_unspecified};
use super::arrival::PUBLISHED_KEY;
use super::connections;
use super::key_stores::KeyStoreSettings;
use super::layers::{ConfigLayers, ValueSource};
use super::tokens::{OAUTHBEARER, TokenSettings};
use ringlog_base::AcceptLimits;
use std::time::Duration;

pub(super) const REAUTH_KEY: &str = "connections.max.reauth.ms";

/// The settings that a listener can override, as `listener.name.NAME.KEY`.
pub(super) const LISTENER_KEYS: &[&str] = &[
    REAUTH_KEY,
    connections::RATE_KEY,
    connections::OPEN_KEY,
    "sasl.enabled.mechanisms",
    "sasl.oauthbearer.allow.unverified.audience",
    "sasl.oauthbearer.allow.unverified.issuer",
    "sasl.oauthbearer.clock.skew.seconds",
    "sasl.oauthbearer.expected.audience",
    "sasl.oauthbearer.expected.issuer",
    "sasl.oauthbearer.jwks.endpoint.refresh.ms",
    "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms",
    "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms",
    "sasl.oauthbearer.jwks.endpoint.url",
    "sasl.oauthbearer.scope.claim.name",
    "sasl.oauthbearer.sub.claim.name",
    "ssl.client.auth",
    "ssl.enabled.protocols",
    "ssl.key.location",
    "ssl.key.password",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.principal.mapping.rules",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.type",
];

/// The security protocol of a listener, as in Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecurityProtocol {
    /// Neither encrypted nor authenticated.
    Plaintext,
    /// TLS. Clients may authenticate by certificates.
    Ssl,
    /// SASL without encryption.
    SaslPlaintext,
    /// SASL over TLS.
    SaslSsl,
}

impl SecurityProtocol {
    const ALL: [SecurityProtocol; 4] = [
        SecurityProtocol::Plaintext,
        SecurityProtocol::Ssl,
        SecurityProtocol::SaslPlaintext,
        SecurityProtocol::SaslSsl,
    ];

    /// Apache Kafka's name of the protocol. A listener with this name has this protocol by default.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            SecurityProtocol::Plaintext => "PLAINTEXT",
            SecurityProtocol::Ssl => "SSL",
            SecurityProtocol::SaslPlaintext => "SASL_PLAINTEXT",
            SecurityProtocol::SaslSsl => "SASL_SSL",
        }
    }

    pub(super) fn has_tls(self) -> bool {
        matches!(self, SecurityProtocol::Ssl | SecurityProtocol::SaslSsl)
    }

    pub(super) fn has_sasl(self) -> bool {
        matches!(self, SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl)
    }

    fn of(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|protocol| protocol.name() == name)
    }
}

/// Whether clients have to authenticate by certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    None,
    /// A client may send a certificate, which must be valid.
    Requested,
    Required,
}

/// The TLS settings of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// The broker's private key and certificate chain.
    pub key_store: KeyStoreSettings,
    /// The CAs that must have issued the clients' certificates; `None` if clients don't use certificates.
    pub trust_store: Option<KeyStoreSettings>,
    pub client_auth: ClientAuth,
    /// Whether TLS 1.2 (first) and TLS 1.3 (second) are accepted.
    pub versions: (bool, bool),
    /// How the subject of a certificate becomes a user name, in Apache Kafka's notation.
    pub principal_rules: String,
}

/// The SASL settings of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SaslSettings {
    /// Names of the mechanisms that clients may use.
    pub mechanisms: Vec<String>,
    /// The time after which a client has to authenticate again, by mechanism. A missing mechanism has no limit.
    session_max: Vec<(String, Duration)>,
    /// How bearer tokens are verified; `None` if clients can't authenticate by them.
    pub tokens: Option<TokenSettings>,
}

impl SaslSettings {
    /// Creates SASL settings without OAUTHBEARER. `session_max` returns the maximum session lifetime of a mechanism.
    #[must_use]
    pub fn new(mechanisms: Vec<String>, session_max: impl Fn(&str) -> Option<Duration>) -> Self {
        let limited = mechanisms.iter().filter_map(|name| Some((name.clone(), session_max(name)?)));
        SaslSettings { session_max: limited.collect(), mechanisms, tokens: None }
    }

    /// The time after which a client of a mechanism has to authenticate again; `None` for never.
    #[must_use]
    pub fn session_max(&self, mechanism: &str) -> Option<Duration> {
        self.session_max.iter().find(|(name, _)| name == mechanism).map(|(_, time)| *time)
    }
}

/// An address on which clients are served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The listener's name, in upper case.
    pub name: String,
    pub protocol: SecurityProtocol,
    /// HOST:PORT on which to accept clients. Without a host, all addresses of the machine.
    pub listen: String,
    /// Host and port that clients of this listener are told to connect to. An IPv6 host has no brackets. `None` if the
    /// listener isn't advertised.
    pub advertised: Option<(String, u16)>,
    /// Whether each client is told the address at which it has arrived (`OwnNetwork`), instead of the host in `advertised`.
    pub follows_arrival: bool,
    /// The TLS settings; `None` if the listener doesn't use TLS.
    pub tls: Option<TlsSettings>,
    /// The SASL settings; `None` if the listener doesn't use SASL.
    pub sasl: Option<SaslSettings>,
    pub limits: AcceptLimits,
}

impl Listener {
    /// Whether the listener requires or allows clients to authenticate.
    #[must_use]
    pub fn authenticates(&self) -> bool {
        self.sasl.is_some() || self.tls.as_ref().is_some_and(|tls| tls.client_auth != ClientAuth::None)
    }
}

/// One element of `listeners` or `advertised.listeners`.
#[derive(Debug, PartialEq, Eq)]
struct Endpoint<'a> {
    name: String,
    /// HOST:PORT.
    address: &'a str,
}

/// Validates a list of listeners. An empty list is valid, because `listen` or `advertise` then applies.
pub(super) fn check(list: &str) -> Result<(), String> {
    read(list).map(drop)
}

fn read(list: &str) -> Result<Vec<Endpoint<'_>>, String> {
    let parts = list.split(',').map(str::trim).filter(|_| !list.trim().is_empty());
    let endpoints = parts.map(read_endpoint).collect::<Result<Vec<_>, _>>()?;
    for (index, endpoint) in endpoints.iter().enumerate() {
        if endpoints[..index].iter().any(|other| other.name == endpoint.name) {
            return Err(format!("Each listener must have a different name; {} occurs twice", endpoint.name));
        }
    }
    Ok(endpoints)
}

fn read_endpoint(text: &str) -> Result<Endpoint<'_>, String> {
    let wrong = || format!("Expected NAME://HOST:PORT, not {text}");
    let (name, address) = text.split_once("://").ok_or_else(wrong)?;
    let (host, port) = address.rsplit_once(':').ok_or_else(wrong)?;
    let has_brackets = host.starts_with('[') && host.ends_with(']');
    if name.is_empty() || port.parse::<u16>().is_err() || (host.contains(':') && !has_brackets) {
        return Err(wrong());
    }
    Ok(Endpoint { name: name.to_uppercase(), address })
}

/// The protocol of a listener, according to the pairs `NAME:PROTOCOL` of `listener.security.protocol.map`.
pub(super) fn protocol_of(listener: &str, map: &str) -> Result<SecurityProtocol, String> {
    let pairs = map.split(',').filter_map(|pair| pair.trim().split_once(':'));
    let mut mapped = pairs.filter(|(name, _)| name.trim().eq_ignore_ascii_case(listener));
    let name = mapped.next().map_or_else(|| listener.to_owned(), |(_, name)| name.trim().to_uppercase());
    SecurityProtocol::of(&name).ok_or_else(|| {
        let known = SecurityProtocol::ALL.map(SecurityProtocol::name).join(", ");
        format!(
            "listener.security.protocol.map: must give listener {listener} one of these protocols: {known}"
        )
    })
}

/// The names of the configured listeners, in upper case.
pub(super) fn names(layers: &ConfigLayers) -> Vec<String> {
    let listed = read(layers.value("listeners").0).expect("checked when it was set");
    let names: Vec<String> = listed.into_iter().map(|endpoint| endpoint.name).collect();
    if names.is_empty() { vec![SecurityProtocol::Plaintext.name().to_owned()] } else { names }
}

/// Finds mistakes in `listener.security.protocol.map` after which a listener would fall back to the protocol that it is
/// named after, possibly PLAINTEXT. Entries for absent listeners are common, because Kafka's sample lists all
/// protocols.
fn map_problems(map: &str, listeners: &[String]) -> Vec<String> {
    let (mut entries, mut problems) = (Vec::<(String, SecurityProtocol)>::new(), Vec::new());
    for pair in map.split(',').map(|pair| pair.trim().to_uppercase()).filter(|pair| !pair.is_empty()) {
        match pair
            .split_once(':')
            .and_then(|(name, to)| Some((name.trim(), SecurityProtocol::of(to.trim())?)))
        {
            None => problems.push(format!("expected NAME:PROTOCOL, not {pair}")),
            Some((name, protocol)) => {
                if entries.iter().any(|(other, earlier)| other == name && *earlier != protocol) {
                    problems.push(format!("gives {name} two protocols"));
                }
                entries.push((name.to_owned(), protocol));
            }
        }
    }
    if let Some(unmapped) = listeners.iter().find(|name| entries.iter().all(|(other, _)| other != *name)) {
        let is_secured =
            |name: &str, to: SecurityProtocol| to != SecurityProtocol::Plaintext && to.name() != name;
        let absent = entries.iter().filter(|(name, to)| !listeners.contains(name) && is_secured(name, *to));
        problems.extend(
            absent.map(|(name, _)| {
                format!("names {name}, which isn't a listener, but not listener {unmapped}")
            }),
        );
    }
    problems.iter().map(|why| format!("listener.security.protocol.map: {why}")).collect()
}

/// Reads the listeners of a broker. The settings `listen` and `advertise` are the short form for a single listener.
///
/// # Errors
/// The settings contradict each other.
pub(super) fn listeners(layers: &ConfigLayers) -> Result<Vec<Listener>, Vec<String>> {
    let value = |name: &str| layers.value(name).0;
    let is_set = |name: &str| layers.value(name).1 != ValueSource::Default && !value(name).is_empty();
    let mut problems = map_problems(value("listener.security.protocol.map"), &names(layers));
    for (short, long) in [("listen", "listeners"), ("advertise", "advertised.listeners")] {
        if is_set(short) && is_set(long) {
            let [short, long] = [short, long].map(|name| layers.name_with_variable(name));
            problems.push(format!("{short}: must not be set together with {long}"));
        }
    }
    if is_unspecified(value(PUBLISHED_KEY)) {
        problems.push(format!(
            "{PUBLISHED_KEY}: clients can't connect to {}; give the host that they dial",
            value(PUBLISHED_KEY)
        ));
    }
    let plain = format!("{}://{}", SecurityProtocol::Plaintext.name(), value("listen"));
    let list = if value("listeners").is_empty() { plain.as_str() } else { value("listeners") };
    let served = read(list).map_err(|why| vec![format!("listeners: {why}")])?;
    let told = read(value("advertised.listeners")).expect("checked when it was set");
    if is_set("advertise") && served.len() > 1 {
        problems
            .push("advertise: must not be set for several listeners; set advertised.listeners".to_owned());
    }
    for other in told.iter().filter(|told| !served.iter().any(|listener| listener.name == told.name)) {
        problems.push(format!("advertised.listeners: names {}, which listeners doesn't have", other.name));
    }
    let mut all = Vec::new();
    for Endpoint { name, address } in &served {
        let advertised = match (value("advertise"), told.is_empty()) {
            ("", true) => Some(*address),
            ("", false) => told.iter().find(|told| told.name == *name).map(|told| told.address),
            (advertise, _) => Some(advertise),
        };
        let protocol = protocol_of(name, value("listener.security.protocol.map"));
        let follows_arrival = advertised.is_some_and(|it| host_of(it).is_empty() || is_unspecified(it));
        // Other brokers have to name this one too, and a certificate is for a name.
        if follows_arrival
            && (!value("peer.listen").is_empty() || protocol.as_ref().is_ok_and(|it| it.has_tls()))
        {
            let key = ["advertise", "advertised.listeners", "listeners"].into_iter().find(|key| is_set(key));
            problems.push(format!(
                "{}: listener {name} uses TLS or is in a cluster, and its clients can't connect to {}; set advertise or \
                 advertised.listeners to this machine's name and port",
                key.unwrap_or("listen"),
                advertised.unwrap_or_default()
            ));
        }
        let listener = protocol.and_then(|protocol| {
            Ok(Listener {
                name: name.clone(),
                protocol,
                limits: connections::listener_limits(layers, name),
                listen: (*address).to_owned(),
                advertised: advertised
                    .map(host_and_port)
                    .map(|(host, port)| (if follows_arrival { "localhost".to_owned() } else { host }, port)),
                follows_arrival,
                tls: protocol.has_tls().then(|| tls_settings(layers, name, protocol)).transpose()?,
                sasl: protocol.has_sasl().then(|| sasl_settings(layers, name)).transpose()?,
            })
        });
        match listener {
            Ok(listener) => all.push(listener),
            Err(problem) => problems.push(problem),
        }
    }
    if problems.is_empty() { Ok(all) } else { Err(problems) }
}

fn tls_settings(
    layers: &ConfigLayers,
    listener: &str,
    protocol: SecurityProtocol,
) -> Result<TlsSettings, String> {
    let value = |name: &str| layers.listener_value(listener, name);
    let needed = |name: &str, why: &str| format!("{name}: must name a file, because {why}");
    let key_store = KeyStoreSettings::key_store("ssl", &value)?;
    let key_store =
        key_store.ok_or_else(|| needed("ssl.keystore.location", &format!("listener {listener} uses TLS")))?;
    // As in Apache Kafka, a SASL listener asks for client certificates only if the setting is given for that listener.
    let auth = match protocol.has_sasl() {
        true => layers.own_listener_value(listener, "ssl.client.auth").unwrap_or("none"),
        false => value("ssl.client.auth"),
    };
    let client_auth = match auth {
        "required" => ClientAuth::Required,
        "requested" => ClientAuth::Requested,
        _ => ClientAuth::None,
    };
    let trust_store =
        KeyStoreSettings::trust_store("ssl", &value)?.filter(|_| client_auth != ClientAuth::None);
    if trust_store.is_none() && client_auth != ClientAuth::None {
        return Err(needed("ssl.truststore.location", &format!("ssl.client.auth is {auth}")));
    }
    let accepts =
        |version: &str| value("ssl.enabled.protocols").split(',').any(|name| name.trim() == version);
    let versions = (accepts("TLSv1.2"), accepts("TLSv1.3"));
    if versions == (false, false) {
        return Err("ssl.enabled.protocols: must not be empty".to_owned());
    }
    let principal_rules = value("ssl.principal.mapping.rules").to_owned();
    Ok(TlsSettings { key_store, trust_store, client_auth, versions, principal_rules })
}

/// The names of the SASL mechanisms that a listener has if it uses SASL.
pub(super) fn mechanisms(layers: &ConfigLayers, listener: &str) -> Vec<String> {
    let names = layers.listener_value(listener, "sasl.enabled.mechanisms").split(',').map(str::trim);
    names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

fn sasl_settings(layers: &ConfigLayers, listener: &str) -> Result<SaslSettings, String> {
    let mechanisms = mechanisms(layers, listener);
    if mechanisms.is_empty() {
        return Err(format!(
            "sasl.enabled.mechanisms: must not be empty, because listener {listener} uses SASL"
        ));
    }
    let session_max = |mechanism: &str| {
        let ms =
            layers.mechanism_value(listener, mechanism, REAUTH_KEY).parse().expect("checked when it was set");
        Some(Duration::from_millis(ms)).filter(|time| !time.is_zero())
    };
    let accepts_tokens = mechanisms.iter().any(|name| name == OAUTHBEARER);
    let tokens = accepts_tokens.then(|| TokenSettings::read(layers, listener)).transpose()?;
    Ok(SaslSettings { tokens, ..SaslSettings::new(mechanisms, session_max) })
}

pub(super) fn host_and_port(address: &str) -> (String, u16) {
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    (host_of(address).to_owned(), port.expect("checked when it was set"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(settings: &[(&str, &str)]) -> Result<Vec<Listener>, String> {
        let mut layers = ConfigLayers::default();
        for (name, value) in settings {
            layers.set(name, value, ValueSource::Flag("test".into()));
        }
        assert_eq!(layers.problems(), [] as [String; 0]);
        listeners(&layers).map_err(|problems| problems.join("\n"))
    }

    /// Returns the name, bind address and advertised address of each listener.
    fn shown(settings: &[(&str, &str)]) -> Vec<(String, String, String)> {
        let all = read_all(settings).unwrap();
        let text = |told: Option<(String, u16)>| {
            told.map_or_else(|| "-".to_owned(), |(host, port)| format!("{host} {port}"))
        };
        all.into_iter().map(|one| (one.name, one.listen, text(one.advertised))).collect()
    }

    fn listener(name: &str, listen: &str, told: &str) -> (String, String, String) {
        (name.to_owned(), listen.to_owned(), told.to_owned())
    }

    #[test]
    fn the_short_form_is_one_plaintext_listener() {
        assert_eq!(shown(&[]), [listener("PLAINTEXT", "127.0.0.1:9092", "127.0.0.1 9092")]);
        assert_eq!(
            shown(&[("listen", "0.0.0.0:1"), ("advertise", "[::1]:2")]),
            [listener("PLAINTEXT", "0.0.0.0:1", "::1 2")]
        );
        assert_eq!(
            shown(&[("listen", "0.0.0.0:1"), ("advertised.listeners", "PLAINTEXT://h:2")]),
            [listener("PLAINTEXT", "0.0.0.0:1", "h 2")]
        );
    }

    #[test]
    fn several_listeners_are_written_as_for_kafka() {
        let settings = [
            ("listeners", "inside://:9092, OUTSIDE://[::]:9093,LOCAL://localhost:9094"),
            ("advertised.listeners", "INSIDE://b1:9092,outside://[2001:db8::1]:443"),
            ("listener.security.protocol.map", "INSIDE:PLAINTEXT,Outside:plaintext,LOCAL:PLAINTEXT"),
        ];
        assert_eq!(
            shown(&settings),
            [
                listener("INSIDE", ":9092", "b1 9092"),
                listener("OUTSIDE", "[::]:9093", "2001:db8::1 443"),
                listener("LOCAL", "localhost:9094", "-"),
            ]
        );
    }

    #[test]
    fn a_listener_may_have_settings_of_its_own() {
        let all = read_all(&[
            ("listeners", "SSL://h:1,SASL_SSL://h:2,IN://h:3"),
            ("listener.security.protocol.map", "IN:SASL_PLAINTEXT"),
            ("ssl.keystore.location", "broker.pem"),
            ("ssl.truststore.location", "clients.pem"),
            ("ssl.client.auth", "required"),
            ("listener.name.sasl_ssl.ssl.keystore.location", "other.pem"),
            ("listener.name.in.sasl.enabled.mechanisms", "PLAIN"),
        ]);
        let all = all.unwrap();
        let tls = |number: usize| {
            all[number].tls.as_ref().map(|tls| (tls.key_store.source.name(), tls.client_auth))
        };
        assert_eq!(tls(0), Some(("broker.pem", ClientAuth::Required)));
        assert_eq!(tls(1), Some(("other.pem", ClientAuth::None)));
        assert_eq!((tls(2), all[2].sasl.as_ref().unwrap().mechanisms.len()), (None, 1));
        assert_eq!(all[1].sasl.as_ref().unwrap().mechanisms, ["SCRAM-SHA-256", "SCRAM-SHA-512"]);
    }

    #[test]
    fn contradictions_are_explained() {
        for (settings, why) in [
            (&[("listen", "h:1"), ("listeners", "PLAINTEXT://h:1")][..], "together with listeners"),
            (&[("listeners", "PLAINTEXT://:1"), ("peer.listen", "h:2")], "clients can't connect to :1"),
            (&[("listeners", "SSL://:1"), ("ssl.keystore.location", "k")], "clients can't connect to :1"),
            (&[("listeners", "INSIDE://h:1")], "must give listener INSIDE one of"),
            (&[("advertised.listeners", "OTHER://h:1")], "names OTHER"),
            (&[("listener.security.protocol.map", "PLAINTEXT=SASL_SSL")], "expected NAME:PROTOCOL"),
            (&[("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,plaintext:SSL")], "two protocols"),
            (&[("listener.security.protocol.map", "PLAINTXT:SASL_SSL")], "PLAINTXT, which isn't a listener"),
            (&[("listeners", "SSL://h:1")], "ssl.keystore.location: must name a file"),
        ] {
            let problem = read_all(settings).unwrap_err();
            assert!(problem.contains(why), "{problem}");
        }
        for bad in ["h:1", "A://h", "://h:1", "A://::1:9092", "A://h:1,a://h:2", "A://h:1,"] {
            assert!(check(bad).is_err(), "{bad}");
        }
    }
}
