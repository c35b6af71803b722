//! The certificates of listeners and of the peer port. Their files are read at startup, and again when they change.
#![expect(
    clippy::disallowed_methods,
    reason = "no shard runs this: it is done at the start, and by a thread"
)]

use super::file_checks;
use arc_swap::ArcSwap;
use ringlog_base::SortedMap;
use ringlog_conf::{ANY_NAME, ClientAuth, KeyStoreSettings, Listener, PeerTlsSettings, TlsSettings};
use ringlog_metrics::condition::Condition;
use ringlog_rt::{KeyStore, PeerTls, PeerTlsSources, TlsClientConfig, TlsConfig, TlsSources};
use ringlog_security::SubjectRules;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Daily warnings begin this many days before a certificate expires, but only in the last fifth of its life. Tools that
/// renew short-lived certificates do so before then.
const WARNING_DAYS: i64 = 30;
const WARNING_PART_OF_LIFE: i64 = 5;
const DAY_SECONDS: i64 = 24 * 60 * 60;
const WARNING_INTERVAL: Duration = Duration::from_hours(24);

/// The name of the peer port in messages.
const PEERS: &str = "peer.listen";

/// For each listener, the key store and the validity of the certificate in use. A key store may have another
/// certificate, which was rejected. Clones share the table.
#[derive(Clone, Default)]
pub(crate) struct CertificateEnds(Arc<ArcSwap<SortedMap<String, (String, Validity)>>>);

/// The beginning and the end of a certificate, in seconds since 1970.
type Validity = (i64, i64);

impl CertificateEnds {
    fn set(&self, listener: &str, key_stores: &KeyStores) {
        let Some(validity) = key_stores.validity else { return };
        self.0.rcu(|ends| {
            let mut ends = SortedMap::clone(ends);
            ends.insert(listener.to_owned(), (key_stores.key_store.source.name().to_string(), validity));
            ends
        });
    }

    /// Describes the certificates of a node that has `listeners` listeners for clients, with or without TLS.
    pub(crate) fn conditions(&self, now_s: i64, listeners: usize) -> Vec<Condition> {
        let (mut found, mut ended) = (Vec::new(), 0);
        for (listener, (file, (begin_s, end_s))) in self.0.load().iter() {
            let (listener, file, end_s) = (listener.clone(), file.clone(), *end_s);
            ended += usize::from(end_s < now_s && listener != PEERS);
            found.push(Condition::CertificateLifetime {
                listener: listener.clone(),
                seconds: end_s - begin_s,
            });
            found.push(Condition::Certificate { listener, file, end_s, left_s: end_s - now_s });
        }
        found.extend((ended > 0 && ended == listeners).then_some(Condition::NoValidCertificate));
        found
    }
}

/// A key store and its optional trust store.
struct KeyStores {
    key_store: KeyStoreSettings,
    trust_store: Option<KeyStoreSettings>,
    /// The files as they were at the last check, or why they couldn't be read.
    content: Result<(KeyStore, Option<KeyStore>), String>,
    /// It is kept, because decrypting a key store is slow by design.
    validity: Option<Validity>,
    /// When the last warning about the certificate's expiry was logged.
    warned: Option<Instant>,
}

impl KeyStores {
    fn names_host(&self, host: &str) -> bool {
        self.content.as_ref().is_ok_and(|(key_store, _)| key_store.names_host(host))
    }

    fn is_early(&self) -> bool {
        self.seconds_left().zip(self.validity).is_some_and(|(left, (begin, end))| left > end - begin)
    }

    fn read(key_store: &KeyStoreSettings, trust_store: Option<&KeyStoreSettings>) -> Self {
        Self::with(key_store, trust_store, read(key_store, trust_store))
    }

    fn with(
        key_store: &KeyStoreSettings,
        trust_store: Option<&KeyStoreSettings>,
        content: Result<(KeyStore, Option<KeyStore>), String>,
    ) -> Self {
        let validity = content.as_ref().ok().and_then(|(key_store, _)| key_store.certificate_validity());
        KeyStores {
            key_store: key_store.clone(),
            trust_store: trust_store.cloned(),
            content,
            validity,
            warned: None,
        }
    }

    /// Reads the files again. Returns whether they have changed.
    fn reload(&mut self) -> bool {
        let content = read(&self.key_store, self.trust_store.as_ref());
        let has_changed = content != self.content;
        if has_changed {
            *self = Self::with(&self.key_store, self.trust_store.as_ref(), content);
        }
        has_changed
    }

