//! The Cargo features that this build lacks.

use ringlog_conf::BrokerConf;

/// The missing features as `--features` takes them, or `None` for a complete build.
pub const MISSING_FEATURES: Option<&str> = match (cfg!(feature = "cloud"), cfg!(feature = "schemas")) {
    (true, true) => None,
    (true, false) => Some("schemas"),
    (false, true) => Some("cloud"),
    (false, false) => Some("cloud,schemas"),
};

/// Refuses an object store that this build can't reach, before the broker touches its data.
pub(super) fn check(conf: &BrokerConf) -> Result<(), Vec<String>> {
    match &conf.remote.url {
        Some(url) if !cfg!(feature = "cloud") && conf.cluster.roles.broker && !url.starts_with("file://") => {
            Err(vec![format!("remote.storage.url is {url}, but {}", ringlog_objects::WITHOUT_CLOUD)])
        }
        _ => Ok(()),
    }
}

pub(super) fn log_missing(conf: &BrokerConf) {
    if conf.schema_registry.is_some() && !cfg!(feature = "schemas") {
        tracing::warn!("schema.registry.url is set, but {}", ringlog_schemas::WITHOUT_SCHEMAS);
    } else if let Some(missing) = MISSING_FEATURES {
        tracing::info!("this build lacks optional parts; add them with --features {missing}");
    }
}
