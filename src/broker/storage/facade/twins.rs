//! Compares the logs that several directories have of one partition, and keeps one (`ringlog_log::dirs::choose_twin`).

use super::catalog::Catalog;
use super::open::{OpenRequest, OpenedLog};
use ringlog_base::TopicPartition;
use ringlog_log::dirs::Twin;

impl Catalog {
    /// Opens the log in one directory, and closes it again. `None` if it can't be opened as it is.
    pub async fn examine_twin(&self, dir: usize, request: OpenRequest) -> Option<Twin> {
        let (engine, key) = (&self.0.engines[dir], request.key);
        let opened = engine.open(request).await;
        engine.close_logs(&[key]).wait().await;
        let OpenedLog { state, .. } = opened.ok()?;
        Some(Twin { start: state.log_start, end: state.log_end, epochs: state.epochs })
    }

    /// Makes `home` the directory of a log, and sets the logs in the rest of `dirs` aside.
    pub async fn keep_twin(&self, key: TopicPartition, home: usize, dirs: &[usize]) {
        self.0.homes.set(key, Some(home));
        for &dir in dirs.iter().filter(|dir| **dir != home) {
            let engine = &self.0.engines[dir];
            match engine.set_aside_numbered(key, "stray").await {
                Ok(kept) => {
                    let (partition, dir) = (engine.dir.name_of(key), self.0.dirs.all()[dir].path());
                    let what = "an outdated log of a replica was set aside";
                    tracing::warn!(%partition, dir, kept = %kept.display(), "{what}");
                }
                Err(error) => engine.dir.fail(&error),
            }
        }
    }

    /// Leaves all logs of a partition as they are, and keeps its replica offline until the next start.
    pub fn abandon_twins(&self, key: TopicPartition, dirs: &[usize]) {
        self.0.homes.abandon(key);
        let folder = |dir: &usize| format!("{}/log/{key}", self.0.dirs.all()[*dir].path());
        let (partition, folders) =
            (self.0.name_of(key), dirs.iter().map(folder).collect::<Vec<_>>().join(","));
        let what = "a replica is offline, because it has several logs and none has all records";
        tracing::error!(%partition, folders, "{what}");
    }
}
