//! Pages about a running broker, for operators. They are served over HTTP and on a socket in the data directory.

use super::activity::{self, Recorder};
use super::console::ConsoleAccess;
use super::operators::{ListenerLogins, OperatorCalls};
use super::scrape::Scrape;
use super::sockets::resolve;
use super::{console, health, lag, rebalances, traffic, usage};
use ringlog_commands::activity::ACTIVITY_PAGE;
use ringlog_conf::{AdminListen, BrokerConf, NetSettings};
use ringlog_http::{AdminServer, Audience, Page, PageRequest, Route};
use ringlog_metrics::{HistogramSnapshot, Registry, TextFormat};
use ringlog_rt::{ShardInspector, give_way_to_shards, spawn_helper};
use ringlog_shard::{BrokerRuntime, Shard};
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of requests on the page `/slow`.
const SLOW_MAX: usize = 50;

/// Asks a shard for its slowest requests. Each line of the reply has nanoseconds, a tab, and the text to print.
pub(super) const SLOW_REQUESTS: &str = "slow";

/// The pages about groups. The group's name follows the last slash.
pub(super) const LAG_PAGE: &str = "/group/lag/";
pub(super) const REBALANCES_PAGE: &str = "/group/why/";

/// Several readers of the page about activity get the same answer within this time.
const ACTIVITY_SHARED: Duration = Duration::from_secs(1);

/// Makes shard 0 query the other brokers. It replies with the number of this inquiry.
const BEGIN_INQUIRY: &str = "abroad\n";
/// Asks for the replies of the other brokers to an inquiry. `REPLY_END` follows each of them.
const INQUIRY_RESULT: &str = "told\n";
const REPLY_END: &str = "\u{1e}";
/// How long the replies are asked for. Other brokers reply within 3 s.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The socket on which the broker with this data directory answers.
pub(super) fn socket_path(data_dir: &Path) -> PathBuf {
    data_dir.join("admin.sock")
}

/// Serves the pages: always on the socket, and also over TCP if there is an address. The inspector asks the shards.
///
/// # Errors
/// The configured address can't be listened on.
pub(super) fn serve(
    data_dir: &Path,
    conf: &BrokerConf,
    metrics: &Registry,
    inspector: &ShardInspector,
    calls: &OperatorCalls,
) -> Result<(), String> {
    let scrape = Scrape::new(inspector.clone(), metrics.clone());
    let pages = Arc::new(Pages { inspector: inspector.clone(), metrics: metrics.clone(), scrape });
    let failed = |error: std::io::Error| format!("the pages for operators can't be served: {error}");
    let mut routes = routes(&pages, &conf.net);
    routes.extend(console::routes(inspector, calls, metrics, ConsoleAccess::of(conf)));
    let listen = conf.net.admin_listen.as_ref();
    let logins = listen
        .and(conf.net.admin_login)
        .map(|it| ListenerLogins::new(it, &conf.net.listeners, calls.clone()));
    let logins = logins.transpose()?.map(|logins| Arc::new(logins) as _);
    let server = AdminServer::new(routes, logins).map_err(failed)?;
    if let Some(listen) = listen {
        listen_tcp(&server, listen)?;
    }
    let path = socket_path(data_dir);
    if let Err(error) = server.listen_unix(&path) {
        // Clients don't need the socket, so the broker starts without it.
        let path = path.display();
        tracing::warn!(%error, "no socket at {path}: `ringlog slow`, `metrics` and `group` can't ask this broker");
    }
    let run = move || {
        give_way_to_shards();
        server.run();
    };
    spawn_helper("admin", run).map_err(failed)
}

fn listen_tcp(server: &AdminServer, listen: &AdminListen) -> Result<(), String> {
    let (key, AdminListen { address, is_default }) = (AdminListen::KEY, listen);
    match server.listen_tcp(resolve(key, address)?) {
        Ok(bound) => {
            tracing::info!("metrics are at http://{bound}/metrics, and http://{bound} lists other pages")
        }
        // Several brokers may run on one machine, and only one of them can have the default address.
        Err(error) if *is_default => tracing::warn!(
            "no metrics and health checks at {address}, which another program may use ({error}): set {key}"
        ),
        Err(error) => return Err(format!("{key} = {address}: {error}")),
    }
    Ok(())
}

