//! Finds clients that put avoidable load on the brokers.

use crate::facts::Facts;
use crate::finding::{Finding, Kind, Level, size};
use ringlog_base::Order;
use ringlog_base::escape::shell_word;
use ringlog_base::shared_names::SEVERAL_HOSTS;
use ringlog_metrics::activity::{ClientActivity, ClusterActivity};

/// A producer is reported as not batching if its average request has fewer records and fewer bytes than these limits.
const BATCH_RECORDS_MIN: f64 = 3.0;
const BATCH_BYTES_MIN: f64 = 8000.0;

/// A lack of batching is reported only from this many Produce requests per second. The higher threshold
/// `PRODUCES_MIN_OF_MANY` applies to clients that send less than a tenth of the cluster's requests, and
/// while no shard is noticeably busy.
const PRODUCES_MIN: f64 = 500.0;
const PRODUCES_MIN_OF_MANY: f64 = 1500.0;

/// A client that causes at least this share of the traffic counts as dominating the cluster.
const HOG_SHARE: f64 = 0.6;

/// A shard is noticeably busy if it uses this share of its CPU.
const NOTICEABLE_BUSY: f64 = 0.25;

/// From this share on, a flood of requests without records is reported. Records are what brokers are for, so they are
/// reported only from the second share on.
const BUSY: f64 = 0.6;
const SATURATED: f64 = 0.9;

/// A client is never reported as dominating while it stays below these rates of bytes and requests per second.
const HOG_BYTES_MIN: f64 = 1e6;
const HOG_REQUESTS_MIN: f64 = 1000.0;

pub(crate) fn judge(facts: &Facts) -> Vec<Finding> {
    let activity = &facts.activity;
    let brokers = activity.brokers().into_iter().map(|id| (activity.busiest(id), id));
    let Some((busy, id)) = brokers.max_by(|one, other| one.0.total_cmp(&other.0)) else { return Vec::new() };
    let limit =
        format!("Broker {id} has a processor core that is busy for {:.0} % of the time", percent(busy, 1.0));
    let produces_min = if busy >= NOTICEABLE_BUSY { PRODUCES_MIN } else { PRODUCES_MIN_OF_MANY };
    let mut found = without_batches(activity, &limit, produces_min);
    if found.is_empty() && busy >= BUSY {
        found.extend(hog(activity, &limit, busy >= SATURATED));
    }
    found
}

fn name(client: &ClientActivity) -> String {
    let id = if client.client_id.is_empty() { "(without a client.id)" } else { &client.client_id };
    if client.host.is_empty() { id.to_owned() } else { format!("{id} at {}", client.host) }
}

/// Returns advice on telling programs apart, for the case that several programs share this client ID.
fn advice_for_shared(client: &ClientActivity) -> &'static str {
    match client.host == SEVERAL_HOSTS {
        true => {
            "Several programs use this client.id, perhaps their library's default. Give each its own first. "
        }
        false => "",
    }
}

/// A share in percent; 0 if the total is 0.
fn percent(part: f64, total: f64) -> f64 {
    if total > 0.0 { (100.0 * part / total).min(100.0) } else { 0.0 }
}

fn bytes(number: f64) -> String {
    // Rates are far below the largest integer, and a cast can't overflow.
    size(number as u64)
}

fn without_batches(activity: &ClusterActivity, limit: &str, produces_min: f64) -> Vec<Finding> {
    let all: f64 = activity.shards.iter().map(|shard| shard.requests).sum();
    let wastes = |client: &&ClientActivity| {
        let produces = client.produce_requests;
        let is_many = produces >= PRODUCES_MIN_OF_MANY || produces >= all / 10.0;
        produces >= produces_min
            && is_many
            && client.produced_records < produces * BATCH_RECORDS_MIN
            && client.received_bytes < client.requests * BATCH_BYTES_MIN
    };
    let finding = |client: &ClientActivity| {
        let produces = client.produce_requests;
        Kind::Load.warning(
            format!(
                "Client {} sends its records almost one by one: {produces:.0} Produce requests a second, with {:.1} \
                 records each.",
                name(client),
                client.produced_records / produces
            ),
            format!(
                "These are {:.0} % of all requests to the cluster. {limit}.",
                percent(client.requests, all)
            ),
            format!(
                "{}Raise linger.ms (to 5 or more) and batch.size in its producer. The application mustn't wait for each record \
                 before it sends the next one, by get() or flush().",
                advice_for_shared(client)
            ),
        )
    };
    let mut clients = activity.clients();
    clients.order_by(|left, right| right.produce_requests.total_cmp(&left.produce_requests));
    clients.iter().filter(wastes).map(finding).collect()
}

fn hog(activity: &ClusterActivity, limit: &str, is_saturated: bool) -> Option<Finding> {
    let sum = |of: fn(&ClientActivity) -> f64, all: &[ClientActivity]| all.iter().map(of).sum::<f64>();
    let clients = activity.clients();
    let all_bytes = sum(ClientActivity::bytes, &clients);
    let all_requests: f64 = activity.shards.iter().map(|shard| shard.requests).sum();
    let share = |client: &ClientActivity| {
        percent(client.bytes(), all_bytes).max(percent(client.requests, all_requests))
    };
    let is_large = |hog: &&ClientActivity| hog.bytes() >= HOG_BYTES_MIN || hog.requests >= HOG_REQUESTS_MIN;
    let hog = clients.iter().filter(is_large).max_by(|one, other| share(one).total_cmp(&share(other)));
    let Some(hog) = hog.filter(|hog| share(hog) >= 100.0 * HOG_SHARE) else {
        let finding = Kind::Load.warning(
            format!("{limit}, and no single client is the cause."),
            "Requests wait for each other, and take longer with every new client.",
            "`ringlog top` shows who uses what. Use more processor cores (`shards` and `partition.shards`), or add a broker.",
        );
        return is_saturated.then(|| finding.at(Level::Note));
    };
    let is_flood = hog.requests >= HOG_REQUESTS_MIN && hog.produce_requests < hog.requests / 2.0;
    let has_neighbours =
        clients.iter().any(|other| other.client_id != hog.client_id && other.requests >= 1.0);
    if !(is_flood || is_saturated && has_neighbours) {
        return None;
    }
    Some(Kind::Load.warning(
        format!(
            "Client {} uses most of the cluster: {:.0} % of the bytes ({} a second) and {:.0} % of the requests ({:.0} \
             a second).",
            name(hog),
            percent(hog.bytes(), all_bytes),
            bytes(hog.bytes()),
            percent(hog.requests, all_requests),
            hog.requests
        ),
        format!("{limit}, so other clients have to wait."),
        format!(
            "{}If that isn't intended, limit it: `ringlog quota set producer_byte_rate=N consumer_byte_rate=N \
             request_percentage=N --client-id {}`. `ringlog top` shows who uses what.",
            advice_for_shared(hog),
            shell_word(if hog.client_id.is_empty() { "NAME" } else { &hog.client_id })
        ),
    ))
}
