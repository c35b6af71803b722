//! The admin HTTP endpoint: its address, and how operators log in.

use super::broker::NetSettings;
use super::layers::{ConfigLayers, ValueSource};
use super::listeners::Listener;
use super::registry_listener::RegistryListener;

/// The address of the admin HTTP endpoint, which serves metrics, health checks and other pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminListen {
    /// HOST:PORT.
    pub address: String,
    /// Whether the address is the default. If so, the broker starts even if the address is in use.
    pub is_default: bool,
    pub local_clients: LocalClients,
}

/// The clients of `admin.listen` that count as programs on this machine, and so need no login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalClients {
    /// Clients that connect over a loopback address.
    Loopback,
    /// Clients from any address, because a container's published port hides where a client comes from.
    Published,
    /// No client.
    None,
}

impl LocalClients {
    pub(super) const KEY: &str = "admin.local.clients";

    fn of(layers: &ConfigLayers, is_secured: bool) -> Self {
        match layers.value(Self::KEY).0 {
            "auto" if is_secured => LocalClients::None,
            "published" => LocalClients::Published,
            "none" => LocalClients::None,
            _ => LocalClients::Loopback,
        }
    }

    /// Checks the setting against the broker's logins and ACLs.
    pub(super) fn problem(layers: &ConfigLayers, has_logins: bool, has_acls: bool) -> Option<String> {
        let why = match Self::of(layers, has_logins) {
            LocalClients::Published if has_logins || has_acls => {
                "strangers would use the console without a login, although the broker has users or ACLs; set auto"
            }
            LocalClients::None if !has_logins => {
                "nobody could use the console, because no listener authenticates its clients; set loopback"
            }
            _ => return None,
        };
        let (value, source) = layers.value(Self::KEY);
        Some(format!("{} = {value} ({source}): {why}", Self::KEY))
    }
}

impl AdminListen {
    /// The name of the setting.
    pub const KEY: &str = "admin.listen";

    /// Reads `admin.listen`. `None` if the setting is empty.
    pub(super) fn of(layers: &ConfigLayers, is_secured: bool) -> Option<Self> {
        let (address, source) = layers.value(Self::KEY);
        let is_default = source == ValueSource::Default;
        let local_clients = LocalClients::of(layers, is_secured);
        (!address.is_empty()).then(|| AdminListen { address: address.to_owned(), is_default, local_clients })
    }
}

/// The listeners that speak HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpListener {
    Admin,
    Registry,
}

impl HttpListener {
    /// The name of its setting.
    #[must_use]
    pub fn key(self) -> &'static str {
        match self {
            HttpListener::Admin => AdminListen::KEY,
            HttpListener::Registry => RegistryListener::KEY,
        }
    }

    /// `None` if nobody logs in there.
    #[must_use]
    pub fn login(self, net: &NetSettings) -> Option<HttpLoginSettings> {
        match self {
            HttpListener::Admin => net.admin_listen.as_ref().and(net.admin_login).map(|it| it.login),
            HttpListener::Registry => net.registry_listener.as_ref().map(|it| it.login),
        }
    }
}

/// How the clients of an HTTP listener log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpLoginSettings {
    /// The index of the client listener whose certificates and SASL mechanisms are used.
    pub listener: usize,
    pub accepts_passwords: bool,
    /// Whether clients on a loopback address may send a password. That needs no TLS, because no network sees it.
    pub accepts_local_passwords: bool,
    pub accepts_tokens: bool,
}

impl HttpLoginSettings {
    pub(super) fn like(position: usize, listener: &Listener) -> Self {
        // HTTP Basic authentication sends the password itself. Without TLS, that would defeat the purpose of SCRAM.
        let has_password =
            |name: &String| name == "PLAIN" || name.starts_with("SCRAM-") && listener.tls.is_some();
        let mechanisms = || listener.sasl.iter().flat_map(|sasl| &sasl.mechanisms);
        HttpLoginSettings {
            listener: position,
            accepts_passwords: mechanisms().any(has_password),
            accepts_local_passwords: mechanisms().any(|name| name == "PLAIN" || name.starts_with("SCRAM-")),
            accepts_tokens: listener.sasl.as_ref().is_some_and(|sasl| sasl.tokens.is_some()),
        }
    }
}

