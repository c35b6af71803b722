//! Requests the page `/activity` of a Ringlog broker, which provides statistics that the Kafka protocol lacks. Any
//! broker answers for the whole cluster.

use clap::Args;
use ringlog_metrics::activity::{ACTIVITY_PAGE, ClusterActivity, ShardActivity};
use ringlog_rt::{PageLogin, get_page};
use std::time::Duration;

/// Time limit for the page. A broker waits 3 s for brokers that hang, and may have to measure for 2 s.
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// The port of `admin.listen`, unless it is configured.
pub(crate) const DEFAULT_PORT: u16 = 9644;

/// Distance between a node's client port and its admin port in a cluster started by `ringlog cluster`. It maps the
/// default client port, 9092, to the default admin port, 9644.
pub const ADMIN_PORT_OFFSET: u16 = 552;

/// The flag that selects the broker whose admin endpoint is queried.
#[derive(Clone, Debug, Default, Args)]
pub struct AdminFlags {
    /// The admin endpoint of any Ringlog broker: HOST:PORT of its admin.listen, or the path of admin.sock in its data
    /// directory [default: port 9644 of the brokers of --bootstrap].
    #[arg(long, value_name = "ADDRESS", value_parser = crate::pages::admin_address)]
    pub admin: Option<String>,
}

/// Requests the page from one of these brokers, each given as HOST:PORT of its `admin.listen` or as the path of its
/// `admin.sock`. If `cluster` is set, brokers with another cluster ID are skipped.
///
/// # Errors
/// No broker has answered. The message tells the user why.
pub(crate) fn request_activity(
    brokers: &[String],
    login: &PageLogin,
    cluster: Option<&str>,
) -> Result<ClusterActivity, String> {
    let mut problems = Vec::new();
    for broker in brokers {
        let text = get_page(broker, ACTIVITY_PAGE, login, PAGE_TIMEOUT).map_err(|error| error.to_string());
        let activity = text.and_then(|text| {
            serde_json::from_str::<ClusterActivity>(&text).map_err(|_| "no Ringlog broker".to_owned())
        });
        let is_other = |it: &&ShardActivity| cluster.is_some_and(|cluster| it.cluster != cluster);
        match activity {
            Ok(activity) if activity.shards.iter().find(is_other).is_some() => {
                problems.push(format!("{broker} belongs to another cluster"));
            }
            Ok(activity) if activity.shards.is_empty() => {
                problems.push(format!("{broker}: the broker is starting or too busy to answer"));
            }
            Ok(activity) => return Ok(activity),
            Err(problem) => problems.push(format!("{broker}: {problem}")),
        }
    }
    Err(problems.join("; "))
}

/// Guesses the admin addresses of the bootstrap brokers. Used if `--admin` isn't given.
pub(crate) fn likely_addresses(bootstrap: &[String]) -> Vec<String> {
    let mut found = Vec::new();
    for broker in bootstrap {
        let (host, port) = broker.rsplit_once(':').unwrap_or((broker, ""));
        let of_cluster = port.parse::<u16>().ok().and_then(|port| port.checked_add(ADMIN_PORT_OFFSET));
        for port in of_cluster.into_iter().chain([DEFAULT_PORT]) {
            let address = format!("{host}:{port}");
            if !found.contains(&address) {
                found.push(address);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operators_ports_are_guessed_from_those_of_clients() {
        assert_eq!(likely_addresses(&["h:9092".to_owned()]), ["h:9644"]);
        let several = ["a:19092".to_owned(), "[::1]:9092".to_owned()];
        assert_eq!(likely_addresses(&several), ["a:19644", "a:9644", "[::1]:9644"]);
    }

    #[test]
    fn a_page_of_another_version_can_be_read() {
        let text = r#"{"shards": [{"broker": 7, "novelty": []}]}"#;
        let activity: ClusterActivity = serde_json::from_str(text).expect("unknown fields don't matter");
        assert_eq!((activity.shards[0].broker, activity.shards[0].clients.len()), (7, 0));
    }
}
