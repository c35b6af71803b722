//! Decides on creating and deleting ACLs.

use super::{Decided, refuse, refuse_entry};
use crate::command::CommandOutcome;
use crate::record::MetadataRecord;
use crate::state::ClusterState;
use ringlog_base::limits::{
    ACL_BYTES_MAX, ACL_FILTERS_MAX, ACLS_PER_METADATA_ENTRY, RECORDS_PER_PROPOSAL_MAX,
};
use ringlog_base::{ErrorCode, SortedSet};
use ringlog_security::acl::{AclBinding, AclFilter};

pub(super) fn create(state: &ClusterState, acls: Vec<AclBinding>) -> Decided {
    let bytes = |acl: &AclBinding| acl.name.len() + acl.principal.len() + acl.host.text().len();
    if acls.iter().any(|acl| bytes(acl) > ACL_BYTES_MAX) {
        let why = format!("The texts of an ACL may have at most {ACL_BYTES_MAX} bytes in total.");
        return refuse(ErrorCode::PolicyViolation, why);
    }
    // A request may contain the same ACL twice.
    let new: SortedSet<AclBinding> = acls.into_iter().filter(|acl| !state.acls().contains(acl)).collect();
    if !new.is_empty() && state.acls().len() + new.len() > state.entries_max() * ACLS_PER_METADATA_ENTRY {
        return refuse_entry(state, "ACLs");
    }
    Ok((new.into_iter().map(|acl| MetadataRecord::Acl { acl }).collect(), CommandOutcome::Done))
}

pub(super) fn delete(state: &ClusterState, filters: &[AclFilter]) -> Decided {
    if filters.len() > ACL_FILTERS_MAX {
        let why = format!("A request to delete ACLs may have at most {ACL_FILTERS_MAX} filters.");
        return refuse(ErrorCode::PolicyViolation, why);
    }
    // An ACL is listed once for each filter that matches it. The limit applies to the total of all lists.
    let mut room = RECORDS_PER_PROPOSAL_MAX;
    let mut selected = Vec::with_capacity(filters.len());
    for filter in filters {
        let acls: Vec<AclBinding> = state.acls().select(filter).take(room + 1).collect();
        let Some(rest) = room.checked_sub(acls.len()) else {
            let why = format!(
                "Cannot remove more than {RECORDS_PER_PROPOSAL_MAX} acls in a single delete operation."
            );
            return refuse(ErrorCode::InvalidRequest, why);
        };
        room = rest;
        selected.push(acls);
    }
    let deleted: SortedSet<&AclBinding> = selected.iter().flatten().collect();
    let records = deleted.into_iter().map(|acl| MetadataRecord::RemoveAcl { acl: acl.clone() }).collect();
    Ok((records, CommandOutcome::DeletedAcls(selected)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::acl;
    use crate::{Command, CommandError, decide};

    fn run(state: &mut ClusterState, command: Command) -> (usize, CommandOutcome) {
        let (records, outcome) = decide(state, command);
        records.iter().for_each(|record| state.apply(record));
        (records.len(), outcome)
    }

    fn create(state: &mut ClusterState, acls: Vec<AclBinding>) -> (usize, CommandOutcome) {
        run(state, Command::CreateAcls { acls })
    }

    #[test]
    fn an_acl_exists_once_and_survives_a_snapshot() {
        let mut state = ClusterState::new("c");
        assert_eq!(create(&mut state, vec![acl("a"), acl("b"), acl("a")]), (2, CommandOutcome::Done));
        assert_eq!(create(&mut state, vec![acl("b"), acl("c")]), (1, CommandOutcome::Done));
        assert_eq!(ClusterState::decode(state.encode()), Ok(state.clone()));
        let named = |name: &str| AclFilter { name: Some(name.into()), ..AclFilter::default() };
        let filters = vec![named("a"), AclFilter::default(), named("z")];
        let lists = vec![vec![acl("a")], vec![acl("a"), acl("b"), acl("c")], vec![]];
        let deleted = run(&mut state, Command::DeleteAcls { filters });
        assert_eq!(deleted, (3, CommandOutcome::DeletedAcls(lists)));
        assert!(state.acls().is_empty());
    }

    #[test]
    fn limits_are_errors_that_change_nothing() {
        let mut state = ClusterState::new("c");
        let refused = |(records, outcome): (usize, CommandOutcome)| match outcome {
            CommandOutcome::Refused(CommandError { error, .. }) => (records, error),
            other => panic!("{other:?}"),
        };
        let some = |numbers: std::ops::Range<usize>| numbers.map(|number| acl(&number.to_string())).collect();
        assert_eq!(create(&mut state, some(0..50_000)).0, 50_000);
        assert_eq!(create(&mut state, some(0..9)), (0, CommandOutcome::Done), "they exist already");
        let policy = (0, ErrorCode::PolicyViolation);
        assert_eq!(refused(create(&mut state, vec![acl("more")])), policy);
        let configs = [("metadata.max.entries".to_owned(), "10001".to_owned())].into();
        state.apply(&MetadataRecord::BrokerConfigs { configs });
        assert_eq!(create(&mut state, some(0..50_005)).0, 5);
        assert_eq!(refused(create(&mut state, vec![acl("more")])), policy);
        assert_eq!(refused(create(&mut state, vec![acl(&"x".repeat(ACL_BYTES_MAX))])), policy);
        let filters = vec![AclFilter::default()];
        let all = run(&mut state, Command::DeleteAcls { filters });
        assert_eq!(refused(all), (0, ErrorCode::InvalidRequest));
        let filters = vec![AclFilter::default(); ACL_FILTERS_MAX + 1];
        assert_eq!(refused(run(&mut state, Command::DeleteAcls { filters })), policy);
    }
}
