//! Translates the properties of a Kafka client, by the names of the Java client and of librdkafka.

use ringlog_base::SortedMap;
use ringlog_client::ClientSecurity;

/// A property, its key, and the unit of its value.
const PROPERTIES: [(&str, &str, &str); 21] = [
    ("acks", "acks", ""),
    ("request.required.acks", "acks", ""),
    ("auto.commit.interval.ms", "commit", "ms"),
    ("auto.offset.reset", "from", ""),
    ("batch.size", "batch", ""),
    ("buffer.memory", "buffer", ""),
    ("client.id", "client-id", ""),
    ("compression.codec", "compression", ""),
    ("compression.type", "compression", ""),
    ("delivery.timeout.ms", "delivery-timeout", "ms"),
    ("enable.idempotence", "idempotence", ""),
    ("fetch.max.bytes", "fetch-max", ""),
    ("fetch.max.wait.ms", "fetch-wait", "ms"),
    ("fetch.wait.max.ms", "fetch-wait", "ms"),
    ("fetch.min.bytes", "fetch-min", ""),
    ("linger.ms", "linger", "ms"),
    ("queue.buffering.max.ms", "linger", "ms"),
    ("max.in.flight.requests.per.connection", "in-flight", ""),
    ("max.partition.fetch.bytes", "fetch-bytes", ""),
    ("max.request.size", "request-max", ""),
    ("request.timeout.ms", "request-timeout", "ms"),
];

/// Returns the keys and values that the properties set, and the names of the properties that have no effect.
#[must_use]
pub fn client_settings(
    properties: &SortedMap<String, String>,
) -> (SortedMap<&'static str, String>, Vec<String>) {
    let (mut settings, mut unused) = (SortedMap::new(), Vec::new());
    for (name, text) in properties {
        let word = text.trim().to_lowercase();
        let (key, value) = match (PROPERTIES.iter().find(|it| it.0 == name), word.as_str()) {
            (Some(&(_, key @ "client-id", _)), _) => (key, text.trim().to_owned()),
            (Some(&(_, key @ "acks", _)), "-1") => (key, "all".to_owned()),
            (Some(&(_, key @ "from", _)), "earliest" | "smallest") => (key, "beginning".to_owned()),
            (Some(&(_, key @ "from", _)), "latest" | "largest") => (key, "end".to_owned()),
            // A run begins without committed offsets, so a reset can't be refused.
            (Some((_, "from", _)), "none" | "error") => continue,
            (Some(&(_, key, unit)), _) => (key, format!("{word}{unit}")),
            // An application without automatic commits usually commits after each poll. This wins over the interval.
            (None, "false") if name == "enable.auto.commit" => ("commit", "fetch".to_owned()),
            (None, _) => {
                let is_used = ["enable.auto.commit", "bootstrap.servers", "metadata.broker.list"]
                    .contains(&name.as_str());
                unused.extend((!is_used && !ClientSecurity::covers(name)).then(|| name.clone()));
                continue;
            }
        };
        settings.insert(key, value);
    }
    (settings, unused)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::{JobSettings, KEYS};

    #[test]
    fn properties_become_valid_settings_or_are_named() {
        let text = "acks=-1\nlinger.ms=5 \ncompression.type=LZ4\nauto.offset.reset=latest\nenable.auto.commit=false\n\
                    auto.commit.interval.ms=100\nclient.id=Shop\nretries=3\nsasl.mechanism=PLAIN";
        let (settings, unused) = client_settings(&ringlog_conf::parse_properties(text.as_bytes()).unwrap());
        let mut checked = JobSettings::default();
        settings.iter().for_each(|(key, value)| checked.set(key, value, "test"));
        let all = Vec::from_iter(checked.set_values().map(|(key, value)| format!("{key}={value}")));
        assert_eq!(all.join(" "), "acks=all client-id=Shop commit=fetch compression=lz4 from=end linger=5ms");
        assert_eq!(unused, ["retries"]);
        assert!(PROPERTIES.iter().all(|it| KEYS.iter().any(|key| key.name == it.1)));
    }
}
