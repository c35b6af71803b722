//! The web console: a page for browsers, and the JSON that it shows (`docs/guide/console.md`).
//!
//! The console knows nothing about the broker. A `Relay` passes the requests of `ringlog-admin` to a broker of the
//! cluster, and the console turns the results into JSON. So every broker can answer for the whole cluster.
//!
//! | file | content |
//! |---|---|
//! | `page` | the files for the browser |
//! | `calls`, `reading` | requests to brokers; the same for the consumer of records |
//! | `query` | the parameters of a request |
//! | `overview` | brokers and topics |
//! | `broker` | one broker: its replicas and settings |
//! | `topic` | one topic: partitions, offsets, sizes, settings |
//! | `messages`, `unread` | reading and searching a topic; where to continue |
//! | `batches`, `formats`, `schemas` | decoding batches; the internal topics; keys and values with a schema |
//! | `produce` | writes a record |
//! | `acls`, `quotas`, `transactions`, `moves` | each lists these, and changes them |
//! | `mirrors` | the lag and the problems of mirrors |
//! | `subjects` | the cluster's own schema registry |
//! | `space` | when disks will be full |
//! | `groups` | consumer groups |
//! | `changes` | creates, changes and deletes topics, and sets the offsets of groups |

#![expect(clippy::disallowed_types, reason = "no shard runs on the threads that use the console")]

mod acls;
mod batches;
mod broker;
mod calls;
mod changes;
mod formats;
mod groups;
mod messages;
mod mirrors;
mod moves;
mod overview;
mod page;
mod produce;
mod query;
mod queues;
mod quotas;
mod reading;
mod schemas;
mod space;
mod subjects;
mod topic;
mod transactions;
mod unread;

pub use calls::Relay;
pub use page::{asset, index};
pub use query::Query;
pub use subjects::subjects;

use calls::{Cluster, Problem};
use ringlog_base::memory::Pool;
use ringlog_http::Page;
use ringlog_schemas::SchemaRegistry;
use ringlog_security::acl::Sight;
use ringlog_share::call::RecordAction;
use serde_json::{Value, json};
use space::SpaceHistory;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The console of a broker. Each call takes its own `Relay`, which sends requests on behalf of the page's user.
pub struct Console {
    space: Mutex<SpaceHistory>,
    /// Held while messages are read. Producers decide how large a batch is, so only one is in memory at a time.
    /// For the same reason, only one process decodes records with the registry's schemas.
    reading: Mutex<Option<SchemaRegistry>>,
    work_memory: Arc<Pool>,
}

impl Console {
    /// Creates a console that decodes batches with the memory of this pool.
    #[must_use]
    pub fn new(work_memory: Arc<Pool>, schemas: Option<SchemaRegistry>) -> Self {
        Console { space: Mutex::default(), reading: Mutex::new(schemas), work_memory }
    }

    /// Records how much space the brokers' disks have left. Call this about once a minute. `now` is the time since any
    /// fixed moment.
    pub fn record_space(&self, relay: &dyn Relay, now: Duration) {
        // If the brokers don't answer, the next sample is taken a minute later.
        let free = overview::free_space(&Cluster(relay)).unwrap_or_default();
        let mut space = self.space();
        free.into_iter().for_each(|(broker, bytes)| space.record(now, broker, bytes));
    }

    fn space(&self) -> MutexGuard<'_, SpaceHistory> {
        self.space.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Answers `/api/NAME`. `None` if the page doesn't exist.
    #[must_use]
    pub fn view(&self, relay: &dyn Relay, name: &str, query: &Query, sight: &Sight) -> Option<Page> {
        let cluster = Cluster(relay);
        Some(answer(match name {
            "cluster" => overview::cluster(&cluster, |broker| self.space().full_in_seconds(broker)),
            "topics" => overview::topics(&cluster),
            "topic" => topic::describe(&cluster, query),
            "messages" => {
                let mut schemas = self.reading.lock().unwrap_or_else(PoisonError::into_inner);
                let (sight, topic) = (sight.clone(), query.get("topic").unwrap_or_default());
                let schemas = schemas
                    .as_mut()
                    .and_then(|it| it.for_reader(topic, Box::new(move |it| sight.has_topic(it))));
                let messages = messages::read(&cluster, query, &self.work_memory, schemas);
                return Some(messages.map_or_else(|problem| answer(Err(problem)), Page::json));
            }
            "groups" => groups::list(&cluster, sight),
            "group" => groups::describe(&cluster, query, sight),
            "queue" => queues::records(&cluster, query),
            "record-key" => {
                let _reading = self.reading.lock().unwrap_or_else(PoisonError::into_inner);
                queues::key(&cluster, query, &self.work_memory)
            }
            "broker" => broker::describe(&cluster, query),
            "held" => topic::held(&cluster, query),
            "acls" => acls::list(&cluster),
            "users" => acls::users(&cluster),
            "quotas" => quotas::list(&cluster),
            "transactions" => transactions::list(&cluster),
            "moves" => moves::list(&cluster, sight),
            "mirrors" => mirrors::list(&cluster, sight),
            _ => return None,
        }))
    }

    /// Answers a POST request to `/api/change/NAME`. `None` if the change is unknown. With `"preview": true`, the
    /// answer says what would happen, and nothing is changed.
    #[must_use]
    pub fn change(&self, relay: &dyn Relay, name: &str, body: &[u8]) -> Option<Page> {
        let replay = |cluster: &Cluster<'_>, body: &Value| {
            let _reading = self.reading.lock().unwrap_or_else(PoisonError::into_inner);
            queues::replay(cluster, body, &self.work_memory)
        };
        let change: &dyn Fn(&Cluster<'_>, &Value) -> Result<Value, Problem> = match name {
            "create-topic" => &changes::create_topic,
            "topic-settings" => &changes::alter_settings,
            "delete-topic" => &changes::delete_topic,
            "group-offsets" => &changes::set_offsets,
            "pause" => &queues::set_paused,
            "replay" => &replay,
            "release-record" => &|cluster, body| queues::change_record(cluster, body, RecordAction::Release),
            "remove-record" => &|cluster, body| queues::change_record(cluster, body, RecordAction::Remove),
            "produce" => &produce::produce,
            "add-acls" => &acls::add,
            "remove-acl" => &acls::remove,
            "quotas" => &quotas::set,
            "abort-transaction" => &transactions::abort,
            "cancel-move" => &moves::cancel,
            _ => return None,
        };
        let body: Result<Value, _> = serde_json::from_slice(body);
        Some(answer(match body {
            Ok(body) => change(&Cluster(relay), &body),
            Err(error) => Err(Problem::Request(format!("The request isn't JSON: {error}"))),
        }))
    }
}

#[expect(clippy::disallowed_methods, reason = "no shard runs on the threads that use the console")]
fn wall_ms() -> i64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_millis()).unwrap_or(0)
}

fn answer(outcome: Result<Value, Problem>) -> Page {
    let problem = |text| Page::json(format!("{}\n", json!({ "error": text })));
    match outcome {
        Ok(value) => Page::json(format!("{value}\n")),
        Err(Problem::Request(text)) => problem(text).bad_request(),
        Err(Problem::Unavailable(text)) => problem(text).unavailable(),
    }
}