    /// Seconds until the certificate expires; negative if it has expired.
    fn seconds_left(&self) -> Option<i64> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs().cast_signed());
        Some(self.validity?.1 - now)
    }

    /// Warns once a day if the certificate expires soon or has expired.
    fn warn_of_end(&mut self, listener: &str) {
        let Some((left, (begin, end))) = self.seconds_left().zip(self.validity) else { return };
        let is_due = self.warned.is_none_or(|warned| warned.elapsed() >= WARNING_INTERVAL);
        if left >= (WARNING_DAYS * DAY_SECONDS).min((end - begin) / WARNING_PART_OF_LIFE) || !is_due {
            return;
        }
        self.warned = Some(Instant::now());
        let time = match left / DAY_SECONDS {
            0 | 1 => format!("{} h {} min", left / 3600, left / 60 % 60),
            days => format!("{days} days"),
        };
        let path = self.key_store.source.name();
        match left > 0 {
            true => tracing::warn!(
                "listener {listener}: its certificate ends in {time}; put a new one into {path}"
            ),
            false => tracing::error!(
                "listener {listener}: its certificate has ended, so nobody can connect; put a new one into {path}"
            ),
        }
    }
}

fn read(
    key_store: &KeyStoreSettings,
    trust_store: Option<&KeyStoreSettings>,
) -> Result<(KeyStore, Option<KeyStore>), String> {
    let trust_store = trust_store.map(KeyStore::read_trust_store).transpose()?;
    Ok((KeyStore::read_key_store(key_store)?, trust_store))
}

/// The certificates of one listener.
pub(super) struct Certificates {
    listener: String,
    settings: TlsSettings,
    key_stores: KeyStores,
    /// The advertised host, if the first certificate has named it.
    named_host: Option<String>,
    /// The files have a certificate that isn't valid yet.
    is_early: bool,
}

impl Certificates {
    /// Reads the certificates of a listener. `None` if it doesn't use TLS.
    ///
    /// # Errors
    /// What is wrong with the files or settings, for the operator.
    pub(super) fn load(listener: &Listener) -> Result<Option<(Self, TlsConfig)>, String> {
        let Some(settings) = listener.tls.clone() else { return Ok(None) };
        let checked = SubjectRules::parse(&settings.principal_rules);
        checked.map_err(|why| format!("ssl.principal.mapping.rules: {why}"))?;
        let key_stores = KeyStores::read(&settings.key_store, settings.trust_store.as_ref());
        let named_host =
            listener.advertised.clone().map(|(host, _)| host).filter(|host| key_stores.names_host(host));
        let certificates = Certificates {
            listener: listener.name.clone(),
            settings,
            key_stores,
            named_host,
            is_early: false,
        };
        let config = certificates.config().map_err(|why| format!("listener {}: {why}", listener.name))?;
        Ok(Some((certificates, config)))
    }

    fn config(&self) -> Result<TlsConfig, String> {
        let (key_store, trust_store) = self.key_stores.content.as_ref().map_err(Clone::clone)?;
        TlsConfig::new(&TlsSources {
            key_store,
            trust_store: trust_store.as_ref(),
            requires_certificate: self.settings.client_auth == ClientAuth::Required,
            versions: self.settings.versions,
        })
    }

    /// Reads the files again. Returns the new configuration if they have changed.
    fn reload(&mut self) -> Option<Result<TlsConfig, String>> {
        let has_changed = self.key_stores.reload();
        let was_early = std::mem::replace(&mut self.is_early, self.key_stores.is_early());
        (has_changed || was_early && !self.is_early)
            .then(|| self.config().and_then(|config| self.check_renewal().map(|()| config)))
    }

    /// Refuses a valid certificate with which clients couldn't connect.
    fn check_renewal(&self) -> Result<(), String> {
        match &self.named_host {
            Some(host) if !self.key_stores.names_host(host) => {
                Err(format!("the certificate doesn't name {host}, the advertised host"))
            }
            _ if self.is_early => Err("the certificate isn't valid yet, and is used when it is".to_owned()),
            _ if self.key_stores.seconds_left().is_some_and(|left| left < 0) => {
                Err("the certificate has ended".to_owned())
            }
            _ => Ok(()),
        }
    }
}

/// This node's certificate for other nodes, and the rule for accepting their certificates.
pub(super) struct PeerCertificates {
    settings: PeerTlsSettings,
    key_stores: KeyStores,
}

