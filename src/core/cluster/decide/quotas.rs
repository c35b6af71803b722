//! Changes of client quotas.

use super::{Decided, refuse_entry};
use crate::{ClusterState, CommandOutcome, MetadataRecord};
use ringlog_security::quota::QuotaChange;

/// Changes the quotas of one entity. A quota that already has the new value needs no record.
pub(super) fn alter(state: &ClusterState, mut change: QuotaChange) -> Decided {
    let quotas = state.quotas();
    change.quotas.retain(|(key, rate)| quotas.get(&change.entity, *key) != *rate);
    if change.quotas.is_empty() {
        return Ok((Vec::new(), CommandOutcome::Done));
    }
    if !quotas.has(&change.entity) && quotas.len() >= state.entries_max() {
        return refuse_entry(state, "users, client IDs and addresses with quotas");
    }
    Ok((vec![MetadataRecord::ClientQuotas(change)], CommandOutcome::Done))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, decide};
    use ringlog_base::limits::METADATA_ENTRIES_DEFAULT;
    use ringlog_security::quota::{EntityName, QuotaEntity, QuotaKey, QuotaRate};

    fn alter(state: &mut ClusterState, user: usize, rate: Option<f64>) -> (usize, CommandOutcome) {
        let entity = QuotaEntity::client(Some(EntityName::Named(user.to_string().into())), None);
        let quotas = vec![(QuotaKey::ProducerByteRate, rate.and_then(QuotaRate::new))];
        let (records, outcome) = decide(state, Command::AlterQuotas(QuotaChange { entity, quotas }));
        records.iter().for_each(|record| state.apply(record));
        (records.len(), outcome)
    }

    #[test]
    fn only_changes_are_recorded_and_the_number_of_entities_is_limited() {
        let mut state = ClusterState::new("c");
        assert_eq!(alter(&mut state, 0, None), (0, CommandOutcome::Done), "there is nothing to remove");
        for user in 0..METADATA_ENTRIES_DEFAULT {
            assert_eq!(alter(&mut state, user, Some(1.0)), (1, CommandOutcome::Done));
        }
        assert_eq!(alter(&mut state, 0, Some(1.0)), (0, CommandOutcome::Done));
        let refused = alter(&mut state, METADATA_ENTRIES_DEFAULT, Some(1.0));
        assert!(matches!(refused, (0, CommandOutcome::Refused(_))), "{refused:?}");
        assert_eq!(ClusterState::decode(state.encode()).as_ref(), Ok(&state), "a snapshot has them all");
        assert_eq!(alter(&mut state, 0, None), (1, CommandOutcome::Done));
        assert_eq!(alter(&mut state, METADATA_ENTRIES_DEFAULT, Some(1.0)), (1, CommandOutcome::Done));
    }
}
