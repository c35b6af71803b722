//! Keeps this node from joining a quorum whose metadata log was started independently of the metadata that this node
//! knows. A history ID (`cluster::HistoryId`) tells such logs apart.
//!
//! Every node stores the ID in each data directory. A broker that doesn't vote stores no other metadata. Without the ID
//! it would accept the empty metadata of a new quorum, and delete all its partitions.

use super::MetadataQuorum;
use ringlog_base::NodeId;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_cluster::HistoryId;
use ringlog_io::IoError;
use ringlog_quorum::extend_crc;
use ringlog_shard_context::message::ShardMessage;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::outbox::Outbox;
use ringlog_storage::DataDir;
use std::rc::Rc;
use std::time::Duration;

/// The file in the data directory. It is one block, which begins with the ID and its CRC-32C.
pub(super) const HISTORY_FILE: &str = "metadata.history";
/// Time between two attempts to write the file.
const RETRY: Duration = Duration::from_secs(5);

/// Advice for the operator if the voters' history ID differs from this node's.
const ADVICE: &str = "The voters have probably started with empty disks, and have begun a new cluster under the same \
                      cluster.id. This node's data is unchanged. Stop the voters and give them their data back; or, to \
                      give up this node's data, start it with an empty data directory";

/// The file that stores the history ID of this node's metadata.
struct HistoryFile<'a> {
    node: &'a NodeContext,
    dir: &'a DataDir,
}

impl HistoryFile<'_> {
    /// Reads the history ID. `None` if the file is missing or damaged.
    async fn read(&self) -> Option<HistoryId> {
        let path = self.dir.path.join(HISTORY_FILE);
        let read = async { self.dir.files.open(&path).await?.read(0, BLOCK_BYTES).await };
        match read.await {
            Err(IoError::NotFound(_)) => None,
            // A crash has interrupted the first write.
            Ok(bytes) if bytes.is_empty() => None,
            read => {
                let stored = read.ok().and_then(|bytes| decode(&bytes));
                if stored.is_none() {
                    tracing::warn!("{} is damaged, and is written again from the metadata", path.display());
                }
                stored
            }
        }
    }

    /// Writes the file, and tries again until that succeeds.
    async fn store(&self, history: HistoryId) {
        while let Err(error) = self.write(history).await
            && self.dir.state().failure().is_none()
        {
            if let Some(suppressed) = self.node.may_log(HISTORY_FILE) {
                tracing::warn!(%error, suppressed, "the history of the metadata can't be stored yet");
            }
            self.node.world().sleep(RETRY).await;
        }
    }

    async fn write(&self, history: HistoryId) -> Result<(), IoError> {
        let (files, dir) = (&self.dir.files, &self.dir.path);
        let fresh = dir.join(format!("{HISTORY_FILE}.new"));
        let file = files.create(&fresh).await?;
        let mut block = files.alloc(BLOCK_BYTES);
        block.bytes_mut().fill(0);
        block.bytes_mut()[..16].copy_from_slice(&history.0);
        block.bytes_mut()[16..20].copy_from_slice(&extend_crc(0, &history.0).to_be_bytes());
        file.write(0, &block.seal(BLOCK_BYTES)).await?;
        file.sync().await?;
        files.rename(&fresh, &dir.join(HISTORY_FILE)).await?;
        files.sync_dir(dir).await
    }
}

impl MetadataQuorum {
    /// Reads the stored history ID. If the file has no ID, writes it as soon as the metadata contains it.
    pub(super) async fn load_history(self: &Rc<Self>) {
        for dir in self.dirs.iter() {
            match (HistoryFile { node: &self.node, dir }).read().await {
                Some(_) if self.profile.history().is_some() => {}
                Some(history) => self.node.with_outbox(|out| self.announce_history(history, out)),
                None => self.node.world().spawn(self.clone().store_history(dir.clone())),
            }
        }
    }

    async fn store_history(self: Rc<Self>, dir: DataDir) {
        self.signals.committed.until(|| self.profile.history().is_some()).await;
        if let Some(history) = self.profile.history() {
            HistoryFile { node: &self.node, dir: &dir }.store(history).await;
        }
    }

    fn announce_history(&self, history: HistoryId, out: &mut Outbox) {
        self.profile.set_history(history);
        self.node.every_shard().for_each(|shard| out.send(shard, ShardMessage::History(history)));
        self.signals.committed.notify();
        self.stop_if_outnumbered();
    }

    /// Compares the history ID of the committed metadata with this node's ID. Returns whether the metadata may be sent
    /// to the shards.
    pub(super) fn check_history(&self, out: &mut Outbox) -> bool {
        let committed = {
            let state = self.state.borrow();
            state.cluster.history().filter(|_| !state.controller.has_pending())
        };
        match (committed, self.profile.history()) {
            (Some(committed), None) => self.announce_history(committed, out),
            (Some(committed), Some(own)) if committed != own => {
                self.give_up(format!(
                    "the metadata of the quorum has the history {committed}, but this node's data belongs to {own}. \
                     {ADVICE}"
                ));
                return false;
            }
            _ => {}
        }
        true
    }

    /// Ends the process if so many voters have a different history ID that the voters with this node's ID can't form a
    /// majority.
    pub(super) fn stop_if_outnumbered(&self) {
        let voters: Vec<NodeId> = match self.state.borrow().cluster.voters() {
            [] => self.node.conf().cluster.voters.iter().map(|voter| voter.id).collect(),
            members => members.iter().filter(|member| member.is_voter).map(|member| member.id).collect(),
        };
        let foreign: Vec<String> = voters
            .iter()
            .filter(|id| self.state.borrow().profiles.is_foreign(**id, self.profile.history()))
            .map(NodeId::to_string)
            .collect();
        if !foreign.is_empty() && foreign.len() * 2 >= voters.len() {
            let foreign = foreign.join(", ");
            self.give_up(format!(
                "the metadata of the voters {foreign} has another history than this node's. {ADVICE}"
            ));
        }
    }
}

fn decode(bytes: &[u8]) -> Option<HistoryId> {
    let (id, rest) = bytes.split_first_chunk::<16>()?;
    (*rest.first_chunk()? == extend_crc(0, id).to_be_bytes()).then_some(HistoryId(*id))
}
