//! Takes a request to its response, and performs the effects of its `Exchange`.
//!
//! The server has one thread, which only looks up IDs. All other steps run on further threads, because they may parse a large
//! body or list all schemas. A request that waits for the parser or the controller holds no thread.

use super::rights::UserRights;
use super::{Service, failure, for_http};
use ringlog_audit::{Author, Entry};
use ringlog_base::ErrorCode;
use ringlog_base::memory::{Lease, Share};
use ringlog_http::{ApiRequest, ApiResponse, UNCOUNTED_BYTES_MAX, User};
use ringlog_peer::query::Done;
use ringlog_registry::{Proposal, Refusal};
use ringlog_rest::{Effect, Event, Exchange, Method, Request, Response};
use ringlog_schemas::{Job, Reply, Task};
use ringlog_security::Principal;
use ringlog_security::acl::Authorizer;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

/// How long a request waits for the controller. The shard gives up after 10 s if there is none.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(15);

/// The client ID in the audit log.
const CLIENT: &str = "schema-registry";

/// One request.
struct Run {
    service: Arc<Service>,
    exchange: Exchange,
    user: User,
    is_lookup: bool,
    /// See `ApiRequest::permits`.
    permits: Arc<Semaphore>,
    _memory: Option<Lease>,
}

/// An effect, with its question in the form in which the parser gets it.
enum Next {
    Respond(Response),
    Ask(Job),
    CatchUp,
    Propose(Proposal),
}

/// Where `Run::advance` stops.
enum Stop {
    Respond(Response),
    Propose(Box<Run>, Proposal),
}

pub(super) async fn respond(service: Arc<Service>, request: ApiRequest) -> ApiResponse {
    let ApiRequest { method, target, body, memory, user, permits } = request;
    let method = match method.as_str() {
        "POST" => Method::Post,
        "PUT" => Method::Put,
        "DELETE" => Method::Delete,
        _ => Method::Get,
    };
    let path = target.split('?').next().unwrap_or_default();
    let is_lookup =
        method == Method::Get && ["/schemas/ids/", "/schemas/guids/"].iter().any(|it| path.contains(it));
    let exchange = Exchange::new(Request { method, target, body });
    let run =
        Run { service: service.clone(), exchange, user: user.clone(), is_lookup, permits, _memory: memory };
    match Box::new(run).advance(Event::Begin).await {
        Stop::Respond(response) => finish(&service, &user, response, None).await,
        Stop::Propose(run, proposal) => {
            let Ok(turn) = timeout(CONTROLLER_TIMEOUT, service.changes.clone().acquire_owned()).await else {
                return for_http(failure(503, "Too many changes wait for the active controller. Try again."));
            };
            // The change has a task of its own, so that it gets into the audit log even if its client disconnects.
            let task = tokio::spawn(async move {
                let _turn = turn;
                change(run, proposal).await
            });
            task.await.unwrap_or_else(|_| for_http(failed()))
        }
    }
}

async fn change(mut run: Box<Run>, mut proposal: Proposal) -> ApiResponse {
    let (service, user) = (run.service.clone(), run.user.clone());
    let scope = proposal.expected.first().map_or("", |(scope, _)| scope);
    let entry = Entry::change("schema.change", scope, Value::Null).by(&author(&user));
    let announced = service.node.announce(entry);
    audit_written(&service).await;
    loop {
        let decided = decide(&service, proposal, ()).await;
        (run, proposal) = match run.advance(Event::Decided(decided)).await {
            Stop::Propose(run, proposal) => (run, proposal),
            Stop::Respond(response) => return finish(&service, &user, response, announced).await,
        };
    }
}

/// Writes the response's entry to the audit log, in place of the announcement.
async fn finish(
    service: &Service,
    user: &User,
    mut response: Response,
    announced: Option<u64>,
) -> ApiResponse {
    let entry = response.audit.take().map(|(action, scope, details)| {
        let entry = Entry::change(action, &scope, details).by(&author(user));
        let error = match response.status {
            ..400 => ErrorCode::None,
            403 => return entry.denied(),
            500.. => ErrorCode::RequestTimedOut,
            _ => ErrorCode::InvalidRequest,
        };
        entry.ended([error.code()])
    });
    if (entry.is_some() || announced.is_some()) && service.node.audit(entry, announced) {
        audit_written(service).await;
    }
    for_http(response)
}

fn author(user: &User) -> Author {
    Author::new(&user.principal, &user.address.to_string(), CLIENT)
}

