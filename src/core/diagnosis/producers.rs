//! Producers whose requests succeed, but do harm.

use crate::clients::client;
use crate::facts::Facts;
use crate::finding::{Finding, Kind, time};
use ringlog_metrics::incidents::{Incident, IncidentKind};
use std::time::{Duration, UNIX_EPOCH};

/// A client is reported if it creates this many producers a second, for at least this long, and still does.
const PRODUCERS_PER_SECOND_MIN: u64 = 5;
const STORM_MS: u64 = 15_000;

/// The client that creates most producers. Each broker sees the same producers, so their counts aren't added up.
pub(crate) fn busiest_creator(facts: &Facts) -> Option<&Incident> {
    let all = facts.incidents(IncidentKind::NewProducer).map(|(_, it)| it);
    all.filter(|it| it.count >= PRODUCERS_PER_SECOND_MIN * (it.span_ms / 1000).max(1))
        .max_by_key(|it| it.count)
}

pub(crate) fn storm(facts: &Facts) -> Option<Finding> {
    let it = busiest_creator(facts).filter(|it| it.span_ms >= STORM_MS && it.ago_ms < STORM_MS)?;
    Some(Kind::Load.warning(
        format!("{} keeps creating producers for topic {}: {} in {}.", client(it), it.name, it.count, time(it.span_ms)),
        "Every partition remembers each of them for producer.id.expiration.ms, until the memory for producers is full.",
        "Make the application create one producer, and use it for all its records.",
    ))
}

/// `incident` is of the kind `ExpiredOnArrival`.
pub(crate) fn expired(incident: &Incident) -> Finding {
    let (topic, day) = (&incident.name, incident.what.parse::<u16>().unwrap_or(0));
    let date =
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_hours(24 * u64::from(day))).to_string();
    // Seconds since 1970 lie in the first weeks of 1970 if they are taken for milliseconds.
    let cause = if day < 60 { "Timestamps must be milliseconds since 1970, not seconds. " } else { "" };
    Kind::ExpiredRecords.warning(
        format!(
            "{} writes records to topic {topic} whose timestamps ({}) are older than the topic's retention.",
            client(incident),
            &date[..10]
        ),
        "The next check of the retention may delete them, whether they have been read or not.",
        format!(
            "{cause}Correct the producer or its clock. If the timestamps are right, raise retention.ms, or let the \
             broker set them: `ringlog topic alter {topic} --set message.timestamp.type=LogAppendTime`."
        ),
    )
}
