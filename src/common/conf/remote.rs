//! The broker's settings for tiered storage (`docs/guide/tiered-storage.md`).

use super::{ConfigLayers, ValueSource};
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteSettings {
    /// The cluster's place in an object store, without a slash at the end. `None` if the cluster has no store.
    pub url: Option<String>,
    pub tiers_new_topics: bool,
    /// The longest time between two uploads of a partition.
    pub upload_interval: Duration,
    erase_time: Duration,
}

impl RemoteSettings {
    pub const URL: &str = "remote.storage.url";
    pub const UPLOAD_RATE: &str = "remote.log.manager.copy.max.bytes.per.second";

    pub(super) fn of(layers: &ConfigLayers, has_peers: bool, problems: &mut Vec<String>) -> Self {
        let url = match layers.value(Self::URL).0 {
            // The other brokers of a cluster couldn't read a folder of this one.
            "" if has_peers => None,
            "" => own_store(layers),
            url => checked_url(url).map_err(|why| problems.push(format!("{}: {why}", Self::URL))).ok(),
        };
        let tiers_new_topics = layers.value("remote.storage.new.topics").0.eq_ignore_ascii_case("true");
        if tiers_new_topics && url.is_none() {
            problems.push(format!("remote.storage.new.topics: a cluster needs {} for it", Self::URL));
        }
        let interval_ms =
            layers.value("remote.upload.interval.ms").0.parse().expect("checked when it was set");
        let erase_ms = layers.value("remote.erase.ms").0.parse().expect("checked when it was set");
        RemoteSettings {
            url,
            tiers_new_topics,
            upload_interval: Duration::from_millis(interval_ms),
            erase_time: Duration::from_millis(erase_ms),
        }
    }

    #[must_use]
    pub fn is_folder(&self) -> bool {
        self.url.as_ref().is_some_and(|url| url.starts_with("file:"))
    }

    /// The longest wait before each step of an erasure: a compacted log's new copy, a sweep, and the pass over shared objects.
    /// The last quarter of `remote.erase.ms` is left for the work itself.
    #[must_use]
    pub fn erase_step(&self) -> Duration {
        self.erase_time / 4
    }
}

/// The message doesn't quote the URL, because a wrong one may have a secret.
fn checked_url(url: &str) -> Result<String, &'static str> {
    let url = url.trim_end_matches('/');
    match url.split_once("://") {
        Some(("file", path)) if path.starts_with('/') => Ok(url.to_owned()),
        Some(("s3" | "gs" | "az", rest)) if rest.contains(['@', '?', '#', ':']) => {
            Err("must have only a bucket and a path; credentials and endpoints come from the environment")
        }
        Some(("s3" | "gs" | "az", rest)) if !rest.starts_with('/') => Ok(url.to_owned()),
        _ => Err("must be s3://BUCKET/PATH, gs://BUCKET/PATH, az://CONTAINER/PATH or file:///PATH"),
    }
}

fn folder_in(dir: &str) -> String {
    format!("{dir}/remote")
}

/// The folder of a single broker: the one that exists, or else a new one that doesn't depend on the order of the directories.
fn own_store(layers: &ConfigLayers) -> Option<String> {
    let (dirs, data_dir) = (layers.log_dirs(), std::path::Path::new(layers.value("data.dir").0));
    let usual = dirs.iter().find(|dir| dirs.len() == 1 || data_dir == std::path::Path::new(dir));
    let usual = usual.map(|dir| folder_in(dir));
    let found = layers.own_stores.iter().find(|it| Some(*it) == usual.as_ref()).or(layers.own_stores.first());
    Some(format!("file://{}", found.or(usual.as_ref())?))
}

impl ConfigLayers {
    /// Lets a single broker keep its store when its directories change. `existing` returns those of some folders that exist.
    pub fn find_own_stores(&mut self, existing: &dyn Fn(Vec<String>) -> Vec<String>) {
        let (mut dirs, (data_dir, source)) = (self.log_dirs(), self.value("data.dir"));
        dirs.extend((source != ValueSource::Default).then(|| data_dir.to_owned()));
        dirs.dedup();
        let may_have_one =
            [RemoteSettings::URL, "coordinator.voters"].iter().all(|it| self.value(it).0.is_empty());
        if may_have_one && dirs.len() > 1 {
            self.own_stores = existing(dirs.iter().map(|dir| folder_in(dir)).collect());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_broker_keeps_its_store_when_its_directories_change() {
        let store = |data_dir: Option<&str>, log_dirs, existing: &[&str]| {
            let (mut layers, source) = (ConfigLayers::default(), || ValueSource::Flag("--set".to_owned()));
            layers.set("log.dirs", log_dirs, source());
            data_dir.inspect(|dir| layers.set("data.dir", dir, source()));
            layers.find_own_stores(&|all| all.into_iter().filter(|it| existing.contains(&&**it)).collect());
            own_store(&layers)
        };
        for (data_dir, log_dirs, existing) in [
            (None, "/b,/a", &["/a/remote"][..]),
            (Some("/b"), "/a,/b", &["/a/remote"]),
            (Some("/a"), "/b", &["/a/remote"]),
            (Some("/a"), "/b,/a", &["/a/remote", "/b/remote"]),
            (Some("/a"), "/b,/a", &[]),
        ] {
            assert_eq!(store(data_dir, log_dirs, existing).unwrap(), "file:///a/remote", "{log_dirs}");
        }
        assert_eq!(store(None, "/a,/b", &[]), None);
    }

    #[test]
    fn a_url_names_a_place_and_has_no_secret() {
        assert_eq!(checked_url("s3://logs/prod/").unwrap(), "s3://logs/prod");
        assert!(checked_url("file:///mnt/store").is_ok());
        for wrong in
            ["s3://", "s3:///a", "file://a", "file:///", "/mnt", "https://a/b", "s3://a:b@c", "az://a?sig=b"]
        {
            assert!(checked_url(wrong).is_err(), "{wrong}");
        }
    }
}
