//! Consumer group members that leave their group and rejoin in turn. Each change makes the whole group rebalance.
//! Measures how long a member takes from its JoinGroup request to its assignment.

use super::context::ThreadContext;
use super::membership::Membership;
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use ringlog_wire::Str;
use std::rc::Rc;
use std::time::Duration;

/// Interval between heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Number of heartbeats that member 0 sends before it leaves. The other members stay longer, so that they leave at
/// different times.
const HEARTBEATS_MIN: u32 = 4;

/// Starts the members of a group.
pub(super) fn start(ctx: &Rc<ThreadContext>, group: u32) {
    for member_number in 0..ctx.load.members {
        let ctx = Rc::clone(ctx);
        let world = ctx.world.clone();
        world.spawn(async move {
            while !ctx.is_over() {
                if let Err(error) = run_member(&ctx, group, member_number).await {
                    ctx.count_error(&error);
                    ctx.world.sleep(Duration::from_millis(200)).await;
                }
            }
        });
    }
}

/// Runs one member: it joins, stays for some heartbeats, rejoining when the group rebalances, and leaves.
async fn run_member(ctx: &ThreadContext, group: u32, member_number: u32) -> Result<(), ClientError> {
    let mut membership = Membership::open(ctx, &ctx.plan.group_name(group), Str::default()).await?;
    join(ctx, &mut membership).await?;
    for _ in (0..HEARTBEATS_MIN * (1 + member_number)).take_while(|_| !ctx.is_over()) {
        ctx.world.sleep(HEARTBEAT_INTERVAL).await;
        if !membership.heartbeat().await? {
            join(ctx, &mut membership).await?;
        }
    }
    membership.leave().await
}

async fn join(ctx: &ThreadContext, membership: &mut Membership) -> Result<(), ClientError> {
    let began = ctx.now();
    membership.join(ctx, 0..0).await?;
    let mut measures = ctx.measures.borrow_mut();
    measures.counts.rejoined += 1;
    // This time isn't corrected for coordinated omission, because the member waits for the rest of its group and not in a queue.
    measures.e2e.saturating_record(ctx.now() - began);
    Ok(())
}
