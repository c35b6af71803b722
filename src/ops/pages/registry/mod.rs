//! The listener of the schema registry (`docs/guide/schemas.md`): the shell around `ringlog-rest`.
//!
//! | file | content |
//! |---|---|
//! | `exchange` | takes a request to its response, and performs the effects |
//! | `logins` | who sends a request |
//! | `rights` | what that user may do |

mod exchange;
mod logins;
mod rights;

use crate::logins::{ListenerLogins, TlsUpdates};
use logins::RememberedLogins;
use ringlog_base::memory::{Pool, PoolKind};
use ringlog_conf::address::host_of;
use ringlog_conf::{AuthorizerSettings, BrokerConf, HttpListener, RegistryListener};
use ringlog_http::{Api, ApiRequest, ApiResponse, ApiServer, ApiSettings};
use ringlog_metrics::NodeMetrics;
use ringlog_peer::query::RegistryHandle;
use ringlog_rest::Response;
use ringlog_rt::{bind_each, descriptors_max, listen_addresses, spawn_helper, take_turns_with_shards};
use ringlog_schemas::SharedParser;
use serde_json::json;
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::Semaphore;

const CONNECTIONS_MAX: u64 = 1024;

/// How many steps run on other threads at the same time. Each may build a list of all schemas.
const STEPS_MAX: usize = 2;

/// How many requests may be changing the registry, and how many may be waiting for this broker to catch up. Both go on when
/// their client disconnects, so the number of connections doesn't limit them.
const CHANGES_MAX: usize = 64;
const CATCH_UPS_MAX: usize = 1024;

struct Service {
    node: Arc<dyn RegistryHandle>,
    parser: SharedParser,
    cluster_id: String,
    authorizer: Option<AuthorizerSettings>,
    metrics: Arc<NodeMetrics>,
    /// The pool for questions that wait for the parser.
    request_memory: Arc<Pool>,
    steps: Arc<Semaphore>,
    changes: Arc<Semaphore>,
    catch_ups: Arc<Semaphore>,
}

/// Serves the registry until the process ends, if the broker has a listener for it. Returns that listener's port.
///
/// # Errors
/// The configured address can't be listened on.
pub fn serve_registry(
    node: Arc<dyn RegistryHandle>,
    cluster_id: &str,
    conf: &BrokerConf,
    metrics: &ringlog_metrics::Registry,
    tls: Option<TlsUpdates>,
    parser: SharedParser,
) -> Result<Option<u16>, String> {
    let Some(RegistryListener { address, login }) = &conf.net.registry_listener else { return Ok(None) };
    let (key, listeners) = (RegistryListener::KEY, &conf.net.listeners);
    let logins = ListenerLogins::new(node.clone(), HttpListener::Registry, *login, listeners, tls);
    let logins = RememberedLogins::new(node.clone(), logins, &listeners[login.listener]);
    let advertised = listeners.iter().filter_map(|it| Some(it.advertised.as_ref()?.0.as_str()));
    let settings = ApiSettings {
        media_type: "application/vnd.schemaregistry.v1+json",
        own_names: advertised.chain([host_of(address)]).map(str::to_owned).collect(),
        // The shards' files need the last quarter of the descriptors.
        connections_max: (descriptors_max() / 16).clamp(16, CONNECTIONS_MAX) as usize,
        body_bytes_max: ringlog_rest::BODY_BYTES_MAX,
        request_memory: metrics.pool(PoolKind::Requests),
        response_memory: metrics.pool(PoolKind::LargeBatches),
        blocking_threads: STEPS_MAX,
    };
    let service = Service {
        node,
        parser,
        cluster_id: cluster_id.to_owned(),
        authorizer: conf.authorizer.clone(),
        metrics: metrics.of(0).node.clone(),
        request_memory: settings.request_memory.clone(),
        steps: Arc::new(Semaphore::new(STEPS_MAX)),
        changes: Arc::new(Semaphore::new(CHANGES_MAX)),
        catch_ups: Arc::new(Semaphore::new(CATCH_UPS_MAX)),
    };
    let failed = |error: std::io::Error| format!("{key} = {address}: {error}");
    let server = ApiServer::new(Arc::new(service), Arc::new(logins), settings).map_err(failed)?;
    let bound =
        bind_each(&listen_addresses(key, address)?, |it| server.listen(it)).map_err(|it| failed(it.error))?;
    let run = move || {
        // Producers and consumers wait for the registry, so busy shards must not starve it.
        take_turns_with_shards();
        server.run();
    };
    spawn_helper("registry", run).map_err(failed)?;
    Ok(Some(bound.port()))
}

impl Service {
    /// Answers the requests about the server itself.
    fn describe(&self, request: &ApiRequest) -> Option<ApiResponse> {
        let name = request.target.strip_prefix("/v1/metadata/")?.split('?').next()?;
        let body = match (request.method.as_str(), name) {
            ("GET", "id") => {
                let clusters =
                    json!({ "kafka-cluster": self.cluster_id, "schema-registry-cluster": "schema-registry" });
                json!({ "scope": { "path": [], "clusters": clusters }, "id": "" })
            }
            ("GET", "version") => json!({ "version": env!("CARGO_PKG_VERSION"), "commitId": "ringlog" }),
            _ => return None,
        };
        Some(ApiResponse { status: 200, body: body.to_string() })
    }
}

fn failure(status: u16, why: &str) -> Response {
    Response { status, body: json!({ "error_code": status, "message": why }).to_string(), audit: None }
}

fn for_http(Response { status, body, .. }: Response) -> ApiResponse {
    ApiResponse { status, body }
}

impl Api for Service {
    /// A cluster that is being restored would list too few schemas.
    fn has_started(&self) -> bool {
        self.node.metadata().is_some_and(|it| it.tier().status().restore_brokers == 0)
    }

    fn respond(self: Arc<Self>, request: ApiRequest) -> Pin<Box<dyn Future<Output = ApiResponse> + Send>> {
        match self.describe(&request) {
            Some(response) => Box::pin(std::future::ready(response)),
            None => Box::pin(exchange::respond(self, request)),
        }
    }

    fn refuse(&self, status: u16, why: &str) -> ApiResponse {
        for_http(failure(status, why))
    }

    fn count(&self, status: u16) {
        self.metrics.schema_requests_total.add(1);
        self.metrics.schema_requests_refused_total.add(u64::from((400..500).contains(&status)));
        self.metrics.schema_requests_failed_total.add(u64::from(status >= 500));
    }
}
