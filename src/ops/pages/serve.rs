//! Serves the admin pages, and maps paths to pages.

use crate::logins::{ListenerLogins, TlsUpdates};
use crate::scrape::Scrape;
use crate::{activity, console, findings, health, lag, rebalances, slow};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use ringlog_conf::{AdminListen, BrokerConf, HttpListener, LocalClients, NetSettings};
use ringlog_diagnosis::{CONDITIONS_PAGE, FINDINGS_PAGE, WARNINGS_PAGE};
use ringlog_http::{AdminServer, Audience, LocalPeers, Page, PageRequest, Route};
use ringlog_metrics::activity::ACTIVITY_PAGE;
use ringlog_metrics::{Registry, TextFormat};
use ringlog_peer::query::NodeHandle;
use ringlog_rt::{bind_each, finish_within, give_way_to_shards, listen_addresses, spawn_helper};
use ringlog_schemas::SharedParser;
use serde_json::json;
use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The pages about groups. The group's name follows the last slash.
const LAG_PAGE: &str = "/group/lag/";
const REBALANCES_PAGE: &str = "/group/why/";

/// How long the pages with the activity and the findings are cached.
const ACTIVITY_SHARED: Duration = Duration::from_secs(1);

/// The start goes on after this time, and the socket appears when its disk answers.
const SOCKET_PATIENCE: Duration = Duration::from_secs(2);

/// The path of the admin socket in a broker's data directory.
#[must_use]
pub fn socket_path(data_dir: &Path) -> PathBuf {
    data_dir.join("admin.sock")
}

/// The path of the page with a group's lag.
#[must_use]
pub fn lag_path(group: &str) -> String {
    format!("{LAG_PAGE}{}", utf8_percent_encode(group, NON_ALPHANUMERIC))
}

/// The path of the page with a group's last rebalances.
#[must_use]
pub fn rebalances_path(group: &str) -> String {
    format!("{REBALANCES_PAGE}{}", utf8_percent_encode(group, NON_ALPHANUMERIC))
}

/// Decodes the group name at the end of a path.
fn group_in(rest: &str) -> Option<Cow<'_, str>> {
    percent_decode_str(rest).decode_utf8().ok()
}

