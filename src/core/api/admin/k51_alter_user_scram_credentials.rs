//! AlterUserScramCredentials (key 51), version 0: sets and deletes the credentials of users (KIP-554).
//!
//! The client sends the salted password, from which the broker derives what it stores. The credential also serves for
//! PLAIN. Deviations from Apache Kafka: names and salts have at most 255 bytes, and a salted password must have the
//! length of the mechanism's hash.

use super::{Api, Context, Plan, error_and_message};
use crate::steps;
use bytes::Bytes;
use ringlog_base::limits::USER_BYTES_MAX;
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_cluster::{Command, CommandError, CommandOutcome, CredentialChange};
use ringlog_security::acl::AclOperation;
use ringlog_security::sasl::{ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential, ScramMechanism};
use ringlog_wire::generated::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use ringlog_wire::generated::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use ringlog_wire::generated::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};
use std::cell::RefCell;
use std::num::NonZeroU32;
use std::rc::Rc;

pub(crate) const API: Api =
    Api { key: 51, name: "AlterUserScramCredentials", min: 0, served_min: 0, max: 0, plan };

type Checked = Result<CredentialChange, CommandError>;

/// The changes of a request, by user.
type Changes = SortedMap<Str, Checked>;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = AlterUserScramCredentialsRequest::decode(body, context.header.version)?;
    let AlterUserScramCredentialsRequest { deletions, upsertions } = request;
    let changes = Rc::new(RefCell::new(Changes::new()));
    let (deleted, upserted) = (changes.clone(), changes.clone());
    let delete = move |_: &Context<'_>, deletion: ScramCredentialDeletion| {
        let change = check_user(&deletion.name, deletion.mechanism).map(CredentialChange::Remove);
        add_change(&mut deleted.borrow_mut(), deletion.name, change);
    };
    let upsert = move |_: &Context<'_>, upsertion: ScramCredentialUpsertion| {
        let change = check_upsertion(&upsertion);
        add_change(&mut upserted.borrow_mut(), upsertion.name, change);
    };
    let finish = move |context: &Context<'_>, _| {
        let changes = changes.take();
        steps::between_passes(context, changes.len(), |context| alter(context, changes))
    };
    let then = |context: &Context<'_>, _| steps::map(context, upsertions, |_| 0, upsert, finish);
    Ok(steps::map(context, deletions, |_| 0, delete, then))
}

fn alter(context: &Context<'_>, changes: Changes) -> Plan {
    let access = super::authorize_cluster(context, AclOperation::Alter);
    let valid = changes.values().filter(|change| access.is_ok() && change.is_ok()).count();
    let (mut names, mut commands) = (Vec::with_capacity(valid), Vec::with_capacity(valid));
    let mut refused = Vec::with_capacity(changes.len() - valid);
    for (name, change) in changes {
        match access.clone().and(change) {
            Ok(change) => {
                commands.push(Command::AlterUser { name: name.detached(), change });
                names.push(name);
            }
            Err(why) => refused.push(result(name, Some(why))),
        }
    }
    Plan::Cluster(
        commands,
        Box::new(move |context, outcomes| {
            let done = names.into_iter().zip(outcomes).map(|(name, outcome)| match outcome {
                CommandOutcome::Refused(refusal) => result(name, Some(refusal)),
                _ => result(name, None),
            });
            let results = done.chain(refused).collect();
            context.respond(&AlterUserScramCredentialsResponse { throttle_time_ms: 0, results })
        }),
    )
}

/// If a user has several errors, only the first is reported.
fn add_change(changes: &mut Changes, user: Str, change: Checked) {
    let twice = |before: &mut Checked| {
        if before.is_ok() {
            let why = "A user credential cannot be altered twice in the same request";
            *before = refusal(ErrorCode::DuplicateResource, why);
        }
    };
    changes.entry(user).and_modify(twice).or_insert(change);
}

fn check_upsertion(upsertion: &ScramCredentialUpsertion) -> Checked {
    let ScramCredentialUpsertion { name, mechanism, iterations, salt, salted_password } = upsertion;
    let mechanism = check_user(name, *mechanism)?;
    let unacceptable = |why: &str| refusal(ErrorCode::UnacceptableCredential, why);
    let iterations = u32::try_from(*iterations).ok().and_then(NonZeroU32::new);
    let Some(iterations) = iterations.filter(|iterations| *iterations >= ITERATIONS_MIN) else {
        return unacceptable("Too few iterations");
    };
    if iterations > ITERATIONS_MAX {
        return unacceptable("Too many iterations");
    }
    if name.len() > USER_BYTES_MAX || salt.len() > USER_BYTES_MAX {
        return unacceptable(&format!(
            "The username and the salt must not be longer than {USER_BYTES_MAX} bytes"
        ));
    }
    if salted_password.len() != mechanism.key_bytes() {
        return unacceptable("The salted password doesn't have the length that the mechanism requires");
    }
    let salt = Bytes::copy_from_slice(salt);
    let credential = ScramCredential::from_salted_password(mechanism, salted_password, salt, iterations);
    Ok(CredentialChange::Set(credential))
}

