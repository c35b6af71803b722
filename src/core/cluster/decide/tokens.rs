//! Changes of delegation tokens.

use super::{Decided, refuse, refuse_entry};
use crate::{ClusterState, CommandOutcome, MetadataRecord};
use ringlog_base::ErrorCode;
use ringlog_base::limits::DELEGATION_TOKEN_BYTES_MAX;
use ringlog_security::delegation::DelegationToken;
use ringlog_security::sasl::ScramCredential;
use ringlog_wire::Str;

pub(super) fn create(
    state: &ClusterState,
    token: DelegationToken,
    users: &[(Str, ScramCredential)],
) -> Decided {
    let is_unchanged = |(name, credential): &(Str, ScramCredential)| {
        state.users().get(name).and_then(|all| all.get(&credential.mechanism)).map(Box::as_ref)
            == Some(credential)
    };
    if !users.iter().all(is_unchanged) {
        return refuse(
            ErrorCode::DelegationTokenRequestNotAllowed,
            "a user was removed or changed meanwhile",
        );
    }
    if token.users().map(|user| user.as_str().len()).sum::<usize>() > DELEGATION_TOKEN_BYTES_MAX {
        let why = format!("the users' names of a token may have {DELEGATION_TOKEN_BYTES_MAX} bytes in total");
        return refuse(ErrorCode::PolicyViolation, why);
    }
    if !state.has_room_for_token(&token.requester, token.issued_ms) {
        return refuse_entry(state, "delegation tokens, or too many of this user");
    }
    let (mut records, _) = remove_expired(state, token.issued_ms);
    records.push(MetadataRecord::Token(token));
    Ok((records, CommandOutcome::Done))
}

pub(super) fn set_expiry(state: &ClusterState, id: Str, expires_ms: Option<i64>) -> Decided {
    let Some(token) = state.delegation_tokens().get(&id) else {
        return refuse(ErrorCode::DelegationTokenNotFound, "the token has expired meanwhile");
    };
    let record = match expires_ms {
        Some(expires_ms) => MetadataRecord::Token(DelegationToken { expires_ms, ..token.clone() }),
        None => MetadataRecord::RemoveToken { id },
    };
    Ok((vec![record], CommandOutcome::Done))
}

pub(super) fn remove_expired(state: &ClusterState, now_ms: i64) -> (Vec<MetadataRecord>, CommandOutcome) {
    let expired = state.delegation_tokens().values().filter(|token| token.is_expired(now_ms));
    let records = expired.map(|token| MetadataRecord::RemoveToken { id: token.id.clone() }).collect();
    (records, CommandOutcome::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::delegation_token;
    use crate::{Command, decide};
    use ringlog_security::Principal;

    /// Runs a command. Returns the number of its records, or the error.
    fn run(state: &mut ClusterState, command: Command) -> Result<usize, ErrorCode> {
        let (records, outcome) = decide(state, command);
        records.iter().for_each(|record| state.apply(record));
        match outcome {
            CommandOutcome::Refused(refusal) => Err(refusal.error),
            _ => Ok(records.len()),
        }
    }

    #[test]
    fn tokens_live_until_they_expire_and_survive_snapshots() {
        let mut state = ClusterState::new("c");
        for id in ["a", "b", "c"] {
            assert_eq!(
                run(&mut state, Command::CreateToken { token: delegation_token(id, "u"), users: vec![] }),
                Ok(1)
            );
        }
        let set = |id: &str, expires_ms| Command::SetTokenExpiry { id: id.into(), expires_ms };
        assert_eq!(run(&mut state, set("a", Some(2500))), Ok(1));
        assert_eq!(run(&mut state, set("b", None)), Ok(1));
        assert_eq!(run(&mut state, set("b", Some(2500))), Err(ErrorCode::DelegationTokenNotFound));
        assert_eq!(ClusterState::decode(state.encode()), Ok(state.clone()));
        for (now_ms, removed) in [(1999, 0), (2000, 1), (2499, 0), (2500, 1), (9999, 0)] {
            assert_eq!(run(&mut state, Command::RemoveExpiredTokens { now_ms }), Ok(removed), "{now_ms}");
        }
    }

    #[test]
    fn one_user_cannot_use_up_all_tokens() {
        let mut state = ClusterState::new("c");
        let add = |state: &mut ClusterState, numbers: std::ops::Range<usize>, requester| {
            let token = |number: usize| delegation_token(&number.to_string(), requester);
            numbers.for_each(|number| state.apply(&MetadataRecord::Token(token(number))));
        };
        let create = |state: &ClusterState, token| {
            run(&mut state.clone(), Command::CreateToken { token, users: vec![] })
        };
        let too_many = Err(ErrorCode::PolicyViolation);
        add(&mut state, 0..2000, "a");
        assert_eq!(create(&state, delegation_token("new", "a")), too_many);
        assert_eq!(create(&state, delegation_token("new", "b")), Ok(1));
        let later = DelegationToken { issued_ms: 2000, ..delegation_token("new", "a") };
        assert_eq!(create(&state, later), Ok(2001), "the others have expired");
        let owner = Principal::user(&"x".repeat(DELEGATION_TOKEN_BYTES_MAX));
        assert_eq!(create(&state, DelegationToken { owner, ..delegation_token("new", "b") }), too_many);
        add(&mut state, 2000..10_000, "b");
        assert_eq!(create(&state, delegation_token("new", "c")), too_many);
    }
}