/// Serves the pages until the process ends: always on the socket, and also over TCP if there is an address. `tls` has
/// the certificates for logins, and a channel on which updates arrive.
///
/// # Errors
/// The configured address can't be listened on.
pub fn serve(
    node: Arc<dyn NodeHandle>,
    cluster_id: &str,
    conf: &BrokerConf,
    metrics: &Registry,
    tls: Option<TlsUpdates>,
    parser: SharedParser,
) -> Result<(), String> {
    let identity = (cluster_id.to_owned(), conf.node_id);
    let pages =
        Arc::new(Pages { node: node.clone(), identity, metrics: metrics.clone(), scrape: Scrape::default() });
    let failed = |error: std::io::Error| format!("the pages for operators can't be served: {error}");
    let mut routes = routes(&pages, &conf.net);
    routes.extend(console::routes(node.clone(), metrics, conf, parser));
    let listen = conf.net.admin_listen.as_ref();
    let logins = HttpListener::Admin.login(&conf.net);
    let logins = logins.map(|it| {
        Arc::new(ListenerLogins::new(node, HttpListener::Admin, it, &conf.net.listeners, tls)) as _
    });
    let local = match listen.map(|listen| listen.local_clients) {
        Some(LocalClients::Published) => LocalPeers::All,
        Some(LocalClients::None) => LocalPeers::None,
        Some(LocalClients::Loopback) | None => LocalPeers::Loopback,
    };
    let server = AdminServer::new(routes, logins, local).map_err(failed)?;
    if let Some(listen) = listen {
        listen_tcp(&server, listen)?;
    }
    let path = socket_path(Path::new(&conf.data_dir));
    if let Some(Some(Err(error))) = finish_within(SOCKET_PATIENCE, [server.listen_unix(&path)]).pop() {
        // Kafka clients don't need the admin socket, so the broker starts without it.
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
    let (key, AdminListen { address, is_default, .. }) = (AdminListen::KEY, listen);
    match bind_each(&listen_addresses(key, address)?, |it| server.listen_tcp(it)).map_err(|it| it.error) {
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
    use Audience::{Everybody, Monitors, Operators, Users};
    let route = |path, audience, about, page: fn(&Pages, &PageRequest<'_>) -> Option<Page>| {
        let pages = pages.clone();
        Route::new(path, audience, about, move |request| page(&pages, request))
    };
    let of_metrics =
        if net.admin_login.is_none_or(|login| login.metrics_are_public) { Everybody } else { Monitors };
    // A node without client listeners can't know whether the brokers require a login, so it restricts `/activity` to
    // operators.
    let is_open = net.admin_login.is_none() && !net.listeners.is_empty();
    let (of_activity, of_identity) = if is_open { (Everybody, Everybody) } else { (Operators, Users) };
    vec![
        route("/health/live", Everybody, "whether the process runs", |_, _| Some(health::live())),
        Route::new("/health/ready", Everybody, "whether the broker is ready, or what is missing", {
            let pages = pages.clone();
            move |_| Some(health::ready(&*pages.node, is_open))
        }),
        Route::new("/health/safe-to-stop", Everybody, "whether this node may stop now", {
            let pages = pages.clone();
            move |_| Some(health::safe_to_stop(&*pages.node, is_open))
        })
        .shared(ACTIVITY_SHARED),
        route("/metrics", of_metrics, "metrics for Prometheus", |pages, request| {
            let format = TextFormat::for_client(request.accept);
            Some(Page::new(
                format.media_type(),
                pages.scrape.text(&*pages.node, &pages.metrics, format, request.user),
            ))
        }),
        route(ACTIVITY_PAGE, of_activity, "who uses the cluster, as JSON", |pages, _| {
            Some(activity::page(&*pages.node))
        })
        .shared(ACTIVITY_SHARED),
        route(
            "/traffic",
            of_activity,
            "the bytes that clients have used of each partition, as JSON",
            |pages, _| Some(crate::traffic::page(&*pages.node)),
        )
        .shared(ACTIVITY_SHARED),
        route("/identity", of_identity, "the IDs of the cluster and of this node", |pages, _| {
            Some(Page::json(format!(
                "{}\n",
                json!({ "cluster": pages.identity.0, "node": pages.identity.1 })
            )))
        }),
        route(FINDINGS_PAGE, of_activity, "what is wrong with the cluster, as JSON", |pages, _| {
            Some(Page::json(format!("{}\n", json!(findings::report(&*pages.node)))))
        })
        .shared(ACTIVITY_SHARED),
        route(WARNINGS_PAGE, of_activity, "the recent warnings of this node, as JSON", |pages, _| {
            let (cluster, node) = &pages.identity;
            Some(Page::json(format!("{}\n", json!(findings::warnings(&*pages.node, cluster, *node)))))
        })
        .shared(ACTIVITY_SHARED),
        route(CONDITIONS_PAGE, of_activity, "the facts behind the findings, as JSON", |pages, _| {
            Some(Page::json(format!("{}\n", json!(findings::all_conditions(&*pages.node)))))
        })
        .shared(ACTIVITY_SHARED),
        route("/slow", Operators, "where requests spend their time", |pages, _| {
            Some(Page::text(slow::page(&*pages.node, &pages.metrics)))
        }),
        route(LAG_PAGE, Users, "the lag of a group, whose name follows", |pages, request| {
            lag::page(&*pages.node, &group_in(request.rest)?, &request.sight()).map(Page::text)
        }),
        route(REBALANCES_PAGE, Users, "the last rebalances of a group", |pages, request| {
            rebalances::page(&*pages.node, &group_in(request.rest)?, &request.sight()).map(Page::text)
        }),
    ]
}

struct Pages {
    node: Arc<dyn NodeHandle>,
    /// The IDs of the cluster and the node, by which commands recognize the broker at an address that they have guessed.
    identity: (String, i32),
    metrics: Registry,
    scrape: Scrape,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_group_is_one_word_of_a_path() {
        for name in ["", "orders", "a b/c\td\n?", "50%", "größe", "😀"] {
            let word = &lag_path(name)[LAG_PAGE.len()..];
            assert!(word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'%'), "{word}");
            assert_eq!(group_in(word).as_deref(), Some(name));
        }
        assert_eq!(group_in("%ff"), None);
    }
}
