//! What `ringlog cluster erase` and `give-up` ask of a broker's storage. The requests are in the metadata, so they outlast a
//! restart, and reach a shard after all earlier deletions of topics.
//!
//! Before `MetadataVersion::V0_5` they are stored as settings of the broker, which count until the broker's first record.

use crate::{ClusterState, Command, ConfigEdit, ConfigTarget, MetadataRecord, MetadataVersion};
use ringlog_base::NodeId;

const ERASE_KEY: &str = "storage.erase.request";
const GIVE_UP_KEY: &str = "storage.give.up.tokens";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageRequests {
    /// Each new number makes the broker erase its deleted records at once.
    pub erase: Option<u64>,
    /// Identifies the missing files whose records are given up.
    pub give_up: Vec<u64>,
}

impl StorageRequests {
    /// Clients may delete these settings, but never set them.
    pub const KEYS: [&str; 2] = [ERASE_KEY, GIVE_UP_KEY];
}

fn as_setting(broker: NodeId, key: &str, numbers: &[u64]) -> Command {
    let text = Vec::from_iter(numbers.iter().map(u64::to_string)).join(",");
    let edit = if text.is_empty() { ConfigEdit::Remove } else { ConfigEdit::Set(text) };
    Command::EditConfigs { target: ConfigTarget::Broker(broker), edits: vec![(key.to_owned(), edit)] }
}

impl ClusterState {
    #[must_use]
    pub fn storage_requests(&self, id: NodeId) -> StorageRequests {
        let numbers = |key| {
            self.node_configs(id).get(key).into_iter().flat_map(|it| it.split(',')).flat_map(str::parse)
        };
        let of_settings =
            || StorageRequests { erase: numbers(ERASE_KEY).next(), give_up: numbers(GIVE_UP_KEY).collect() };
        self.storage_requests.get(&id).cloned().unwrap_or_else(of_settings)
    }

    /// `Command::Erase` or `Command::GiveUp` in a form that all nodes know.
    #[must_use]
    pub fn storage_command(&self, command: Command) -> Command {
        match command {
            _ if self.metadata_version() >= MetadataVersion::V0_5 => command,
            Command::Erase { broker, request } => as_setting(broker, ERASE_KEY, request.as_slice()),
            Command::GiveUp { broker, tokens } => as_setting(broker, GIVE_UP_KEY, &tokens),
            _ => command,
        }
    }

    pub(crate) fn storage_record(
        &self,
        id: NodeId,
        change: impl FnOnce(&mut StorageRequests),
    ) -> MetadataRecord {
        let mut requests = self.storage_requests(id);
        change(&mut requests);
        MetadataRecord::StorageRequests { id, requests }
    }

    /// Deleting the setting `storage.erase.request` cancels an erasure in either form.
    pub(crate) fn cancel_erasure(
        &self,
        target: &ConfigTarget,
        edits: &[(String, ConfigEdit)],
    ) -> Option<MetadataRecord> {
        let ConfigTarget::Broker(id) = *target else { return None };
        let cancels = edits.iter().any(|(key, edit)| key == ERASE_KEY && *edit == ConfigEdit::Remove);
        (cancels && self.storage_requests.contains_key(&id))
            .then(|| self.storage_record(id, |it| it.erase = None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::check;
    use crate::{CommandOutcome, decide};

    const BROKER: NodeId = NodeId(1);

    fn erase(request: Option<u64>) -> Command {
        Command::Erase { broker: BROKER, request }
    }

    fn give_up(tokens: &[u64]) -> Command {
        Command::GiveUp { broker: BROKER, tokens: tokens.to_vec() }
    }

    /// Returns the requests that a snapshot has afterwards.
    fn run(state: &mut ClusterState, command: Command) -> (Option<u64>, Vec<u64>) {
        let (records, outcome) = decide(state, state.storage_command(command));
        assert_eq!(outcome, CommandOutcome::Done);
        records.iter().for_each(|it| state.apply(it));
        let StorageRequests { erase, give_up } =
            ClusterState::decode(state.encode()).unwrap().storage_requests(BROKER);
        (erase, give_up)
    }

    fn cluster(version: MetadataVersion) -> ClusterState {
        let mut state = ClusterState::new("c");
        state.apply(&MetadataRecord::Version(version));
        state
    }

    #[test]
    fn requests_are_settings_in_an_old_cluster_and_outlast_its_upgrade() {
        let state = &mut cluster(MetadataVersion::OLDEST);
        run(state, erase(Some(7)));
        assert_eq!(run(state, give_up(&[1, u64::MAX])), (Some(7), vec![1, u64::MAX]));
        let stored = [("storage.erase.request", "7"), ("storage.give.up.tokens", "1,18446744073709551615")];
        assert_eq!(
            *state.node_configs(BROKER),
            stored.map(|(key, it)| (key.to_owned(), it.to_owned())).into()
        );
        assert!(state.storage_requests.is_empty(), "old nodes can't read the record");
        state.apply(&MetadataRecord::Version(MetadataVersion::V0_5));
        assert_eq!(run(state, give_up(&[])), (Some(7), vec![]));
        assert_eq!(run(state, erase(None)), (None, vec![]));
    }

    #[test]
    fn deleting_the_setting_cancels_an_erasure_in_every_version() {
        for version in [MetadataVersion::OLDEST, MetadataVersion::V0_5] {
            let state = &mut cluster(version);
            run(state, give_up(&[3]));
            assert_eq!(run(state, erase(Some(7))), (Some(7), vec![3]));
            assert_eq!(state.node_configs(BROKER).is_empty(), version == MetadataVersion::V0_5);
            assert_eq!(state.storage_requests(NodeId(2)).erase, None);
            assert_eq!(run(state, as_setting(BROKER, ERASE_KEY, &[])), (None, vec![3]));
        }
    }

    #[test]
    fn the_commands_and_the_record_keep_their_bytes() {
        let commands =
            check(vec![erase(None), erase(Some(7)), give_up(&[1])], Command::encode, Command::decode);
        let requests = StorageRequests { erase: Some(7), give_up: vec![1] };
        let record = vec![MetadataRecord::StorageRequests { id: BROKER, requests }];
        let hex = commands + &check(record, MetadataRecord::encode, MetadataRecord::decode);
        assert_eq!(
            Vec::from_iter(hex.lines()),
            [
                "640000000100",
                "6400000001010000000000000007",
                "6500000001020000000000000001",
                "6400000001010000000000000007020000000000000001"
            ]
        );
    }
}