impl PeerCertificates {
    /// # Errors
    /// What is wrong with the files or settings, for the operator.
    pub(super) fn load(
        settings: &PeerTlsSettings,
        listeners: &[Listener],
    ) -> Result<(Self, PeerTls), String> {
        let key_stores = KeyStores::read(&settings.key_store, Some(&settings.trust_store));
        let certificates = PeerCertificates { settings: settings.clone(), key_stores };
        let tls = certificates.config().map_err(|why| format!("peer.ssl: {why}"))?;
        certificates.check_clients(listeners)?;
        Ok((certificates, tls))
    }

    fn config(&self) -> Result<PeerTls, String> {
        let (key_store, trust_store) = self.key_stores.content.as_ref().map_err(Clone::clone)?;
        let trust_store = trust_store.as_ref().expect("nodes always have one");
        let PeerTlsSettings { names, is_required, .. } = &self.settings;
        PeerTls::new(&PeerTlsSources { key_store, trust_store, names, is_required: *is_required })
    }

    /// Checks that a CA whose certificates are all accepted as cluster nodes isn't also trusted for client
    /// certificates.
    fn check_clients(&self, listeners: &[Listener]) -> Result<(), String> {
        let Ok((_, Some(nodes))) = &self.key_stores.content else { return Ok(()) };
        // While nodes without TLS are accepted, a certificate opens nothing further: the cluster's secret is demanded with
        // and without one. The node refuses to start as soon as TLS is required.
        if !self.settings.is_required || !self.settings.names.iter().any(|name| name == ANY_NAME) {
            return Ok(());
        }
        for listener in listeners {
            let Some(clients) = listener.tls.as_ref().and_then(|tls| tls.trust_store.as_ref()) else {
                continue;
            };
            if nodes.shares_certificates(&KeyStore::read_trust_store(clients)?)? {
                return Err(format!(
                    "peer.ssl.allowed.names = {ANY_NAME}: every client of listener {} could act as a node, because {} \
                     has the same authority; list the names of the nodes, or give them an authority of their own",
                    listener.name,
                    clients.source.name()
                ));
            }
        }
        Ok(())
    }

    /// Watches the files until the process ends. New certificates apply to new connections in both directions.
    pub(super) fn watch(
        mut self,
        called: Sender<TlsConfig>,
        caller: Arc<ArcSwap<TlsClientConfig>>,
        ends: CertificateEnds,
    ) -> Result<(), String> {
        ends.set(PEERS, &self.key_stores);
        file_checks::repeat("peer tls", move || {
            self.key_stores.warn_of_end(PEERS);
            let outcome = self.key_stores.reload().then(|| match self.key_stores.seconds_left() {
                Some(..0) => Err("the certificate has ended".to_owned()),
                _ => self.config(),
            });
            use_new(PEERS, outcome, |tls| {
                ends.set(PEERS, &self.key_stores);
                let _ = called.send(tls.called);
                caller.store(Arc::new(tls.caller));
            });
        })
    }
}

/// Uses changed certificates, if they are valid.
fn use_new<T>(listener: &str, outcome: Option<Result<T, String>>, put_into_use: impl FnOnce(T)) {
    match outcome {
        None => {}
        Some(Ok(config)) => {
            put_into_use(config);
            tracing::info!("listener {listener}: new connections use the new certificates");
        }
        Some(Err(why)) => {
            tracing::error!(
                "listener {listener} keeps its certificates, because the new ones are invalid: {why}"
            );
        }
    }
}

