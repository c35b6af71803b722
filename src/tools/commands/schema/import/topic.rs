//! Reads the topic in which another registry keeps its state.

use super::replay::Replay;
use crate::consume::brokers::consumer_conf;
use crate::offsets::{EARLIEST, Isolation, LATEST};
use crate::schema::contents::Contents;
use crate::schema::warn;
use crate::session::Session;
use crate::settings::Resource;
use ringlog_admin::AbortedTransactions;
use ringlog_admin::consumer::{Consumer, Found};
use ringlog_admin::settings::value_of;
use ringlog_base::SortedMap;
use ringlog_client::ClientError;
use ringlog_lines::fetched;

const ISOLATION: Isolation = Isolation::ReadCommitted;
const POLICY: &str = "cleanup.policy";

pub(super) async fn read(session: &mut Session, name: &str) -> Result<Contents, ClientError> {
    let problem = |why: String| ClientError::Missing { what: "topic", why: format!("{name} {why}") };
    let lost = |before| problem(format!("has lost its records before offset {before}; use --from-registry"));
    let partitions = session.topic(name).await?.partitions.len();
    if partitions != 1 {
        return Err(problem(format!("has {partitions} partitions, and the topic of a registry has one")));
    }
    let places = [(name.to_owned(), 0)];
    let mut offset = session.list_offsets(&places, EARLIEST, ISOLATION).await?[&places[0]].unwrap_or(0);
    let end = session.list_offsets(&places, LATEST, ISOLATION).await?[&places[0]].unwrap_or(0);
    if offset > 0 {
        // Compaction may move the start too, but loses nothing.
        let settings = session.topic_settings(&Resource::Broker(None), &[name.to_owned()], &[POLICY]).await?;
        if settings.values().all(|it| value_of(it, POLICY) != Some("compact")) {
            return Err(lost(offset));
        }
    }
    if offset >= end {
        return Err(problem("is empty".to_owned()));
    }
    let (mut consumer, mut replay) = (Consumer::new(consumer_conf(ISOLATION)), Replay::default());
    while offset < end {
        for (_, found) in consumer.poll(session, &SortedMap::from([(places[0].clone(), offset)])).await {
            let (bytes, aborted) = match found? {
                Found::Batches(bytes, aborted) => (bytes, aborted),
                Found::End(next) if next >= end => {
                    offset = next;
                    continue;
                }
                Found::End(next) => return Err(problem(format!("ends at offset {next}, not at {end}"))),
                Found::Deleted(start) => return Err(lost(start)),
            };
            let mut outcome = Ok(());
            let next = fetched::read(
                &bytes,
                offset,
                &mut AbortedTransactions::of_response(&aborted),
                &mut |record| {
                    let taken = replay.take(record.key.unwrap_or_default(), record.value);
                    outcome = taken.map_err(|why| {
                        format!("the record at offset {} isn't a registry's: {why}", record.offset)
                    });
                    outcome.is_ok()
                },
            );
            offset = outcome.and(next).map_err(|why| problem(format!("can't be read: {why}")))?;
        }
    }
    warn(&Vec::from_iter(replay.warnings));
    Ok(replay.contents)
}
