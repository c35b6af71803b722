//! The listener of the cluster's own schema registry. It follows one client listener, so it is exactly as open as that.

use super::address::{host_of, is_loopback, is_unspecified, join_host_port};
use super::admin::HttpLoginSettings;
use super::layers::ConfigLayers;
use super::listeners::Listener;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryListener {
    /// HOST:PORT. Without a host, all addresses of the machine.
    pub address: String,
    pub login: HttpLoginSettings,
}

impl RegistryListener {
    /// The name of the setting.
    pub const KEY: &str = "schema.registry.listener";

    /// `None` if the setting is empty, or the node is no broker.
    pub(super) fn of(
        layers: &ConfigLayers,
        listeners: &[Listener],
        problems: &mut Vec<String>,
    ) -> Option<Self> {
        let (value, source) = layers.value(Self::KEY);
        if value.is_empty() || listeners.is_empty() {
            return None;
        }
        let read = Self::read(value.trim(), listeners);
        read.map_err(|why| problems.push(format!("{} = {value} ({source}): {why}", Self::KEY))).ok()
    }

    /// The URL for clients. `port` is the one that the listener has got.
    #[must_use]
    pub fn url(&self, listeners: &[Listener], port: u16) -> String {
        let (listener, host) = (&listeners[self.login.listener], host_of(&self.address));
        let is_like_listener =
            host.is_empty() || is_unspecified(&self.address) || host == host_of(&listener.listen);
        let host = match &listener.advertised {
            Some((advertised, _)) if is_like_listener => advertised,
            _ if host.is_empty() => "localhost",
            _ => host,
        };
        format!("{}://{}", if listener.tls.is_some() { "https" } else { "http" }, join_host_port(host, port))
    }

    fn read(value: &str, listeners: &[Listener]) -> Result<Self, String> {
        let (name, address) =
            value.split_once("://").map_or((None, value), |(name, rest)| (Some(name), rest));
        let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        let port = port.ok_or("expected [NAME://][HOST]:PORT, such as :8081")?;
        let host = host_of(address);
        if !host.is_empty() {
            super::address::check(address)?;
        }
        let reaches_as_far = |it: &Listener| {
            let is_everywhere = host_of(&it.listen).is_empty() || is_unspecified(&it.listen);
            is_everywhere
                || host.is_empty()
                || is_loopback(address)
                || host_of(&it.listen).eq_ignore_ascii_case(host)
        };
        // A firewall may hide a listener without logins, so the registry follows one only if it is named or there is no other.
        let has_logins = listeners.iter().any(Listener::authenticates);
        let is_meant = |it: &Listener| {
            name.map_or(it.authenticates() == has_logins, |name| it.name.eq_ignore_ascii_case(name))
        };
        let meant = listeners.iter().enumerate().filter(|(_, it)| is_meant(it));
        let best = meant.min_by_key(|(_, it)| {
            (!reaches_as_far(it), it.tls.is_some() != has_logins, is_loopback(&it.listen))
        });
        let Some((position, listener)) = best else {
            let names = Vec::from_iter(listeners.iter().map(|it| it.name.as_str())).join(", ");
            return Err(format!("only the name of a client listener may precede the address: {names}"));
        };
        let Listener { name, listen, .. } = listener;
        if !reaches_as_far(listener) {
            return Err(format!(
                "would be more open than listener {name} at {listen}; write :{port} for that listener's host"
            ));
        }
        let address = join_host_port(if host.is_empty() { host_of(listen) } else { host }, port);
        Ok(RegistryListener { address, login: HttpLoginSettings::like(position, listener) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BrokerConf, ValueSource};

    /// The address, and the name of the listener that is followed.
    fn read(listeners: &str, value: &str) -> Result<String, String> {
        let mut layers = ConfigLayers::default();
        for (key, value) in
            [("ssl.keystore.location", "a.pem"), ("listeners", listeners), (RegistryListener::KEY, value)]
        {
            layers.set(key, value, ValueSource::Flag("--set".into()));
        }
        let net = BrokerConf::check(layers, 1 << 30).map_err(|problems| problems.concat())?.net;
        let registry = net.registry_listener.unwrap();
        Ok(format!("{}://{}", net.listeners[registry.login.listener].name, registry.address))
    }

    #[test]
    fn it_follows_the_safest_listener_unless_one_is_named() {
        let all = "PLAINTEXT://:1,SASL_PLAINTEXT://h:2,SASL_SSL://h:3";
        for (listeners, value, expected) in [
            (all, ":9", "SASL_SSL://h:9"),
            (all, "[::1]:9", "SASL_SSL://[::1]:9"),
            (all, "plaintext://0.0.0.0:9", "PLAINTEXT://0.0.0.0:9"),
            ("SSL://h:1,PLAINTEXT://:2", ":9", "PLAINTEXT://:9"),
            ("PLAINTEXT://localhost:1,SSL://h:2", "h:9", "SSL://h:9"),
        ] {
            assert_eq!(read(listeners, value).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn it_is_never_more_open_than_its_listener() {
        for (listeners, value, why) in [
            ("PLAINTEXT://127.0.0.1:1", "0.0.0.0:9", "more open"),
            ("PLAINTEXT://:1,SASL_PLAINTEXT://10.0.0.1:2", "10.0.0.2:9", "more open"),
            ("PLAINTEXT://:1", "http://h:9", "name of a client listener"),
            ("PLAINTEXT://:1", "8081", "such as :8081"),
            ("PLAINTEXT://:1", "a:1,b:2", "one HOST:PORT"),
        ] {
            let problem = read(listeners, value).unwrap_err();
            assert!(problem.contains(why), "{problem}");
        }
    }
}
