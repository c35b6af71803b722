//! `ringlog consume --share`: prints records as a member of a share group.

use super::schemas::Schemas;
use super::{Consume, print};
use crate::session::Session;
use ringlog_client::{Acknowledgement, ClientError, ShareMember, code_name};
use ringlog_rt::output_is_closed;
use std::io::IsTerminal;

/// The most records of one fetch, as in Kafka's consumer.
const POLL_RECORDS: u16 = 500;

pub(super) async fn run(
    session: &Session,
    flags: &Consume,
    group: &str,
    schemas: Schemas<'_>,
) -> Result<(), ClientError> {
    if std::io::stderr().is_terminal() {
        eprintln!(
            "ringlog: a new share group starts at the end, unless it has share.auto.offset.reset=earliest"
        );
    }
    let mut member = session.share_member(group, &flags.topics);
    let ended = print_records(session, flags, &mut member, schemas).await;
    member.leave().await;
    warn_of_refusals(&mut member);
    ended
}

async fn print_records(
    session: &Session,
    flags: &Consume,
    member: &mut ShareMember,
    mut schemas: Schemas<'_>,
) -> Result<(), ClientError> {
    let format = flags.format.format(flags.registry.brokers.json);
    let mut left = flags.count.unwrap_or(u64::MAX);
    while left > 0 && session.world.stop_requests() == 0 && !output_is_closed() {
        // A release uses up one of a record's deliveries, so the member takes no more records than it will print.
        let records = u16::try_from(left).map_or(POLL_RECORDS, |left| left.min(POLL_RECORDS));
        let deliveries = member.poll(records.into(), flags.count.is_some()).await?;
        warn_of_refusals(member);
        for delivery in deliveries {
            let mut out = Vec::new();
            let runs = delivery.visit(&mut |record, _| {
                if left == 0 {
                    return Acknowledgement::Release;
                }
                left -= 1;
                let place = (delivery.topic.as_str(), delivery.partition.partition.0);
                format.write(place, record, &schemas.read(place, record, &format), &mut out);
                Acknowledgement::Accept
            })?;
            if !print(&out)? {
                return Ok(());
            }
            member.acknowledge(&delivery, runs);
        }
    }
    Ok(())
}

fn warn_of_refusals(member: &mut ShareMember) {
    if let Some(refused) =
        member.answers.iter().find(|it| it.kind == Acknowledgement::Accept && it.error_code != 0)
    {
        let error = code_name(refused.error_code);
        eprintln!("ringlog: some printed records weren't accepted ({error}), and may be delivered again");
    }
    member.answers.clear();
}
