//! Measures the traffic of each partition. The Kafka protocol doesn't report it, but the admin port of a Ringlog broker does.

use crate::pages::Pages;
use crate::session::Session;
use ringlog_admin::{Place, topics};
use ringlog_base::SortedMap;
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use serde::Deserialize;
use std::time::Duration;

/// A cluster with fewer bytes per second counts as idle. Its traffic says nothing about the next load.
const RATE_MIN: u64 = 10_000;

/// A broker repeats its last page for this long.
const TIME_MIN: Duration = Duration::from_secs(1);

/// The page `/traffic`.
#[derive(Deserialize)]
struct Counters {
    topics: SortedMap<String, SortedMap<i32, i64>>,
    is_partial: bool,
}

/// The bytes that clients write to each partition and read from it during `time`.
///
/// # Errors
/// Why the traffic is unknown.
pub(super) async fn measure(
    session: &mut Session,
    admin: Option<&str>,
    time: Duration,
) -> Result<SortedMap<Place, i64>, String> {
    // Only Ringlog has this API.
    if let Err(ClientError::Unsupported { .. }) = session.run(topics::storage(None)).await {
        return Err("these brokers don't report traffic".to_owned());
    }
    let pages = Pages::of_session(session, admin).await.map_err(|error| error.to_string())?;
    let (before, time) = (read(&pages)?, time.max(TIME_MIN));
    session.world.sleep(time).await;
    let mut traffic = read(&pages)?;
    for (place, bytes) in &mut traffic {
        // A replica that was opened again meanwhile counts from 0.
        *bytes = (*bytes - before.get(place).unwrap_or(&0)).max(0);
    }
    if traffic.values().sum::<i64>().unsigned_abs() < RATE_MIN * time.as_secs() {
        return Err("the cluster is idle".to_owned());
    }
    Ok(traffic)
}

fn read(pages: &Pages) -> Result<SortedMap<Place, i64>, String> {
    let text =
        pages.get("/traffic").map_err(|_| "no admin port reports the traffic; name one with --admin")?;
    let text = text.ok_or("this version of the brokers doesn't report traffic")?;
    let counters: Counters = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    if counters.is_partial {
        return Err("a broker hasn't reported its traffic".to_owned());
    }
    let topics = counters.topics.iter();
    Ok(topics
        .flat_map(|(topic, all)| all.iter().map(|(index, bytes)| ((topic.clone(), *index), *bytes)))
        .collect())
}
