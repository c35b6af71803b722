//! Advice for the user about a broker's errors.

use ringlog_admin::{Outcome, Refusal};
use ringlog_base::ErrorCode;
use ringlog_client::{ClientError, api};
use ringlog_io::NetError;

/// Returns the result for an entry of a request, or adds its refusal to the problems.
pub(crate) fn or_problem<T>(outcome: Outcome<T>, problems: &mut Vec<String>) -> Option<T> {
    outcome.map_err(|refusal| problems.push(explain_refusal(refusal))).ok()
}

pub(crate) fn explain_refusal(refusal: Refusal) -> String {
    explain(&refusal.into())
}

/// Formats an error, and appends advice if there is any.
pub(crate) fn explain(error: &ClientError) -> String {
    let advice = match error {
        ClientError::Refused { api: "DeleteRecords", code, .. }
            if *code == ErrorCode::PolicyViolation.code() =>
        {
            Some("records can be deleted only if the topic's cleanup.policy has `delete`")
        }
        ClientError::Refused { api: "Metadata", subject, code, .. }
            if *code == ErrorCode::LeaderNotAvailable.code() =>
        {
            return format!("{subject} has no leader; `ringlog cluster health` shows which brokers it needs");
        }
        ClientError::Refused { code, .. } => ErrorCode::from_code(*code).and_then(advice),
        ClientError::Lost { why: NetError::TimedOut, api, .. } if *api == api::API_VERSIONS.name => {
            Some("it accepts connections, so it hangs or is still starting")
        }
        ClientError::Lost { why: NetError::TimedOut, .. } => {
            Some("perhaps it waits for the active controller; `ringlog doctor` says whether there is one")
        }
        ClientError::Lost { .. } => {
            Some("if it uses TLS or SASL, name a file with the settings for them with --command-config")
        }
        _ => None,
    };
    advice.map_or_else(|| error.to_string(), |advice| format!("{error}; {advice}"))
}

fn advice(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::UnknownTopicOrPartition => "`ringlog topic list` shows the topics that there are",
        ErrorCode::TopicAlreadyExists => "change it with `ringlog topic alter`, or use --if-not-exists",
        ErrorCode::InvalidReplicationFactor => "`ringlog cluster brokers` shows how many brokers there are",
        ErrorCode::TopicAuthorizationFailed
        | ErrorCode::GroupAuthorizationFailed
        | ErrorCode::ClusterAuthorizationFailed
        | ErrorCode::TransactionalIdAuthorizationFailed => {
            "the user needs an ACL for it (`ringlog acl add`); --command-config can name another user"
        }
        ErrorCode::SaslAuthenticationFailed => {
            "check the user and the password in the file of --command-config"
        }
        ErrorCode::SecurityDisabled => {
            "ACLs apply only if a listener has logins, or with authorizer.class.name"
        }
        ErrorCode::NonEmptyGroup | ErrorCode::GroupSubscribedToTopic => {
            "stop its members first; `ringlog group describe` shows them"
        }
        ErrorCode::GroupIdNotFound => "`ringlog group list` shows the groups that there are",
        ErrorCode::TransactionalIdNotFound => "`ringlog txn list` shows the transactional IDs that there are",
        ErrorCode::MessageTooLarge => "raise max.message.bytes of the topic",
        ErrorCode::NotEnoughReplicas | ErrorCode::NotEnoughReplicasAfterAppend => {
            "too few replicas are in sync; see `ringlog cluster health`"
        }
        ErrorCode::OffsetOutOfRange => "`ringlog topic describe` shows the offsets that there are",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_broker_and_what_to_do() {
        let error = ClientError::Refused {
            broker: "b:9092".to_owned(),
            api: "DeleteGroups",
            subject: "group g".to_owned(),
            code: ErrorCode::NonEmptyGroup.code(),
            message: None,
        };
        let expected =
            "broker b:9092 refused DeleteGroups for group g: NON_EMPTY_GROUP; stop its members first";
        assert!(explain(&error).starts_with(expected), "{}", explain(&error));
    }
}
