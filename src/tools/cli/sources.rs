//! Reads the configuration from its sources: file, environment and flags.

#![expect(clippy::disallowed_methods, reason = "configuration is read once, before any shard runs")]

use crate::args::ConfigFlags;
use ringlog_commands::VARIABLES;
use ringlog_commands::pages::DataDirFlags;
use ringlog_conf::{BrokerConf, ConfigLayers, Container, OwnNetwork, RollCallPart, ValueSource};
use ringlog_rt::{check_private, finish_within};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The container images set this variable. It brings their defaults, and the variables of Kafka's images.
const IMAGE_VARIABLE: &str = "RINGLOG_IN_IMAGE";

/// The image's own value of a variable, which `KAFKA_LOG_DIRS` beats.
const IMAGE_DATA_DIR: (&str, &str) = ("RINGLOG_DATA_DIR", "/var/lib/ringlog");

fn is_in_image() -> bool {
    std::env::var_os(IMAGE_VARIABLE).is_some_and(|value| value == "true")
}

pub(super) fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

pub(super) fn own_network() -> OwnNetwork {
    OwnNetwork::of(is_in_image(), &|path| std::fs::read_to_string(path).unwrap_or_default())
}

fn add_environment(layers: &mut ConfigLayers, is_for_tests: bool) {
    let is_setting = |name: &str| !VARIABLES.contains(&name) && name != IMAGE_VARIABLE;
    let texts = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned())));
    let mut variables: Vec<(String, String)> = texts.filter(|(name, _)| is_setting(name)).collect();
    if is_in_image() {
        let (host, read, before) =
            (&host_name(), &|path: &str| ringlog_rt::read_text(path), layers.value("data.dir").1);
        layers.add_kafka_settings(Container { variables: &variables, host, is_for_tests, read });
        if layers.value("data.dir").1 != before {
            variables.retain(|(name, value)| (name.as_str(), value.as_str()) != IMAGE_DATA_DIR);
        }
    } else if let Some((name, _)) =
        variables.iter().find(|(name, _)| name.starts_with("KAFKA_") && name.ends_with("LISTENERS"))
    {
        // Outside of an image, these variables may be meant for an application or for Kafka's tools.
        layers.add_hint(format!(
            "environment variable {name} sets nothing; with {IMAGE_VARIABLE}=true, Kafka's variables apply"
        ));
    }
    layers.add_environment(variables.into_iter());
}

/// Returns all layers, from lowest to highest precedence.
pub(super) fn layers(flags: &ConfigFlags) -> ConfigLayers {
    let mut layers = ConfigLayers::default();
    if let Some(name) = &flags.profile {
        layers.add_profile(name);
    }
    let is_for_tests = flags.profile.as_deref() == Some("test") && is_in_image();
    if is_for_tests {
        ringlog_rt::take_public_secrets();
    }
    if let Some(path) = &flags.config {
        match ringlog_rt::read_text(path) {
            Ok(text) => {
                let source = ValueSource::File(path.display().to_string());
                layers.add_toml(&text, &source);
                if layers.has_secret_of(&source)
                    && let Err(problem) = check_private(path)
                {
                    layers.add_problem(problem);
                }
            }
            Err(error) => layers.add_problem(format!("--config {}: {error}", path.display())),
        }
    }
    add_environment(&mut layers, is_for_tests);
    let named = [
        ("data.dir", "--data-dir", flags.data_dir.as_ref().map(|dir| dir.display().to_string())),
        ("data.temporary", "--temporary", flags.temporary.then(|| "true".to_owned())),
        ("listen", "--listen", flags.listen.clone()),
        ("advertise", "--advertise", flags.advertise.clone()),
        ("process.roles", "--role", flags.role.clone()),
        ("node.id", "--node-id", flags.node_id.map(|id| id.to_string())),
        ("shards", "--shards", flags.shards.map(|shards| shards.to_string())),
    ];
    for (key, flag, value) in named {
        if let Some(value) = value {
            layers.set(key, &value, ValueSource::Flag(flag.to_owned()));
        }
    }
    if flags.data_dir.is_some() && !layers.value("log.dirs").0.is_empty() {
        // The flag beats the file and the environment.
        layers.set("log.dirs", "", ValueSource::Flag("--data-dir".to_owned()));
    }
    for pair in &flags.set {
        match pair.split_once('=') {
            Some((key, value)) => layers.set(key.trim(), value.trim(), ValueSource::Flag("--set".to_owned())),
            None => layers.add_problem(format!("--set {pair}: must be KEY=VALUE")),
        }
    }
    if is_in_image() {
        layers.add_image_defaults();
    }
    layers.find_own_stores(&existing_folders);
    layers
}