async fn audit_written(service: &Service) {
    _ = timeout(ringlog_audit::PATIENCE, called_back(|done| service.node.when_audited(done))).await;
}

/// Waits until another thread calls the function that `begin` gets. `None` if that function is dropped instead.
async fn called_back<T: Send + 'static>(begin: impl FnOnce(Done<T>)) -> Option<T> {
    let (sender, result) = oneshot::channel();
    begin(Box::new(move |value| _ = sender.send(value)));
    result.await.ok()
}

/// Has the controller decide. `held` is kept until the shard is done, even if the request ends earlier.
async fn decide(service: &Service, proposal: Proposal, held: impl Send + 'static) -> Result<(), Refusal> {
    let decided = called_back(|done: Done<Result<(), Refusal>>| {
        let done = move |outcome| {
            drop(held);
            done(outcome);
        };
        service.node.propose(proposal, Box::new(done));
    });
    let decided = timeout(CONTROLLER_TIMEOUT, decided).await.ok().flatten();
    decided.unwrap_or_else(|| {
        Err(Refusal::Unavailable("The active controller hasn't answered in time.".to_owned()))
    })
}

fn failed() -> Response {
    failure(500, "The request has failed; the log of the broker has the cause.")
}

impl Run {
    /// Performs all effects that change nothing.
    async fn advance(mut self: Box<Self>, mut event: Event) -> Stop {
        loop {
            let next;
            (self, next) = if self.is_lookup {
                self.step(event)
            } else {
                let turn = self.service.steps.clone().acquire_owned().await;
                let stepped = tokio::task::spawn_blocking(move || {
                    let _turn = turn;
                    self.step(event)
                });
                let Ok(stepped) = stepped.await else { return Stop::Respond(failed()) };
                stepped
            };
            event = match next {
                Next::Respond(response) => return Stop::Respond(response),
                Next::Propose(proposal) => return Stop::Propose(self, proposal),
                Next::CatchUp => Event::Decided(catch_up(&self.service).await),
                Next::Ask(job) => match ask(&self.service, &self.user, &self.permits, job).await {
                    Some(event) => event,
                    None => {
                        return Stop::Respond(failure(503, "Too many schemas wait to be parsed. Try again."));
                    }
                },
            };
        }
    }

    fn step(mut self: Box<Self>, event: Event) -> (Box<Self>, Next) {
        let metadata = self.service.node.metadata().expect("requests wait for the start");
        let step = |authorizer: Option<Authorizer<'_>>| {
            self.exchange.step(metadata.registry(), &UserRights { cluster: &metadata, authorizer }, event)
        };
        let effect = match &self.service.authorizer {
            None => step(None),
            Some(settings) => {
                let principal = &Principal::from_text(self.user.principal.as_str().into());
                let host = &self.user.address.to_string();
                let authorizer = Authorizer { settings, acls: metadata.acls(), principal, host };
                step(Some(authorizer))
            }
        };
        let next = match effect {
            Effect::Respond(response) => Next::Respond(response),
            Effect::Ask(question) => Next::Ask(Job::new(&Task::Language(question), None, Vec::new())),
            Effect::CatchUp => Next::CatchUp,
            Effect::Propose(proposal) => Next::Propose(proposal),
        };
        (self, next)
    }
}

/// The node lets the requests that wait at the same time share one command.
async fn catch_up(service: &Service) -> Result<(), Refusal> {
    let busy = |_| Refusal::Unavailable("Too many requests wait for the active controller.".to_owned());
    decide(service, Proposal::default(), service.catch_ups.clone().try_acquire_owned().map_err(busy)?).await
}

/// Asks the parser. `None` if there is no memory in which the job could wait.
async fn ask(service: &Service, user: &User, permits: &Arc<Semaphore>, job: Job) -> Option<Event> {
    let mut memory = None;
    if job.bytes() > UNCOUNTED_BYTES_MAX {
        memory = Some(service.request_memory.try_lease(user.holder(), job.bytes(), Share::ThreeQuarters)?);
    }
    let permit = permits.clone().acquire_owned().await;
    let answered = called_back(|done| {
        let done = move |reply: Result<Reply, String>| {
            drop((memory, permit));
            done(reply.and_then(|Reply { bytes, note }| {
                match note {
                    Some(note) => Err(note),
                    None => serde_json::from_slice(&bytes)
                        .map_err(|why| format!("The parser's answer is malformed: {why}.")),
                }
            }));
        };
        service.parser.begin(job, Box::new(done));
    });
    answered.await.map(Event::Answered)
}
