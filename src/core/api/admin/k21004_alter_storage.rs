//! AlterStorage (key 21004), version 0: has this broker erase its deleted records, or give up those of missing files. This
//! API is Ringlog's own. When it responds, all shards have the request.

use super::{Api, Context, Plan, authorize_cluster, command_result, error_and_message};
use ringlog_base::ErrorCode;
use ringlog_cluster::{Command, CommandError};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::{AlterStorageRequest, AlterStorageResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 21_004, name: "AlterStorage", min: 0, served_min: 0, max: 0, plan };

/// Each shard has one token for each directory.
const TOKENS_MAX: usize = 16_384;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let AlterStorageRequest { gives_up, ids } = Decode::decode(body, context.header.version)?;
    let (broker, ids) = (context.node_id(), Vec::from_iter(ids.into_iter().map(i64::cast_unsigned)));
    let checked = authorize_cluster(context, AclOperation::AlterConfigs).and_then(|()| match ids[..] {
        _ if gives_up && ids.len() <= TOKENS_MAX => Ok(Command::GiveUp { broker, tokens: ids }),
        [] | [1..=0x7fff_ffff_ffff_ffff] => Ok(Command::Erase { broker, request: ids.first().copied() }),
        _ => Err(CommandError::new(
            ErrorCode::InvalidRequest,
            "There are too many IDs, or one isn't positive.",
        )),
    });
    let then = Box::new(|context: &Context<'_>, outcomes| respond(context, command_result(outcomes)));
    Ok(match checked {
        Ok(command) => Plan::Cluster(vec![context.cluster.storage_command(command)], then),
        Err(refusal) => respond(context, error_and_message(Some(refusal))),
    })
}

fn respond(context: &Context<'_>, (error, error_message): (ErrorCode, Option<Str>)) -> Plan {
    context.respond(&AlterStorageResponse { error_code: error.code(), error_message, ..Default::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;

    #[test]
    fn valid_requests_reach_the_metadata_of_this_broker() {
        let mut fixture = Fixture::cluster(3);
        let mut ask = |gives_up, ids: &[i64]| {
            let request = AlterStorageRequest { gives_up, ids: ids.to_vec() };
            let response: AlterStorageResponse = fixture.ask(21_004, 0, &request).message();
            let stored = fixture.cluster.storage_requests(ringlog_base::NodeId(1));
            (response.error_code, stored.erase, stored.give_up)
        };
        assert_eq!(ask(false, &[7]), (0, Some(7), vec![]));
        assert_eq!(ask(true, &[-1, 2]), (0, Some(7), vec![u64::MAX, 2]));
        assert_eq!(ask(true, &[]), (0, Some(7), vec![]));
        for (gives_up, ids) in
            [(false, vec![1, 2]), (false, vec![0]), (false, vec![-1]), (true, vec![1; TOKENS_MAX + 1])]
        {
            assert_eq!(ask(gives_up, &ids), (ErrorCode::InvalidRequest.code(), Some(7), vec![]));
        }
        assert_eq!(ask(false, &[]), (0, None, vec![]));
    }
}
