//! Finds clients that put avoidable load on the brokers.

use super::facts::Facts;
use super::finding::{Finding, size};
use ringlog_base::escape::shell_word;
use ringlog_base::shared_names::SEVERAL_HOSTS;
use ringlog_metrics::activity::{ClientActivity, ClusterActivity};

/// A producer is reported as not batching if its average request has fewer records and fewer bytes than these limits.
const BATCH_RECORDS_MIN: f64 = 3.0;
const BATCH_BYTES_MIN: f64 = 8000.0;

/// A lack of batching is reported only from this many Produce requests per second. The higher threshold
/// `PRODUCES_MIN_OF_MANY` applies to clients that send less than a tenth of the cluster's requests.
const PRODUCES_MIN: f64 = 100.0;
const PRODUCES_MIN_OF_MANY: f64 = 1000.0;

/// A client that causes at least this share of the traffic counts as dominating the cluster.
const HOG_SHARE: f64 = 0.6;

/// Brokers count as near their limit if a shard uses this share of its CPU, or if requests take `SLOW_MIN_US`.
const BUSY_MIN: f64 = 0.6;
const SLOW_MIN_US: f64 = 20_000.0;

/// Minimum number of measured requests from which a conclusion can be drawn.
const MEASURED_MIN: u64 = 20;

/// A client is never reported as dominating while it stays below these rates of bytes and requests per second.
const HOG_BYTES_MIN: f64 = 1e6;
const HOG_REQUESTS_MIN: f64 = 1000.0;

/// With `linger.ms=5`, a producer sends at most this many requests a second to each broker.
const REQUESTS_WITH_LINGER: u32 = 200;

pub(super) fn judges() -> [fn(&Facts) -> Vec<Finding>; 2] {
    [without_batches, hogs]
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
    size(number as i64)
}

fn without_batches(facts: &Facts) -> Vec<Finding> {
    let activity = &facts.activity;
    let all: f64 = activity.shards.iter().map(|shard| shard.requests).sum();
    let wastes = |client: &&ClientActivity| {
        let produces = client.produce_requests;
        let is_many = produces >= PRODUCES_MIN_OF_MANY || produces >= all / 10.0;
        produces >= PRODUCES_MIN
            && is_many
            && client.produced_records < produces * BATCH_RECORDS_MIN
            && client.received_bytes < client.requests * BATCH_BYTES_MIN
    };
    let finding = |client: &ClientActivity| {
        let produces = client.produce_requests;
        Finding::warning(
            format!(
                "Client {} sends its records almost one by one: {produces:.0} Produce requests a second, with {:.1} \
                 records each.",
                name(client),
                client.produced_records / produces
            ),
            format!(
                "These are {:.0} % of all requests to the cluster. With batches, at most {REQUESTS_WITH_LINGER} a \
                 second would do for each broker.",
                percent(client.requests, all)
            ),
            format!(
                "{}Set linger.ms=5 and batch.size=65536 in its producer. The application mustn't wait for each record \
                 before it sends the next one, by get() or flush().",
                advice_for_shared(client)
            ),
        )
    };
    let mut clients = activity.clients();
    clients.sort_by(|left, right| right.produce_requests.total_cmp(&left.produce_requests));
    clients.iter().filter(wastes).map(finding).collect()
}

/// Describes the resource limit that the brokers are close to; `None` if they aren't close to any.
fn limit(activity: &ClusterActivity) -> Option<String> {
    let brokers = activity.brokers().into_iter();
    let (busy, id) =
        brokers.map(|id| (activity.busiest(id), id)).max_by(|one, other| one.0.total_cmp(&other.0))?;
    if busy >= BUSY_MIN {
        let percent = percent(busy, 1.0);
        return Some(format!("Broker {id} has a processor core that is busy for {percent:.0} % of the time"));
    }
    let slow = |shard: &ringlog_metrics::activity::ShardActivity| {
        // The stages "answer" and "send" are left out, because they include waits for other replicas and for the
        // client.
        let stages = shard.stages.iter().filter(|stage| {
            stage.api == "Produce"
                && !["answer", "send"].contains(&stage.stage.as_str())
                && stage.count >= MEASURED_MIN
        });
        (stages.map(|stage| stage.mean_us).sum::<f64>(), shard.broker)
    };
    let (us, id) = activity.shards.iter().map(slow).max_by(|one, other| one.0.total_cmp(&other.0))?;
    (us >= SLOW_MIN_US).then(|| format!("Produce requests take {:.0} ms on broker {id}", us / 1000.0))
}

