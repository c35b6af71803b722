//! Consumer group members that leave their group and rejoin in turn. Each change makes the whole group rebalance.
//! Measures how long a member takes from its JoinGroup request to its assignment.

use super::context::ThreadContext;
use bytes::Bytes;
use ringlog_base::ErrorCode;
use ringlog_client::{BrokerConnection, ClientError, CoordinatorType, api};
use ringlog_io::Runtime as _;
use ringlog_wire::Str;
use ringlog_wire::generated::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ringlog_wire::generated::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use ringlog_wire::generated::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use ringlog_wire::generated::{
    HeartbeatRequest, HeartbeatResponse, JoinGroupResponse, LeaveGroupResponse, SyncGroupResponse,
};
use std::rc::Rc;
use std::time::Duration;

/// Session and rebalance timeouts of the members.
const SESSION_MS: i32 = 10_000;

/// Interval between heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Number of heartbeats that member 0 sends before it leaves. The other members stay longer, so that they leave at
/// different times.
const HEARTBEATS_MIN: u32 = 4;

/// The first version of LeaveGroup with a list of members (KIP-345).
const LEAVE_MEMBERS_FROM: i16 = 3;

const PROTOCOL_TYPE: Str = Str::from_static("consumer");
const PROTOCOL: Str = Str::from_static("range");

/// Starts the members of a group.
pub(super) fn start(ctx: &Rc<ThreadContext>, group: u32) {
    for member_number in 0..ctx.load.members {
        let ctx = Rc::clone(ctx);
        let world = ctx.world.clone();
        world.spawn(async move {
            while !ctx.closing.get() && ctx.now() < ctx.end() {
                if let Err(error) = run_member(&ctx, group, member_number).await {
                    count_error(&ctx, &error);
                    ctx.world.sleep(Duration::from_millis(200)).await;
                }
            }
        });
    }
}

fn count_error(ctx: &ThreadContext, error: &ClientError) {
    let mut measures = ctx.measures.borrow_mut();
    match error {
        ClientError::Refused { code, .. } => *measures.counts.errors.entry(*code).or_default() += 1,
        _ => measures.counts.disconnects += 1,
    }
}

/// Runs one member: it joins, stays for some heartbeats, rejoining when the group rebalances, and leaves.
async fn run_member(ctx: &ThreadContext, group: u32, member_number: u32) -> Result<(), ClientError> {
    let name = Str::from(format!("ringlog-load-{:08x}-{group}", ctx.run));
    let mut connection = ctx.client().coordinator(CoordinatorType::Group, &name).await?;
    let mut member = Str::default();
    let mut generation = join(ctx, &mut connection, &name, &mut member).await?;
    let heartbeats = HEARTBEATS_MIN * (1 + member_number);
    for _ in 0..heartbeats {
        if ctx.closing.get() || ctx.now() >= ctx.end() {
            break;
        }
        ctx.world.sleep(HEARTBEAT_INTERVAL).await;
        let request = HeartbeatRequest {
            group_id: name.clone(),
            generation_id: generation,
            member_id: member.clone(),
            ..HeartbeatRequest::default()
        };
        let answer: HeartbeatResponse = connection.call(api::HEARTBEAT, &request).await?;
        match ErrorCode::from_code(answer.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration) => {
                generation = join(ctx, &mut connection, &name, &mut member).await?;
            }
            _ => return Err(connection.refused(api::HEARTBEAT, &name, answer.error_code, None)),
        }
    }
    leave(&mut connection, &name, &member).await?;
    connection.close();
    Ok(())
}

/// Joins the group and gets an assignment. Returns the group's generation.
async fn join(
    ctx: &ThreadContext,
    connection: &mut BrokerConnection,
    name: &Str,
    member: &mut Str,
) -> Result<i32, ClientError> {
    let began = ctx.now();
    loop {
        let request = JoinGroupRequest {
            group_id: name.clone(),
            session_timeout_ms: SESSION_MS,
            rebalance_timeout_ms: SESSION_MS,
            member_id: member.clone(),
            protocol_type: PROTOCOL_TYPE,
            protocols: vec![JoinGroupRequestProtocol { name: PROTOCOL, metadata: Bytes::new() }],
            ..JoinGroupRequest::default()
        };
        let answer: JoinGroupResponse = connection.call(api::JOIN_GROUP, &request).await?;
        *member = answer.member_id.clone();
        match ErrorCode::from_code(answer.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::MemberIdRequired | ErrorCode::RebalanceInProgress) => continue,
            Some(ErrorCode::UnknownMemberId) => {
                *member = Str::default();
                continue;
            }
            _ => return Err(connection.refused(api::JOIN_GROUP, name, answer.error_code, None)),
        }
        let assignment = |id: &Str| SyncGroupRequestAssignment {
            member_id: id.clone(),
            assignment: Bytes::from_static(b"ringlog-load"),
        };
        let leads = answer.leader == answer.member_id;
        let members = answer.members.iter().filter(|_| leads);
        let request = SyncGroupRequest {
            group_id: name.clone(),
            generation_id: answer.generation_id,
            member_id: member.clone(),
            protocol_type: Some(PROTOCOL_TYPE),
            protocol_name: Some(PROTOCOL),
            assignments: members.map(|other| assignment(&other.member_id)).collect(),
            ..SyncGroupRequest::default()
        };
        let synced: SyncGroupResponse = connection.call(api::SYNC_GROUP, &request).await?;
        match ErrorCode::from_code(synced.error_code) {
            Some(ErrorCode::None) => {
                let took = ctx.now() - began;
                let mut measures = ctx.measures.borrow_mut();
                measures.counts.rejoined += 1;
                // This time isn't corrected for coordinated omission, because the member waits for the rest of its
                // group and not in a queue.
                measures.e2e.saturating_record(took);
                return Ok(answer.generation_id);
            }
            Some(ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration) => {}
            _ => return Err(connection.refused(api::SYNC_GROUP, name, synced.error_code, None)),
        }
    }
}

async fn leave(connection: &mut BrokerConnection, name: &Str, member: &Str) -> Result<(), ClientError> {
    // Since LeaveGroup v3 (KIP-345), a request has a list of members instead of a single member.
    let names_several =
        connection.versions().pick(api::LEAVE_GROUP, connection.broker())? >= LEAVE_MEMBERS_FROM;
    let identity = MemberIdentity { member_id: member.clone(), ..MemberIdentity::default() };
    let request = LeaveGroupRequest {
        group_id: name.clone(),
        member_id: if names_several { Str::default() } else { member.clone() },
        members: if names_several { vec![identity] } else { Vec::new() },
    };
    let answer: LeaveGroupResponse = connection.call(api::LEAVE_GROUP, &request).await?;
    match answer.error_code {
        0 => Ok(()),
        code => Err(connection.refused(api::LEAVE_GROUP, name, code, None)),
    }
}
