//! Loads the files that the settings name, with the same code as a start, but without keeping or watching them.

use crate::certificates::{Certificates, PeerCertificates};
use crate::start::read_peer_secrets;
use crate::token_keys;
use ringlog_conf::BrokerConf;
use ringlog_rt::KeyStore;

/// What is wrong with the certificates, keys and secrets of a configuration, for the operator.
#[must_use]
pub fn file_problems(conf: &BrokerConf) -> Vec<String> {
    let listeners = &conf.net.listeners;
    let peers = conf.cluster.peer_tls.as_ref().filter(|_| conf.cluster.peer_listen.is_some());
    let registry = conf.schema_registry.as_ref().and_then(|registry| registry.trust_store.as_ref());
    let mut problems = Vec::from_iter(read_peer_secrets(conf).err());
    problems.extend(peers.and_then(|settings| PeerCertificates::load(settings, listeners).err()));
    problems.extend(listeners.iter().filter_map(|listener| Certificates::load(listener).err()));
    problems.extend(listeners.iter().filter_map(|listener| token_keys::check_files(listener).err()));
    problems.extend(registry.and_then(|store| KeyStore::read_trust_store(store).err()));
    problems
}