/// Does what Kafka's settings need before a node starts.
pub(super) fn prepare_container(conf: &BrokerConf) -> Result<(), String> {
    let layers = &conf.layers;
    if let Some(secret) = &layers.derived_peer_secret {
        let path = layers.value("peer.secret.file").0;
        ringlog_rt::write_private_file(path.as_ref(), secret.as_bytes())
            .map_err(|error| format!("{path}: {error}"))?;
    }
    match &layers.roll_call {
        // Ringlog's own settings may have made a cluster of brokers that Kafka's leave alone.
        Some(roll) if roll.part == RollCallPart::Joining || !conf.cluster.has_peers() => {
            ringlog_rt::call_roll(roll)
        }
        _ => Ok(()),
    }
}

/// Leaves out the folders whose disk hangs.
fn existing_folders(folders: Vec<String>) -> Vec<String> {
    let looks = folders.into_iter().map(|folder| move || Path::new(&folder).is_dir().then_some(folder));
    finish_within(Duration::from_secs(2), looks).into_iter().flatten().flatten().collect()
}

/// The data directory that a broker would use with these flags, and whether a flag or a variable names it.
pub(super) fn data_dir(flags: &DataDirFlags) -> Result<(PathBuf, bool), Vec<String>> {
    dir_layers(flags).map(|(layers, is_named)| (main_dir(&layers).into(), is_named))
}

/// Like `data_dir`, but all entries of `log.dirs`.
pub(super) fn log_dirs(flags: &DataDirFlags) -> Result<Vec<PathBuf>, Vec<String>> {
    Ok(dir_layers(flags)?.0.log_dirs().into_iter().map(PathBuf::from).collect())
}

fn dir_layers(flags: &DataDirFlags) -> Result<(ConfigLayers, bool), Vec<String>> {
    let DataDirFlags { data_dir, config } = flags.clone();
    let has_config = config.is_some();
    let layers = layers(&ConfigFlags { config, data_dir, ..ConfigFlags::default() });
    let is_default = ["data.dir", "log.dirs"].iter().all(|key| layers.value(key).1 == ValueSource::Default);
    if has_config && is_default && !layers.problems().is_empty() {
        return Err(layers.problems().to_vec());
    }
    Ok((layers, has_config || !is_default))
}

/// Whether `--data-dir` has taken the place of a configured `log.dirs`.
pub(super) fn has_replaced_log_dirs(layers: &ConfigLayers) -> bool {
    matches!(layers.value("log.dirs").1, ValueSource::Flag(flag) if flag == "--data-dir")
}

/// The directory in which a broker has its socket: the first one that it can use.
fn main_dir(layers: &ConfigLayers) -> String {
    let dirs = layers.log_dirs();
    let has_broker = |dir: &&String| {
        dirs.len() > 1 && UnixStream::connect(ringlog_pages::socket_path(dir.as_ref())).is_ok()
    };
    dirs.iter().find(has_broker).unwrap_or(&dirs[0]).clone()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_configuration_with_a_secret_must_be_private() {
        let path = std::env::temp_dir().join(format!("ringlog-secret-{}.toml", std::process::id()));
        let flags = ConfigFlags { config: Some(path.clone()), ..ConfigFlags::default() };
        for (text, mode, is_refused) in [
            ("delegation.token.secret.key = \"geheim\"", 0o644, true),
            ("delegation.token.secret.key = \"geheim\"", 0o600, false),
            ("delegation.token.secret.key = \"\"", 0o644, false),
            ("num.partitions = 3", 0o644, false),
        ] {
            std::fs::write(&path, text).unwrap();
            std::fs::set_permissions(&path, PermissionsExt::from_mode(mode)).unwrap();
            let problems = layers(&flags).problems().join("\n");
            assert_eq!(problems.contains("other users have access"), is_refused, "{text}: {problems}");
            assert!(!problems.contains("geheim"));
        }
        std::fs::remove_file(&path).unwrap();
    }
}