/// Watches the files until the process ends, and sends new configurations to the listeners. If the new files are
/// invalid, a listener keeps its old configuration.
pub(super) fn watch(
    mut all: Vec<(Certificates, Sender<TlsConfig>)>,
    ends: CertificateEnds,
) -> Result<(), String> {
    if all.is_empty() {
        return Ok(());
    }
    all.iter().for_each(|(it, _)| ends.set(&it.listener, &it.key_stores));
    file_checks::repeat("certificates", move || {
        for (certificates, listener) in &mut all {
            certificates.key_stores.warn_of_end(&certificates.listener);
            let outcome = certificates.reload();
            use_new(&certificates.listener, outcome, |config| {
                ends.set(&certificates.listener, &certificates.key_stores);
                // Sending fails only if the listener is closed already.
                let _ = listener.send(config);
            });
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair};
    use ringlog_conf::SecurityProtocol;
    use std::os::unix::fs::PermissionsExt;

    fn write(path: &str, content: &str, mode: u32) {
        std::fs::write(path, content).unwrap();
        std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
    }

    fn certificate() -> String {
        let key = KeyPair::generate().unwrap();
        format!("{}{}", key.serialize_pem(), CertificateParams::default().self_signed(&key).unwrap().pem())
    }

    #[test]
    fn no_client_may_have_a_certificate_of_the_nodes_authority_if_all_of_these_are_for_nodes() {
        let path = std::env::temp_dir().join(format!("ringlog-nodes-{}.pem", std::process::id()));
        let path = path.to_str().unwrap().to_owned();
        write(&path, &certificate(), 0o600);
        let tls = TlsSettings {
            key_store: KeyStoreSettings::file(&path),
            trust_store: Some(KeyStoreSettings::file(&path)),
            client_auth: ClientAuth::Required,
            versions: (true, true),
            principal_rules: "DEFAULT".to_owned(),
        };
        let listener = Listener {
            name: "OUTSIDE".to_owned(),
            protocol: SecurityProtocol::Ssl,
            listen: String::new(),
            advertised: None,
            follows_arrival: false,
            tls: Some(tls),
            sasl: None,
            limits: ringlog_base::AcceptLimits::NONE,
        };
        let names = vec![ANY_NAME.to_owned()];
        let (key_store, trust_store) = (KeyStoreSettings::file(&path), KeyStoreSettings::file(&path));
        let settings = PeerTlsSettings { key_store, trust_store, names, is_required: true };
        assert!(PeerCertificates::load(&settings, &[]).is_ok());
        let (listeners, optional) = ([listener], PeerTlsSettings { is_required: false, ..settings.clone() });
        assert!(PeerCertificates::load(&optional, &listeners).is_ok());
        let problem = PeerCertificates::load(&settings, &listeners).err().unwrap();
        assert!(problem.contains("every client of listener OUTSIDE could act as a node"), "{problem}");
        std::fs::remove_file(path).unwrap();
    }

    #[test]
    fn changed_files_are_read_again_and_each_problem_is_told_once() {
        let path = std::env::temp_dir().join(format!("ringlog-certificates-{}.pem", std::process::id()));
        let path = path.to_str().unwrap();
        let settings = TlsSettings {
            key_store: KeyStoreSettings::file(path),
            trust_store: None,
            client_auth: ClientAuth::None,
            versions: (true, true),
            principal_rules: "DEFAULT".to_owned(),
        };
        write(path, &certificate(), 0o600);
        let key_stores = KeyStores::read(&settings.key_store, None);
        let mut certificates = Certificates {
            listener: "SSL".to_owned(),
            settings,
            key_stores,
            named_host: None,
            is_early: false,
        };
        assert!(certificates.config().is_ok() && certificates.reload().is_none());
        write(path, &certificate(), 0o600);
        assert!(certificates.reload().is_some_and(|config| config.is_ok()));
        for (content, mode, why) in [("half", 0o600, "isn't a complete"), (&certificate(), 0o644, "chmod 6")]
        {
            write(path, content, mode);
            assert!(certificates.reload().unwrap().unwrap_err().contains(why));
            assert!(certificates.reload().is_none());
        }
        certificates.named_host = Some("kafka.example.com".to_owned());
        for (host, years, why) in [
            ("other.example.com", (2020, 2999), Some("doesn't name kafka.example.com")),
            ("kafka.example.com", (2020, 2021), Some("has ended")),
            ("kafka.example.com", (2998, 2999), Some("isn't valid yet")),
            ("*.example.com", (2020, 2999), None),
        ] {
            let (key, mut params) =
                (KeyPair::generate().unwrap(), CertificateParams::new([host.to_owned()]).unwrap());
            (params.not_before, params.not_after) =
                (rcgen::date_time_ymd(years.0, 1, 1), rcgen::date_time_ymd(years.1, 1, 1));
            write(path, &(key.serialize_pem() + &params.self_signed(&key).unwrap().pem()), 0o600);
            let refusal = certificates.reload().unwrap().err();
            assert!(
                refusal.is_some() == why.is_some()
                    && refusal.iter().zip(why).all(|(it, why)| it.contains(why)),
                "{refusal:?}"
            );
        }
        std::fs::remove_file(path).unwrap();
        assert!(certificates.reload().is_some_and(|config| config.is_err()));
    }
}
