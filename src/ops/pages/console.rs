//! The web console (`docs/guide/console.md`): connects `ringlog_console` to the shards, and adds data that the Kafka
//! protocol doesn't provide: traffic, the lag and the rebalances of groups, and slow requests.

use crate::history::History;
use crate::lag::{GroupLag, LagScope, Lags, PartitionLag, of_group, query_lag};
use crate::{findings, rebalances, shares, slow, traffic};
use bytes::Bytes;
use ringlog_base::memory::PoolKind;
use ringlog_base::{NodeId, SortedSet};
use ringlog_conf::{BrokerConf, Listener};
use ringlog_console::{Console, Query, Relay, asset, index};
use ringlog_group::lag::Pace;
use ringlog_http::{Audience, Page, PageRequest, Route, User};
use ringlog_metrics::lag::Gap;
use ringlog_metrics::{HistogramSnapshot, Registry};
use ringlog_peer::OperatorRequest;
use ringlog_peer::query::NodeHandle;
use ringlog_rt::{give_way_to_shards, spawn_helper};
use ringlog_schemas::{SchemaRegistry, SharedParser};
use ringlog_security::Principal;
use ringlog_security::acl::Sight;
use ringlog_wire::Str;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Time between two measurements of the brokers' free space.
const SPACE_INTERVAL: Duration = Duration::from_secs(60);

/// How long responses are cached. Every open console polls every few seconds, so all consoles share one response.
const SHARED: Duration = Duration::from_secs(3);
const SHARED_VIEWS: [(&str, Audience); 6] = [
    ("/api/findings", Audience::Operators),
    ("/api/requests", Audience::Operators),
    ("/api/cluster", Audience::Users),
    ("/api/topics", Audience::Users),
    ("/api/lag", Audience::Users),
    ("/api/traffic", Audience::Users),
];

/// Whether the console may be used without a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConsoleAccess {
    /// The console is served. If ACLs are enabled, they decide what it may do.
    Open,
    /// The console is refused: all listeners authenticate, but access is allowed by default, so the console would give
    /// every local user full access without a login.
    NeedsAcls,
    /// This node isn't a broker, so it doesn't know how clients authenticate, and has no ACLs.
    NoBroker,
}

impl ConsoleAccess {
    pub(crate) fn of(conf: &BrokerConf) -> Self {
        let listeners = &conf.net.listeners;
        let lets_in_all = conf.authorizer.as_ref().is_none_or(|authorizer| authorizer.allow_without_acls);
        if listeners.is_empty() {
            ConsoleAccess::NoBroker
        } else if lets_in_all && listeners.iter().all(Listener::authenticates) {
            ConsoleAccess::NeedsAcls
        } else {
            ConsoleAccess::Open
        }
    }

    /// The reason why the console is refused; `None` if it is served.
    fn refusal(self) -> Option<&'static str> {
        match self {
            ConsoleAccess::Open => None,
            ConsoleAccess::NeedsAcls => Some(
                "All clients of this broker have to authenticate. Log in (docs/guide/console.md), or set \
                allow.everyone.if.no.acl.found = false, and let ACLs decide what Console:local may do.",
            ),
            ConsoleAccess::NoBroker => Some("This node isn't a broker. Use the console of a broker."),
        }
    }
}

struct ConsolePages {
    console: Console,
    node: Arc<dyn NodeHandle>,
    metrics: Registry,
    access: ConsoleAccess,
    has_authorizer: bool,
    begun: Instant,
    history: Mutex<History>,
}

