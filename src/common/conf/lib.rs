//! Builds a checked `BrokerConf` from TOML text, environment variables and flags. Reads neither files nor the
//! environment itself.

pub mod address;
mod admin;
mod arrival;
mod authorizer;
mod broker;
mod cluster;
mod connections;
mod delegation_tokens;
pub mod dynamic;
mod explain;
pub mod group;
mod image;
mod import;
mod initial;
pub mod jaas;
mod kafka_names;
mod kafka_only;
mod key_stores;
mod keys;
mod layers;
mod listeners;
mod log_dirs;
pub mod loggers;
mod memory;
mod processors;
mod properties;
#[cfg(test)]
mod reference;
mod registry_listener;
mod remote;
mod schema_registry;
pub mod share;
pub mod streams;
pub mod text;
mod tokens;
pub mod topic;
mod unused;

pub use admin::{AdminListen, AdminLogin, HttpListener, HttpLoginSettings, LocalClients};
pub use arrival::{OwnNetwork, PUBLISHED_KEY};
pub use authorizer::AuthorizerSettings;
pub use broker::{
    BrokerConf, DurabilityLevel, FlushScopeChoice, IoBackend, LogSettings, NetSettings, TopicSettings,
};
pub use cluster::{ANY_NAME, ClusterConf, PeerTlsSettings, Roles, Voter};
pub use connections::connection_limits;
pub use delegation_tokens::{DelegationTokenSettings, Secret};
pub use dynamic::{
    AUTO_BALANCE_KEY, AUTO_BALANCE_RATE_KEY, ConfigSynonym, EffectiveConf, FOLLOWER_THROTTLE_KEY,
    LEADER_THROTTLE_KEY,
};
pub use explain::{explain, sample};
pub use import::{Container, Imported, RollCall, RollCallPart, import_properties};
pub use initial::{InitialState, InitialTopic, InitialUser};
pub use key_stores::{KeyStoreSettings, KeyStoreSource};
pub use keys::{BROKER_KEYS, ConfigKey, ConfigType, nearest};
pub use layers::{ConfigLayers, PROFILES, ValueSource};
pub use listeners::{ClientAuth, Listener, SaslSettings, SecurityProtocol, TlsSettings};
pub use memory::MemorySettings;
pub use processors::processor_list;
pub use properties::parse_properties;
pub use registry_listener::RegistryListener;
pub use remote::RemoteSettings;
pub use schema_registry::SchemaRegistrySettings;
pub use tokens::{KeyServer, KeySource, TokenSettings};
pub use topic::TopicConf;
