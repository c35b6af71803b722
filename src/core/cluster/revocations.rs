//! Finds the users and delegation tokens whose authenticated client sessions must end after a metadata change.

use crate::{ClusterState, MetadataRecord};
use ringlog_security::delegation::DelegationToken;
use ringlog_security::sasl::Revocation;

impl ClusterState {
    /// Adds the user or token that `record` revokes. Call this before the record is applied.
    pub fn add_revoked(&self, record: &MetadataRecord, revocation: &mut Revocation) {
        match record {
            MetadataRecord::RemoveUserCredential { name, .. } if self.has_one_credential(name) => {
                revocation.users.insert(name.clone());
            }
            MetadataRecord::RemoveToken { id } => {
                revocation.tokens.insert(id.clone());
            }
            MetadataRecord::Token(token) if self.is_shortened(token) => {
                revocation.tokens.insert(token.id.clone());
            }
            _ => {}
        }
    }

    /// The users and tokens that are revoked if the snapshot `newer` replaces this state. A user whose credentials
    /// differ is included, because the user may have been deleted and created again in between.
    #[must_use]
    pub fn revoked_by(&self, newer: &ClusterState) -> Revocation {
        let users =
            self.users().iter().filter(|(name, credentials)| newer.users().get(*name) != Some(credentials));
        let tokens = self.delegation_tokens().keys();
        let tokens = tokens
            .filter(|id| newer.delegation_tokens().get(*id).is_none_or(|token| self.is_shortened(token)));
        let mut revocation = Revocation::default();
        revocation.users.extend(users.map(|(name, _)| name.clone()));
        revocation.tokens.extend(tokens.cloned());
        revocation
    }

    /// Whether the user has exactly one credential, so that removing it deletes the user.
    pub(crate) fn has_one_credential(&self, user: &str) -> bool {
        self.users().get(user).is_some_and(|credentials| credentials.len() == 1)
    }

    /// Whether a changed token expires earlier than before. Its client sessions must then end, or they would outlive
    /// it.
    fn is_shortened(&self, changed: &DelegationToken) -> bool {
        self.delegation_tokens().get(&changed.id).is_some_and(|old| changed.expires_ms < old.expires_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::delegation_token;
    use crate::{Command, CredentialChange, decide};
    use bytes::Bytes;
    use ringlog_security::Principal;
    use ringlog_security::sasl::{ITERATIONS_MIN, ScramCredential, ScramMechanism};

    fn run(state: &mut ClusterState, command: Command) -> Revocation {
        let mut revocation = Revocation::default();
        for record in decide(state, command).0 {
            state.add_revoked(&record, &mut revocation);
            state.apply(&record);
        }
        revocation
    }

    fn revocation(users: &[&str], tokens: &[&str]) -> Revocation {
        let set = |names: &[&str]| names.iter().map(|name| (*name).into()).collect();
        Revocation { users: set(users), tokens: set(tokens) }
    }

    fn alter(change: CredentialChange) -> Command {
        Command::AlterUser { name: "alice".into(), change }
    }

    #[test]
    fn the_last_credential_takes_the_user_and_the_tokens_with_it() {
        let mut state = ClusterState::new("c");
        for mechanism in ScramMechanism::ALL {
            let credential =
                ScramCredential::from_salted_password(mechanism, b"x", Bytes::new(), ITERATIONS_MIN);
            assert!(run(&mut state, alter(CredentialChange::Set(credential))).is_empty());
        }
        for (id, owner, requester) in
            [("owned", "alice", "bob"), ("requested", "bob", "alice"), ("other", "bob", "bob")]
        {
            let token = DelegationToken { owner: Principal::user(owner), ..delegation_token(id, requester) };
            assert!(run(&mut state, Command::CreateToken { token, users: vec![] }).is_empty());
        }
        let before = state.clone();
        let removals =
            ScramMechanism::ALL.map(|mechanism| run(&mut state, alter(CredentialChange::Remove(mechanism))));
        let expected = revocation(&["alice"], &["owned", "requested"]);
        assert_eq!(before.revoked_by(&state), expected);
        assert_eq!(removals, [Revocation::default(), expected]);
        assert!(before.revoked_by(&before).is_empty());
    }

    #[test]
    fn a_token_is_revoked_unless_it_is_prolonged() {
        let mut state = ClusterState::new("c");
        run(&mut state, Command::CreateToken { token: delegation_token("t", "alice"), users: vec![] });
        for (expires_ms, tokens) in [(Some(2500), &[][..]), (Some(2400), &["t"]), (None, &["t"])] {
            let before = state.clone();
            let revoked = run(&mut state, Command::SetTokenExpiry { id: "t".into(), expires_ms });
            assert_eq!(
                [revoked, before.revoked_by(&state)],
                [revocation(&[], tokens), revocation(&[], tokens)]
            );
        }
    }
}