/// The routes of the console: its HTML page, its assets, and its JSON API.
pub(crate) fn routes(
    node: Arc<dyn NodeHandle>,
    metrics: &Registry,
    conf: &BrokerConf,
    parser: SharedParser,
) -> Vec<Route> {
    let (access, own) = (ConsoleAccess::of(conf), node.clone());
    let newest = Box::new(move |topic: &str| {
        let metadata = own.metadata().unwrap_or_default();
        (metadata.registry().clone(), metadata.topic(topic).and_then(|it| it.subject_prefix()))
    });
    let schemas = Some(SchemaRegistry::in_broker(conf.schema_registry.clone(), newest, parser));
    let pages = Arc::new(ConsolePages {
        console: Console::new(metrics.pool(PoolKind::Work), schemas),
        node,
        metrics: metrics.clone(),
        access,
        has_authorizer: conf.authorizer.is_some(),
        begun: Instant::now(),
        history: Mutex::default(),
    });
    if access != ConsoleAccess::NoBroker {
        let pages = pages.clone();
        // If this thread can't start, only the charts' past and the estimate of when disks will be full are missing.
        let _ = spawn_helper("history", move || pages.record_history());
    }
    let (views, changes) = (pages.clone(), pages);
    let shared = |(path, audience): (&'static str, Audience)| {
        let (views, name) = (views.clone(), path.trim_start_matches("/api/"));
        let view = move |request: &PageRequest<'_>| {
            views.unless_closed(request, |pages| pages.view(&PageRequest { rest: name, ..*request }))
        };
        Route::new(path, audience, "", view).shared(SHARED)
    };
    let shared = SHARED_VIEWS.into_iter().map(shared);
    let mut routes: Vec<Route> = shared.collect();
    routes.extend([
        Route::new("/", Audience::Users, "the console, in a browser", |_| Some(index())),
        Route::new("/console/", Audience::Users, "", |request| asset(request.rest)),
        Route::change("/api/change/", "", move |request| {
            changes.unless_closed(request, |pages| {
                pages.console.change(
                    &UserRelay::new(&*pages.node, request.user),
                    request.rest,
                    request.body.unwrap_or_default(),
                )
            })
        }),
        Route::new("/api/", Audience::Users, "the console's data, as JSON", move |request| {
            views.unless_closed(request, |pages| pages.view(request))
        })
        .counted_in(metrics.pool(PoolKind::LargeBatches)),
    ]);
    routes
}

impl ConsolePages {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Samples the traffic and the free space for as long as the process runs.
    fn record_history(&self) {
        give_way_to_shards();
        let mut space_due = SPACE_INTERVAL;
        loop {
            // An open console takes readings too, which postpone the next one.
            let pause = self.history().next_due().saturating_sub(self.begun.elapsed());
            if pause.is_zero() {
                self.read_traffic();
            }
            let now = self.begun.elapsed();
            if now >= space_due {
                space_due = now + SPACE_INTERVAL;
                if self.access == ConsoleAccess::Open {
                    self.console.record_space(&UserRelay::new(&*self.node, None), now);
                }
            }
            std::thread::sleep(pause.min(space_due.saturating_sub(now)));
        }
    }

    fn read_traffic(&self) {
        let (now, reading) = (self.begun.elapsed(), Arc::new(traffic::read_busy(&*self.node)));
        self.history().record(now, &reading);
    }

    /// The counters of each topic since the brokers started, and its rates if they are known.
    fn traffic(&self, sight: &Sight) -> Value {
        self.read_traffic();
        let all = traffic::read_all(&*self.node);
        let history = self.history();
        let topics = all.iter().filter(|(topic, _)| sight.has_topic(topic)).map(
            |(topic, [bytes_in, records, bytes_out, size, replicas])| {
                let counts = json!({
                    "bytes_in": bytes_in, "records_in": records, "bytes_out": bytes_out, "bytes": size,
                    "counted_replicas": replicas, "rates": history.rates(topic),
                });
                (topic.clone(), counts)
            },
        );
        json!({ "topics": topics.collect::<serde_json::Map<_, _>>(), "measured": history.has_rates() })
    }

    fn unless_closed(
        &self,
        request: &PageRequest<'_>,
        page: impl FnOnce(&Self) -> Option<Page>,
    ) -> Option<Page> {
        let Some(error) = self.access.refusal().filter(|_| request.user.is_none()) else { return page(self) };
        Some(Page::json(format!("{}\n", json!({ "error": error }))).forbidden())
    }

    fn view(&self, request: &PageRequest<'_>) -> Option<Page> {
        let (query, sight) = (Query::parse(request.query), &request.sight());
        let value = match request.rest {
            "me" => json!({
                "user": request.user.map(|it| &it.principal), "sees_everything": sight.has_everything(),
                "sees_cluster": sight.has_cluster(), "can_sign_out": request.user.is_some_and(|it| it.can_sign_out),
                "acls_may_hide": self.has_authorizer && (request.user.is_none() || !sight.has_everything()),
            }),
            "findings" => {
                let report = findings::report(&*self.node);
                json!({ "findings": report.findings, "disks": report.disks })
            }
            "traffic" => self.traffic(sight),
            "history"
                if !query.get("topic").map_or_else(|| sight.has_cluster(), |it| sight.has_topic(it)) =>
            {
                json!({ "points": [] })
            }
            "history" => self.history().points(self.begun.elapsed(), query.get("topic")),
            "lag" => lag(&*self.node, query.get("group"), sight),
            "rebalances" => rebalances(&*self.node, query.get("group")?, sight),
            "requests" => requests(&*self.node, &self.metrics),
            "subjects" => {
                let registry = self.node.metadata().map(|it| it.registry().clone());
                return Some(ringlog_console::subjects(registry.as_ref(), &query, sight));
            }
            name => {
                return self.console.view(&UserRelay::new(&*self.node, request.user), name, &query, sight);
            }
        };
        Some(Page::json(format!("{value}\n")))
    }
}