/// How operators on other machines log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdminLogin {
    pub login: HttpLoginSettings,
    /// Whether metrics need no login.
    pub metrics_are_public: bool,
}

impl AdminLogin {
    /// Derives the admin login from the client listeners. `None` if no listener authenticates its clients.
    pub(super) fn of(
        layers: &ConfigLayers,
        listeners: &[Listener],
        problems: &mut Vec<String>,
    ) -> Option<Self> {
        let name = layers.value("admin.listener.name").0;
        let is_meant = |listener: &Listener| name.is_empty() || listener.name.eq_ignore_ascii_case(name);
        let usable = listeners.iter().enumerate().filter(|(_, it)| it.authenticates() && is_meant(it));
        let Some((position, listener)) = usable.min_by_key(|(_, listener)| listener.tls.is_none()) else {
            if !name.is_empty() && !listeners.is_empty() {
                problems
                    .push(format!("admin.listener.name = {name}: must name a listener that authenticates"));
            }
            return None;
        };
        Some(AdminLogin {
            login: HttpLoginSettings::like(position, listener),
            metrics_are_public: layers.value("admin.metrics.public").0 == "true",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listen(value: Option<&str>) -> Option<(String, bool)> {
        let mut layers = ConfigLayers::default();
        value.inspect(|value| layers.set(AdminListen::KEY, value, ValueSource::Flag("--set".into())));
        AdminListen::of(&layers, false).map(|listen| (listen.address, listen.is_default))
    }

    #[test]
    fn operators_log_in_as_on_the_safest_listener() {
        let login = |listeners: &str, name: &str| {
            let mut layers = ConfigLayers::default();
            let fixed = [("ssl.keystore.location", "a.pem"), ("sasl.enabled.mechanisms", "SCRAM-SHA-256")];
            for (key, value) in
                fixed.into_iter().chain([("listeners", listeners), ("admin.listener.name", name)])
            {
                layers.set(key, value, ValueSource::Flag("--set".into()));
            }
            let conf = crate::BrokerConf::check(layers, 1 << 30).map_err(drop)?;
            Ok(conf.net.admin_login.map(|AdminLogin { login, .. }| (login.listener, login.accepts_passwords)))
        };
        let all = "SSL://h:1,SASL_PLAINTEXT://h:2,SASL_SSL://h:3";
        assert_eq!(login("PLAINTEXT://h:1,SSL://h:2", ""), Ok(None));
        assert_eq!(login(all, ""), Ok(Some((2, true))));
        assert_eq!(login(all, "sasl_plaintext"), Ok(Some((1, false))), "it would send passwords unencrypted");
        assert_eq!([login(all, "SSL"), login(all, "OTHER")], [Err(()); 2]);
    }

    #[test]
    fn local_clients_must_fit_the_logins() {
        let is_accepted = |listeners: &str, local: &str| {
            let mut layers = ConfigLayers::default();
            for (key, value) in [("listeners", listeners), (LocalClients::KEY, local)] {
                layers.set(key, value, ValueSource::Flag("--set".into()));
            }
            crate::BrokerConf::check(layers, 1 << 30).is_ok()
        };
        let values = ["loopback", "published", "none"];
        assert_eq!(values.map(|it| is_accepted("PLAINTEXT://h:1", it)), [true, true, false]);
        assert_eq!(
            values.map(|it| is_accepted("PLAINTEXT://h:1,SASL_PLAINTEXT://h:2", it)),
            [true, false, true]
        );
    }

    #[test]
    fn the_address_has_a_default_and_can_be_turned_off() {
        assert_eq!(listen(None), Some(("127.0.0.1:9644".into(), true)));
        assert_eq!(listen(Some("a:1")), Some(("a:1".into(), false)));
        assert_eq!(listen(Some("")), None);
    }
}
