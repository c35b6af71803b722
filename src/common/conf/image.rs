//! The defaults of a broker in a container image. Every other source of settings beats them.

use super::address::{host_of, is_unspecified};
use super::admin::{AdminListen, LocalClients};
use super::authorizer::{ALLOW_KEY, CLASS_KEY};
use super::layers::{ConfigLayers, ValueSource};
use super::listeners::{Listener, listeners};

impl ConfigLayers {
    /// Fills in the settings that no other layer has. Call this last.
    pub fn add_image_defaults(&mut self) {
        let is_free = |layers: &Self, name: &str| layers.value(name).1 == ValueSource::Default;
        // Only a single broker can listen on all addresses without naming its own.
        let has_address = is_free(self, "peer.listen")
            || !is_free(self, "advertise")
            || !is_free(self, "advertised.listeners");
        if has_address && is_free(self, "listen") && is_free(self, "listeners") {
            self.set("listen", "0.0.0.0:9092", ValueSource::Image);
        }
        if !is_free(self, CLASS_KEY) && self.value(ALLOW_KEY).1 == ValueSource::Image {
            self.set(ALLOW_KEY, "false", ValueSource::Image);
        }
        // The console is opened only to clients that may already do everything through a listener.
        let is_for_all = |it: &Listener| {
            it.tls.is_none() && (host_of(&it.listen).is_empty() || is_unspecified(&it.listen))
        };
        let is_open =
            |all: Vec<Listener>| !all.iter().any(Listener::authenticates) && all.iter().any(is_for_all);
        if is_free(self, AdminListen::KEY) && is_free(self, CLASS_KEY) && listeners(self).is_ok_and(is_open) {
            self.set(AdminListen::KEY, "0.0.0.0:9644", ValueSource::Image);
            if is_free(self, LocalClients::KEY) {
                self.set(LocalClients::KEY, "published", ValueSource::Image);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BrokerConf;

    /// The first listener's address, and the clients that use the console without a login.
    fn in_image(variable: &str, value: &str) -> (String, LocalClients) {
        let mut layers = ConfigLayers::default();
        layers.add_environment([(variable.to_owned(), value.to_owned())].into_iter());
        layers.add_image_defaults();
        let mut net = BrokerConf::check(layers, 1 << 30).unwrap().net;
        (net.listeners.remove(0).listen, net.admin_listen.unwrap().local_clients)
    }

    /// The chart's job for a restore has such a configuration.
    #[test]
    fn a_node_of_a_cluster_listens_on_all_addresses_only_with_an_advertised_one() {
        let mut layers = ConfigLayers::default();
        for (name, listen) in [("peer.listen", "127.0.0.1:9092"), ("advertise", "0.0.0.0:9092")] {
            layers.set(name, "h:1", ValueSource::Flag("--set".into()));
            layers.add_image_defaults();
            assert_eq!(layers.value("listen").0, listen);
        }
    }

    #[test]
    fn variables_beat_the_image_and_the_console_is_no_more_open_than_the_listeners() {
        for (variable, value, listen, local_clients) in [
            ("RINGLOG_ADVERTISE", "kafka:9092", "0.0.0.0:9092", LocalClients::Published),
            ("RINGLOG_LISTENERS", "PLAINTEXT://:1", ":1", LocalClients::Published),
            ("RINGLOG_LISTENERS", "SASL_PLAINTEXT://:1", ":1", LocalClients::None),
            ("RINGLOG_LISTEN", "10.0.0.1:1", "10.0.0.1:1", LocalClients::Loopback),
            ("RINGLOG_ADMIN_LISTEN", "0.0.0.0:1", "0.0.0.0:9092", LocalClients::Loopback),
        ] {
            assert_eq!(in_image(variable, value), (listen.to_owned(), local_clients), "{variable}={value}");
        }
    }
}