fn routes(pages: &Arc<Pages>, net: &NetSettings) -> Vec<Route> {
    use Audience::{Everybody, Operators};
    let route = |path, audience, about, page: fn(&Pages, &PageRequest<'_>) -> Option<Page>| {
        let pages = pages.clone();
        Route::new(path, audience, about, move |request| page(&pages, request))
    };
    let audience = |is_public| if is_public { Everybody } else { Operators };
    let of_metrics = audience(net.admin_login.is_none_or(|login| login.metrics_are_public));
    // A node without listeners can't know whether the brokers that it would ask need a login.
    let of_activity = audience(net.admin_login.is_none() && !net.listeners.is_empty());
    vec![
        route("/health/live", Everybody, "whether the process runs", |_, _| Some(health::live())),
        route("/health/ready", Everybody, "whether the broker is ready, or what is missing", |pages, _| {
            Some(health::ready(&pages.inspector))
        }),
        route("/metrics", of_metrics, "metrics for Prometheus", |pages, request| {
            let format = TextFormat::for_client(request.accept);
            Some(Page::new(format.media_type(), pages.scrape.text(format)))
        }),
        route(ACTIVITY_PAGE, of_activity, "who uses the cluster, as JSON", |pages, _| {
            Some(activity::page(&pages.inspector))
        })
        .shared(ACTIVITY_SHARED),
        route("/slow", Operators, "where requests spend their time", |pages, _| {
            Some(Page::text(pages.slow()))
        }),
        route(LAG_PAGE, Operators, "the lag of a group, whose name follows", |pages, request| {
            lag::page(&pages.inspector, &lag::unescaped(request.rest)?).map(Page::text)
        }),
        route(REBALANCES_PAGE, Operators, "the last rebalances of a group", |pages, request| {
            rebalances(&pages.inspector, &lag::unescaped(request.rest)?).map(Page::text)
        }),
    ]
}

struct Pages {
    inspector: ShardInspector,
    metrics: Registry,
    scrape: Scrape,
}

impl Pages {
    fn slow(&self) -> String {
        let mut out =
            String::from("where requests spend their time, in us (one in eight, since the start)\n\n");
        stages(&mut out, "Produce", &self.metrics.stage_times(|stages| &stages.produce));
        stages(&mut out, "Fetch", &self.metrics.stage_times(|stages| &stages.fetch));
        out.push_str(
            "the slowest requests of the last ten minutes: time in the broker, and each stage, in us\n\n",
        );
        for (_, line) in slowest(&self.inspector) {
            let _ = writeln!(out, "{line}");
        }
        out
    }
}

/// The last rebalances of a group, wherever its coordinator is. `None` if there is none.
pub(super) fn rebalances(inspector: &ShardInspector, group: &str) -> Option<String> {
    let question = format!("{}{group}", rebalances::REBALANCES);
    let here =
        inspector.ask_shards(&question).into_iter().map(|(_, text)| text).find(|text| !text.is_empty());
    here.or_else(|| ask_other_brokers(inspector, &question).into_iter().find(|text| !text.is_empty()))
}

/// The slowest requests of this broker, the slowest first, each with its time in ns.
pub(super) fn slowest(inspector: &ShardInspector) -> Vec<(u64, String)> {
    let told = inspector.ask_shards(SLOW_REQUESTS);
    let lines = told.iter().flat_map(|(_, text)| text.lines()).filter_map(parse_slow_request);
    let mut slowest: Vec<(u64, String)> = lines.map(|(nanos, line)| (nanos, line.to_owned())).collect();
    slowest.sort_by_key(|(nanos, _)| std::cmp::Reverse(*nanos));
    slowest.truncate(SLOW_MAX);
    slowest
}

/// Sends a query to the other brokers of the cluster, and returns the replies that arrive in time.
#[expect(clippy::disallowed_methods, reason = "no shard runs on the threads that serve pages")]
pub(super) fn ask_other_brokers(inspector: &ShardInspector, question: &str) -> Vec<String> {
    let begun = inspector.ask_shards(&format!("{BEGIN_INQUIRY}{question}"));
    let Some(number) = begun.into_iter().map(|(_, number)| number).find(|number| !number.is_empty()) else {
        return Vec::new();
    };
    let begun = Instant::now();
    while begun.elapsed() < INQUIRY_TIMEOUT {
        let told = inspector.ask_shards(&format!("{INQUIRY_RESULT}{number}"));
        if let Some(text) = told.into_iter().map(|(_, text)| text).find(|text| !text.is_empty()) {
            return text.split(REPLY_END).map(str::to_owned).collect();
        }
    }
    Vec::new()
}