/// Sends the console's requests on behalf of the logged-in user, or with the console's own principal for local clients.
struct UserRelay<'a> {
    node: &'a dyn NodeHandle,
    principal: Principal,
    host: Str,
}

impl<'a> UserRelay<'a> {
    fn new(node: &'a dyn NodeHandle, user: Option<&User>) -> Self {
        let (principal, host) = match user {
            Some(user) => {
                (Principal::from_text(user.principal.as_str().into()), user.address.to_string().into())
            }
            None => (Principal::CONSOLE, "127.0.0.1".into()),
        };
        UserRelay { node, principal, host }
    }
}

impl Relay for UserRelay<'_> {
    fn relay(&self, requests: Vec<(Option<NodeId>, Vec<u8>)>) -> Vec<Option<Bytes>> {
        let of_user = |(to, frame): (_, Vec<u8>)| {
            let (principal, host) = (self.principal.clone(), self.host.clone());
            (to, OperatorRequest { principal, host, frame: frame.into() })
        };
        self.node.relay(requests.into_iter().map(of_user).collect())
    }
}

/// The lag of each partition of a group, or the lag of all groups.
fn lag(node: &dyn NodeHandle, group: Option<&str>, sight: &Sight) -> Value {
    if let Some(group) = group {
        // A group whose coordinator is loading, or has no leader, looks like a group without offsets.
        let lag = of_group(node, group).and_then(|it| it.within(group, sight));
        let lag = lag.unwrap_or_else(|| GroupLag { is_cut: true, ..GroupLag::default() });
        let shared = lag.shared.iter().map(shares::partition_json);
        let mut all = group_lag(&lag);
        all["partitions"] = lag.partitions.iter().map(partition_lag).chain(shared).collect();
        return all;
    }
    let Lags { groups, is_partial } = query_lag(node, LagScope::Cluster);
    let groups: serde_json::Map<_, _> = groups
        .into_iter()
        .filter_map(|(name, lag)| Some((name.clone(), group_lag(&lag.within(&name, sight)?))))
        .collect();
    json!({ "groups": groups, "partial": is_partial })
}

fn group_lag(lag: &GroupLag) -> Value {
    let topics =
        lag.partitions.iter().map(|it| &*it.commit.topic).chain(lag.shared.iter().map(|it| &*it.topic));
    let (topics, total) = (Vec::from_iter(topics), lag.total());
    json!({
        "records": total.records.lower_bound(), "at_least": total.records.exact().is_none(),
        "estimated": total.is_estimate, "ms": total.age_ms, "ms_at_least": !total.is_age_known,
        "partitions": topics.len(), "unknown": lag.partitions.iter().filter(|it| it.lag().is_err()).count(),
        "topics": SortedSet::from_iter(topics), "keeps_up": lag.keeps_up(),
    })
}

fn partition_lag(it: &PartitionLag) -> Value {
    let (commit, lag) = (&it.commit, it.lag().ok());
    json!({
        "topic": &*commit.topic, "partition": commit.partition, "committed": (commit.offset >= 0).then_some(commit.offset),
        "end": it.log.map(|log| log.end), "records": lag.map(|lag| lag.records),
        "estimated": lag.is_some_and(|lag| lag.is_estimate), "ms": lag.map(|lag| lag.age_ms),
        "at_least": lag.is_some_and(|lag| !lag.is_age_known), "read_rate": commit.rate,
        "write_rate": it.log.map(|log| log.write_rate), "drain_seconds": it.drain_seconds(), "reader": &*commit.reader,
        "keeps_up": it.keeps_up(), "pace": it.pace().map(Pace::text), "problem": it.lag().err().map(Gap::text),
    })
}

