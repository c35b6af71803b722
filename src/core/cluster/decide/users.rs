//! Changes of the users that authenticate by SASL.

use super::{Decided, refuse, refuse_entry};
use crate::command::{CommandOutcome, CredentialChange};
use crate::record::MetadataRecord;
use crate::state::ClusterState;
use ringlog_base::ErrorCode;
use ringlog_base::{NodeId, SortedSet};
use ringlog_security::Principal;
use ringlog_wire::Str;

pub(super) fn alter(state: &ClusterState, name: Str, change: CredentialChange) -> Decided {
    let now = state.users().get(&name);
    let mut records = Vec::new();
    let record = match change {
        CredentialChange::Set(_) if now.is_none() && state.users().len() >= state.entries_max() => {
            return refuse_entry(state, "users");
        }
        CredentialChange::Set(credential) => MetadataRecord::UserCredential { name, credential },
        CredentialChange::Remove(mechanism) => {
            if !now.is_some_and(|credentials| credentials.contains_key(&mechanism)) {
                let why = "Attempt to delete a user credential that does not exist";
                return refuse(ErrorCode::ResourceNotFound, why);
            }
            if state.has_one_credential(&name) {
                records.extend(remove_tokens(state, &Principal::user(&name)));
            }
            MetadataRecord::RemoveUserCredential { name, mechanism }
        }
    };
    records.push(record);
    Ok((records, CommandOutcome::Done))
}

/// Removes the delegation tokens that a user owns or has requested. A removed user could otherwise log in with them.
fn remove_tokens(state: &ClusterState, user: &Principal) -> Vec<MetadataRecord> {
    let tokens =
        state.delegation_tokens().values().filter(|token| token.owner == *user || token.requester == *user);
    tokens.map(|token| MetadataRecord::RemoveToken { id: token.id.clone() }).collect()
}

/// A user is removed as soon as one broker drops it from its list, even if other brokers still list it.
pub(super) fn declare(state: &ClusterState, id: NodeId, users: crate::DeclaredUsers) -> Vec<MetadataRecord> {
    let dropped: SortedSet<&Str> =
        state.declared_users(id).keys().filter(|it| !users.contains_key(*it)).collect();
    let is_dropped = |user: &Principal| user.is_user() && dropped.contains(&Str::from(user.name()));
    let tokens =
        state.delegation_tokens().values().filter(|it| is_dropped(&it.owner) || is_dropped(&it.requester));
    let mut records: Vec<_> = tokens.map(|it| MetadataRecord::RemoveToken { id: it.id.clone() }).collect();
    for name in &dropped {
        let mechanisms = state.users().get(*name).into_iter().flat_map(|it| it.keys().copied());
        records.extend(
            mechanisms
                .map(|mechanism| MetadataRecord::RemoveUserCredential { name: (*name).clone(), mechanism }),
        );
    }
    for (&other, old) in state.declared_users.iter().filter(|(other, _)| **other != id) {
        let mut users = old.clone();
        users.retain(|name, _| !dropped.contains(name));
        records.extend((users != *old).then_some(MetadataRecord::DeclaredUsers { id: other, users }));
    }
    records
        .extend((users != *state.declared_users(id)).then_some(MetadataRecord::DeclaredUsers { id, users }));
    records
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, decide};
    use bytes::Bytes;
    use ringlog_security::sasl::{ITERATIONS_MIN, ScramCredential, ScramMechanism};

    fn set(mechanism: ScramMechanism) -> CredentialChange {
        let (salted, salt) = (vec![1; mechanism.key_bytes()], Bytes::from_static(b"salt"));
        let credential = ScramCredential::from_salted_password(mechanism, &salted, salt, ITERATIONS_MIN);
        CredentialChange::Set(credential)
    }

    /// Makes a change. Returns whether it was accepted.
    fn alter(state: &mut ClusterState, name: &str, change: CredentialChange) -> Result<(), ErrorCode> {
        let (records, outcome) = decide(state, Command::AlterUser { name: name.into(), change });
        records.iter().for_each(|record| state.apply(record));
        match outcome {
            CommandOutcome::Refused(refusal) => Err(refusal.error),
            _ => Ok(()),
        }
    }

    #[test]
    fn a_user_exists_as_long_as_one_credential_does() {
        let mut state = ClusterState::new("c");
        let [sha256, sha512] = ScramMechanism::ALL;
        assert_eq!(alter(&mut state, "a", set(sha256)), Ok(()));
        assert_eq!(alter(&mut state, "a", set(sha512)), Ok(()));
        assert_eq!(ClusterState::decode(state.encode()), Ok(state.clone()));
        assert_eq!(alter(&mut state, "a", CredentialChange::Remove(sha256)), Ok(()));
        let gone = Err(ErrorCode::ResourceNotFound);
        assert_eq!(alter(&mut state, "a", CredentialChange::Remove(sha256)), gone);
        assert_eq!(state.users().len(), 1);
        assert_eq!(alter(&mut state, "a", CredentialChange::Remove(sha512)), Ok(()));
        assert!(state.users().is_empty());
    }

    #[test]
    fn the_number_of_users_is_limited() {
        let mut state = ClusterState::new("c");
        let [sha256, sha512] = ScramMechanism::ALL;
        for number in 0..state.entries_max() {
            assert_eq!(alter(&mut state, &number.to_string(), set(sha256)), Ok(()));
        }
        assert_eq!(alter(&mut state, "another", set(sha256)), Err(ErrorCode::PolicyViolation));
        assert_eq!(alter(&mut state, "0", set(sha512)), Ok(()), "this user exists");
    }
}