/// Returns a shard's reply to a query.
pub(super) fn answer_query<B: BrokerRuntime>(
    shard: &Shard<B>,
    recorder: &Recorder,
    question: &str,
) -> String {
    if question == SLOW_REQUESTS {
        format_slow_requests(&shard.slowest_requests())
    } else if question == activity::ACTIVITY {
        recorder.answer(shard)
    } else if question == health::OBSTACLES {
        health::answer(shard.is_first().then(|| shard.obstacles()), shard.lacks_room())
    } else if question == usage::APIS {
        usage::format_apis(shard)
    } else if let Some(last_line) = question.strip_prefix(usage::CLIENTS) {
        usage::format_clients(shard, last_line)
    } else if let Some(last_line) = question.strip_prefix(usage::PARTITIONS) {
        usage::format_partitions(shard, last_line)
    } else if let Some(after) = question.strip_prefix(traffic::TRAFFIC) {
        traffic::format_traffic(shard, after)
    } else if let Some(group) = question.strip_prefix(rebalances::REBALANCES) {
        rebalances::format_rebalances(shard.rebalances(group))
    } else if let Some(group) = question.strip_prefix(lag::COMMITTED_OFFSETS) {
        lag::format_committed_offsets(shard, group)
    } else if let Some(lines) = question.strip_prefix(lag::CONSUMER_LAG) {
        lag::format_consumer_lag(shard, lines)
    } else if let Some(question) = question.strip_prefix(BEGIN_INQUIRY).filter(|_| shard.is_first()) {
        shard.begin_inquiry(question).to_string()
    } else if let Some(number) = question.strip_prefix(INQUIRY_RESULT).filter(|_| shard.is_first()) {
        let told = number.parse().ok().and_then(|number| shard.end_inquiry(number));
        // The reply isn't empty even if there is no other broker. An empty reply means that the inquiry isn't finished.
        told.map_or_else(String::new, |told| format!("{}{REPLY_END}", told.join(REPLY_END)))
    } else {
        String::new()
    }
}

fn parse_slow_request(line: &str) -> Option<(u64, &str)> {
    let (nanos, line) = line.split_once('\t')?;
    Some((nanos.parse().ok()?, line))
}

/// A shard's reply to `SLOW_REQUESTS`.
fn format_slow_requests(slowest: &[(Duration, String)]) -> String {
    let mut out = String::new();
    for (broker_time, line) in slowest {
        let _ = writeln!(out, "{}\t{line}", broker_time.as_nanos());
    }
    out
}

fn stages(out: &mut String, api: &str, times: &[(&str, HistogramSnapshot)]) {
    let _ =
        writeln!(out, "{api:<10} {:>10} {:>10} {:>10} {:>10} {:>10}", "count", "mean", "p50", "p99", "p99.9");
    for (stage, times) in times.iter().filter(|(_, times)| times.count() > 0) {
        let us = |share: f64| times.quantile(share).as_micros();
        let mean = Duration::from_nanos(times.sum / times.count()).as_micros();
        let (p50, p99, p999) = (us(0.5), us(0.99), us(0.999));
        let _ = writeln!(out, "  {stage:<8} {:>10} {mean:>10} {p50:>10} {p99:>10} {p999:>10}", times.count());
    }
    out.push('\n');
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_metrics::{RequestTiming, Stage};

    #[test]
    fn slow_requests_of_all_shards_are_told_slowest_first() {
        let metrics = Registry::new(2);
        let mut timing = RequestTiming::begin(Duration::ZERO, true);
        timing.end(Stage::Flush, Duration::from_micros(800));
        metrics.of(1).stages.produce.record(&timing);
        let inspector = ShardInspector::new(2);
        let scrape = Scrape::new(inspector.clone(), metrics.clone());
        let text = Pages { inspector, metrics, scrape }.slow();
        assert!(text.contains("flush             1        800"), "{text}");
        let told = format_slow_requests(&[
            (Duration::from_micros(7), "seven".into()),
            (Duration::from_micros(9), "nine".into()),
        ]);
        let lines: Vec<_> = told.lines().filter_map(parse_slow_request).collect();
        assert_eq!(lines, [(7000, "seven"), (9000, "nine")]);
    }
}