fn hogs(facts: &Facts) -> Vec<Finding> {
    let activity = &facts.activity;
    let Some(limit) = limit(activity) else { return Vec::new() };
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
        return vec![Finding::warning(
            format!("{limit}, and no single client is the cause."),
            "Requests wait for each other, and take longer with every new client.",
            "`ringlog top` shows who uses what. Use more processor cores (`shards`), or add a broker.",
        )];
    };
    vec![Finding::warning(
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
            "{}If that isn't intended, limit it: `kafka-configs --alter --add-config producer_byte_rate=N,\
             consumer_byte_rate=N,request_percentage=N --entity-type clients --entity-name {}`. `ringlog top` shows \
             who uses what.",
            advice_for_shared(hog),
            shell_word(if hog.client_id.is_empty() { "NAME" } else { &hog.client_id })
        ),
    )]
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_metrics::activity::ShardActivity;

    fn client(id: &str, produce_requests: f64, records: f64, received_bytes: f64) -> ClientActivity {
        ClientActivity {
            client_id: id.to_owned(),
            host: "10.0.0.1".to_owned(),
            received_bytes,
            requests: produce_requests,
            produce_requests,
            produced_records: records,
            ..ClientActivity::default()
        }
    }

    fn all(busy: f64, clients: Vec<ClientActivity>) -> Vec<String> {
        let requests = clients.iter().map(|client| client.requests).sum();
        let shard = ShardActivity { broker: 1, busy, requests, clients, ..ShardActivity::default() };
        let activity = ClusterActivity { shards: vec![shard], ..ClusterActivity::default() };
        let facts = Facts { activity, ..Facts::default() };
        judges().iter().flat_map(|judge| judge(&facts)).map(|finding| finding.problem).collect()
    }

    #[test]
    fn a_client_without_batches_is_named() {
        let batches = client("good", 200.0, 20_000.0, 4e6);
        let found = all(0.1, vec![client("bad", 2000.0, 2000.0, 4e5), batches.clone()]);
        let expected = "Client bad at 10.0.0.1 sends its records almost one by one: 2000 Produce requests a second, \
                        with 1.0 records each.";
        assert_eq!(found, [expected]);
        assert_eq!(all(0.1, vec![client("slow", 50.0, 50.0, 1e4)]), [""; 0], "too few to matter");
        assert_eq!(
            all(0.1, vec![client("large", 300.0, 300.0, 3e8)]),
            [""; 0],
            "large records need no batches"
        );
        assert_eq!(all(0.1, vec![batches]), [""; 0]);
    }

    #[test]
    fn a_client_is_a_hog_only_if_others_suffer() {
        let clients = vec![client("hog", 1000.0, 1e6, 1e8), client("other", 10.0, 1000.0, 1e6)];
        assert_eq!(all(0.3, clients.clone()), [""; 0]);
        let found = all(0.95, clients);
        assert_eq!(found.len(), 1);
        assert!(
            found[0].starts_with("Client hog at 10.0.0.1 uses most of the cluster: 99 % of the bytes"),
            "{found:?}"
        );
        let even = vec![client("a", 500.0, 1e6, 1e8), client("b", 500.0, 1e6, 1e8)];
        let found = all(0.95, even);
        assert!(
            found[0].ends_with("busy for 95 % of the time, and no single client is the cause."),
            "{found:?}"
        );
    }
}