/// The last rebalances of a group, each as lines of text.
fn rebalances(node: &dyn NodeHandle, group: &str, sight: &Sight) -> Value {
    let text = rebalances::page(node, group, sight).unwrap_or_default();
    let blocks = text.split("\n\n").map(|block| block.lines().collect::<Vec<_>>());
    json!({ "rebalances": blocks.filter(|lines| !lines.is_empty()).collect::<Vec<_>>() })
}

/// The time that this broker's requests spend in each stage.
fn requests(node: &dyn NodeHandle, metrics: &Registry) -> Value {
    let slowest = slow::slowest(node).into_iter();
    let slowest = slowest.map(|it| json!({ "us": it.time.as_micros(), "text": it.description.trim() }));
    json!({
        "produce": stages(&metrics.stage_times(|stages| &stages.produce)),
        "fetch": stages(&metrics.stage_times(|stages| &stages.fetch)),
        "slowest": slowest.collect::<Vec<_>>(),
    })
}

fn stages(times: &[(&str, HistogramSnapshot)]) -> Vec<Value> {
    let stage = |(stage, times): &(&str, HistogramSnapshot)| {
        let us = |share: f64| u64::try_from(times.quantile(share).as_micros()).unwrap_or(u64::MAX);
        json!({
            "stage": stage, "count": times.count(), "mean_us": times.sum / times.count() / 1000, "p50_us": us(0.5),
            "p99_us": us(0.99), "p999_us": us(0.999),
        })
    };
    times.iter().filter(|(_, times)| times.count() > 0).map(stage).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::STARTING;
    use ringlog_base::memory::Pool;
    use ringlog_conf::{ConfigLayers, ValueSource};

    fn access(pairs: &[(&str, &str)]) -> ConsoleAccess {
        let mut layers = ConfigLayers::default();
        for (name, value) in pairs {
            layers.set(name, value, ValueSource::Flag("test".into()));
        }
        ConsoleAccess::of(&BrokerConf::check(layers, 8 << 30).expect("a valid configuration"))
    }

    #[test]
    fn the_console_never_replaces_a_password() {
        let (plain, sasl) = (("listeners", "PLAINTEXT://h:1"), ("listeners", "SASL_PLAINTEXT://h:1"));
        let lets_in_all = ("allow.everyone.if.no.acl.found", "true");
        assert_eq!(access(&[plain]), ConsoleAccess::Open);
        assert_eq!(access(&[sasl]), ConsoleAccess::Open, "ACLs decide");
        assert_eq!(access(&[sasl, lets_in_all]), ConsoleAccess::NeedsAcls);
        let both = ("listeners", "PLAINTEXT://h:1,SASL_PLAINTEXT://h:2");
        assert_eq!(access(&[both, lets_in_all]), ConsoleAccess::Open, "clients need no password");
        let voters = ("coordinator.voters", "3@c:3,1@a:1,2@b:2");
        let (coordinator, id) = (("process.roles", "coordinator"), ("node.id", "2"));
        let cluster = [
            voters,
            id,
            ("cluster.id", "AAAAAAAAAAAAAAAAAAAAAA"),
            ("peer.listen", "b:2"),
            ("peer.secret.file", "s"),
        ];
        assert_eq!(access(&[&cluster[..], &[coordinator]].concat()), ConsoleAccess::NoBroker);
    }

    #[test]
    fn without_shards_there_is_an_answer_all_the_same() {
        assert!(traffic::read_all(&STARTING).is_empty());
        assert_eq!(lag(&STARTING, None, &Sight::default()), json!({ "groups": {}, "partial": true }));
        let group = lag(&STARTING, Some("g"), &Sight::default());
        assert_eq!((&group["partitions"], &group["at_least"]), (&json!([]), &json!(true)));
        assert_eq!(rebalances(&STARTING, "g", &Sight::default()), json!({ "rebalances": [] }));
        let (console, relay) = (Console::new(Pool::unlimited(), None), &UserRelay::new(&STARTING, None));
        let page = console
            .view(relay, "cluster", &Query::default(), &Sight::default())
            .expect("a page that says what is wrong");
        assert!(page.body().contains("doesn't answer"), "{}", page.body());
        assert!(
            console.view(relay, "x", &Query::default(), &Sight::default()).is_none()
                && console.change(relay, "x", b"{}").is_none()
        );
    }
}