fn check_user(name: &str, mechanism: i8) -> Result<ScramMechanism, CommandError> {
    if name.is_empty() {
        return refusal(ErrorCode::UnacceptableCredential, "Username must not be empty");
    }
    let unknown = || CommandError::new(ErrorCode::UnsupportedSaslMechanism, "Unknown SCRAM mechanism");
    ScramMechanism::from_code(mechanism).ok_or_else(unknown)
}

fn refusal<T>(error: ErrorCode, why: &str) -> Result<T, CommandError> {
    Err(CommandError::new(error, why))
}

fn result(user: Str, refusal: Option<CommandError>) -> AlterUserScramCredentialsResult {
    let (error, error_message) = error_and_message(refusal);
    AlterUserScramCredentialsResult { user, error_code: error.code(), error_message }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;
    use ringlog_wire::generated::describe_user_scram_credentials_request::UserName;
    use ringlog_wire::generated::{
        DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    };

    fn upsertion(name: &str, mechanism: i8, iterations: i32) -> ScramCredentialUpsertion {
        let salted_password = Bytes::from(vec![7; if mechanism == 2 { 64 } else { 32 }]);
        let salt = Bytes::from_static(b"salt");
        ScramCredentialUpsertion { name: name.into(), mechanism, iterations, salt, salted_password }
    }

    fn deletion(name: &str, mechanism: i8) -> ScramCredentialDeletion {
        ScramCredentialDeletion { name: name.into(), mechanism }
    }

    fn alter(
        fixture: &mut Fixture,
        deletions: Vec<ScramCredentialDeletion>,
        upsertions: Vec<ScramCredentialUpsertion>,
    ) -> Vec<(String, i16)> {
        let request = AlterUserScramCredentialsRequest { deletions, upsertions };
        let response: AlterUserScramCredentialsResponse = fixture.ask(51, 0, &request).message();
        response.results.into_iter().map(|result| (result.user.to_string(), result.error_code)).collect()
    }

    /// A described user: name, error code, and each SCRAM mechanism with its iteration count.
    type Described = (String, i16, Vec<(i8, i32)>);

    fn describe(fixture: &mut Fixture, names: Option<&[&str]>) -> Vec<Described> {
        let user = |name: &&str| UserName { name: (*name).into() };
        let request = DescribeUserScramCredentialsRequest {
            users: names.map(|names| names.iter().map(user).collect()),
        };
        let response: DescribeUserScramCredentialsResponse = fixture.ask(50, 0, &request).message();
        let results = response.results.into_iter().map(|result| {
            let infos = result.credential_infos.iter().map(|info| (info.mechanism, info.iterations));
            (result.user.to_string(), result.error_code, infos.collect())
        });
        results.collect()
    }

    #[test]
    fn unacceptable_credentials_get_kafkas_errors() {
        let mut fixture = Fixture::new();
        let mut short = upsertion("short", 1, 4096);
        short.salted_password = Bytes::new();
        for (upsertion, error) in [
            (upsertion("a", 1, 4095), 93),
            (upsertion("a", 1, -1), 93),
            (upsertion("a", 1, 16385), 93),
            (upsertion("a", 3, 4096), 33),
            (upsertion("", 1, 4096), 93),
            (upsertion(&"a".repeat(256), 1, 4096), 93),
            (short, 93),
        ] {
            let name = upsertion.name.to_string();
            assert_eq!(alter(&mut fixture, vec![], vec![upsertion]), [(name, error)]);
        }
        assert_eq!(alter(&mut fixture, vec![deletion("a", 1)], vec![]), [("a".to_owned(), 91)]);
        assert!(describe(&mut fixture, None).is_empty());
    }

    #[test]
    fn each_user_is_changed_once_per_request() {
        let mut fixture = Fixture::new();
        let both = vec![upsertion("a", 1, 4096), upsertion("a", 2, 4096), upsertion("b", 2, 16384)];
        let expected = [("b".to_owned(), 0), ("a".to_owned(), 92)];
        assert_eq!(alter(&mut fixture, vec![], both), expected);
        let found = ("b".to_owned(), 0, vec![(2, 16384)]);
        for all in [None, Some(&[][..])] {
            assert_eq!(describe(&mut fixture, all), std::slice::from_ref(&found));
        }
        let (missing, twice) = (("a".to_owned(), 91, vec![]), ("c".to_owned(), 92, vec![]));
        assert_eq!(describe(&mut fixture, Some(&["a", "b", "c", "c"])), [missing, found, twice]);
        assert_eq!(alter(&mut fixture, vec![deletion("b", 2)], vec![]), [("b".to_owned(), 0)]);
        assert!(describe(&mut fixture, None).is_empty());
    }
}
