//! Clients of the schema registry, which register on all brokers at once. No ID may get two schemas, no schema that was
//! answered may be lost, and no broker may deny an ID that another has given, to a reader or to a producer.

use super::caller::{Caller, To};
use super::writer::Producer;
use super::{Cluster, ClusterLayout, FaultPlan, faults, health, run_scenario};
use crate::broker::SimNode;
use crate::workload::topic_name;
use futures_lite::future::{or, zip};
use ringlog_admin::partitions::Isolation;
use ringlog_admin::settings::{self, Resource};
use ringlog_base::{ErrorCode, SortedMap, join_all};
use ringlog_registry::Proposal;
use ringlog_rest::{Access, Effect, Event, Exchange, Method, Request, Rights};
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{BatchBuilder, Codec};
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// A request to a broker that has crashed gets no response.
const TIMEOUT: Duration = Duration::from_secs(20);

struct Everything;

impl Rights for Everything {
    fn allows(&self, _: Access, _: &str) -> bool {
        true
    }
}

/// Returns the status and the body; `None` if the broker is down, or can't decide.
pub(super) async fn request(
    cluster: &Cluster,
    method: Method,
    target: &str,
    body: &Value,
) -> Option<(u16, Value)> {
    let node = &cluster.nodes[cluster.exec.below(cluster.layout.brokers as u64) as usize];
    let mut exchange =
        Exchange::new(Request { method, target: target.to_owned(), body: body.to_string().into() });
    let serve = async {
        let mut event = Event::Begin;
        loop {
            let shard = node.first_shard()?;
            event = match exchange.step(&shard.registry(), &Everything, event) {
                Effect::Respond(response) if response.status == 503 => return None,
                Effect::Respond(response) => {
                    return Some((response.status, serde_json::from_str(&response.body).unwrap()));
                }
                Effect::Ask(question) => {
                    cluster.exec.sleep(cluster.exec.micros(0, 3000)).await;
                    Event::Answered(Ok(ringlog_languages::answer(question)))
                }
                Effect::CatchUp => Event::Decided(shard.propose_schemas(Proposal::default()).await),
                Effect::Propose(proposal) => Event::Decided(shard.propose_schemas(proposal).await),
            };
        }
    };
    or(serve, async {
        cluster.exec.sleep(TIMEOUT).await;
        None
    })
    .await
}

/// Repeats a request until a broker decides.
pub(super) async fn insist(
    cluster: &Rc<Cluster>,
    method: Method,
    target: &str,
    body: &Value,
) -> (u16, Value) {
    Caller::new(cluster).until(target, async |_| request(cluster, method, target, body).await).await
}

/// What clients were told.
#[derive(Default)]
pub(super) struct Answers {
    /// The text of each ID, and whether it must stay.
    ids: RefCell<SortedMap<i64, (String, bool)>>,
    count: Cell<u32>,
}

impl Answers {
    /// Registers a new schema, which is compatible with all others. Returns its ID.
    pub(super) async fn register(&self, cluster: &Rc<Cluster>, subject: &str) -> i64 {
        self.count.update(|count| count + 1);
        let field = format!(r#"{{"name":"f{}","type":"int","default":0}}"#, self.count.get());
        let text = format!(r#"{{"type":"record","name":"R","fields":[{field}]}}"#);
        let (status, body) = insist(
            cluster,
            Method::Post,
            &format!("/subjects/{subject}/versions"),
            &json!({ "schema": text }),
        )
        .await;
        assert_eq!(status, 200, "{body}");
        let id = body["id"].as_i64().unwrap();
        assert_eq!(self.ids.borrow_mut().insert(id, (text, true)), None, "the ID {id} is given again");
        id
    }

    /// The schema may be lost, but its ID must not get another.
    pub(super) fn give_up(&self, id: i64) {
        self.ids.borrow_mut().get_mut(&id).unwrap().1 = false;
    }

    async fn check(&self, cluster: &Rc<Cluster>, id: i64) {
        let (status, body) = insist(cluster, Method::Get, &format!("/schemas/ids/{id}"), &Value::Null).await;
        let (text, must_stay) = self.ids.borrow()[&id].clone();
        assert!(
            body["schema"] == text || status == 404 && !must_stay,
            "the ID {id} gives {body}, not {text}"
        );
    }

    pub(super) async fn check_all(&self, cluster: &Rc<Cluster>) {
        let ids = Vec::from_iter(self.ids.borrow().keys().copied());
        for id in ids {
            self.check(cluster, id).await;
        }
    }

    /// Eight clients register under these subjects until `is_over`, and read each ID from any broker at once.
    pub(super) async fn register_until(
        &self,
        cluster: &Rc<Cluster>,
        subjects: &[&str],
        is_over: impl Fn() -> bool,
    ) {
        let client = async |_| {
            while !is_over() {
                let subject = subjects[cluster.exec.below(subjects.len() as u64) as usize];
                self.check(cluster, self.register(cluster, subject).await).await;
                cluster.exec.sleep(cluster.exec.micros(0, 1_500_000)).await;
            }
        };
        join_all((0..8).map(client)).await;
    }

    /// Registers the highest ID and deletes it for good, which tempts a registry to give it again.
    async fn churn(&self, cluster: &Rc<Cluster>) {
        for round in (0..).take_while(|_| !cluster.faults_over.get()) {
            self.give_up(self.register(cluster, &format!("scratch-{round}")).await);
            for query in ["", "?permanent=true"] {
                insist(cluster, Method::Delete, &format!("/subjects/scratch-{round}{query}"), &Value::Null)
                    .await;
            }
            cluster.exec.sleep(cluster.exec.micros(0, 1_000_000)).await;
        }
    }
}

#[test]
fn an_id_is_given_once_whatever_fails() {
    let runs = Seeds::new(4, 200).run(|seed| {
        let coordinators = if seed % 2 == 0 { 0 } else { 3 };
        let layout =
            ClusterLayout { brokers: 3, coordinators, factor: 3, min_isr: 2, fault_plan: FaultPlan::Usual };
        run_scenario(seed, layout, async |cluster| {
            cluster.nodes.iter().for_each(SimNode::launch);
            health::wait_until_healthy(&cluster).await;
            let answers = Answers::default();
            let faults = async {
                for _ in 0..6 {
                    faults::inject(&cluster).await;
                }
                faults::stop(&cluster);
            };
            let clients =
                answers.register_until(&cluster, &["a-value", "b-value"], || cluster.faults_over.get());
            zip(faults, zip(clients, answers.churn(&cluster))).await;
            health::wait_until_healthy(&cluster).await;
            answers.check_all(&cluster).await;
            answers.count.get()
        })
    });
    runs.assert_mean_above(20.0, "schemas", |count| u64::from(*count));
}

/// Writes a record with each new ID at once, and one with an ID that nobody has given.
async fn produce_until_faults_end(cluster: &Rc<Cluster>) {
    let (mut caller, place, answers) = (Caller::new(cluster), (topic_name(0), 0), Answers::default());
    let producer = Producer::start(&mut caller, None).await;
    while !cluster.faults_over.get() {
        let id = answers.register(cluster, &format!("{}-value", place.0)).await as i32;
        for (id, expected) in [(id, ErrorCode::None), (id + 500, ErrorCode::InvalidRecord)] {
            let value = [&[0][..], &id.to_be_bytes(), &[2]].concat();
            let batch = BatchBuilder::new(Codec::None, -1).record(-1, None, Some(&value)).build();
            let is_verdict = |code: &i16| [0, ErrorCode::InvalidRecord.code()].contains(code);
            let send = async |caller: &mut Caller| {
                Some(producer.send(caller, &place, &batch).await?.0).filter(is_verdict)
            };
            assert_eq!(caller.until("a verdict", send).await, expected.code(), "the ID {id}");
        }
        cluster.exec.sleep(cluster.exec.micros(0, 300_000)).await;
    }
}

#[test]
fn a_topic_takes_each_given_id_at_once_and_no_other_whatever_fails() {
    let runs = Seeds::new(2, 100).run(|seed| {
        let layout = ClusterLayout {
            brokers: 3,
            coordinators: 0,
            factor: 3,
            min_isr: 2,
            fault_plan: FaultPlan::Usual,
        };
        run_scenario(seed, layout, async |cluster| {
            cluster.nodes.iter().for_each(SimNode::launch);
            cluster.create_topic(0, 1).await;
            let (mut caller, topic) = (Caller::new(&cluster), Resource::Topic(topic_name(0)));
            let demand = [("value.schema.validation", Some(if seed % 2 == 0 { "id" } else { "payload" }))];
            caller.run(&To::Any, &settings::alter(&topic, &demand, false)).await;
            health::wait_until_healthy(&cluster).await;
            cluster.exec.sleep(Duration::from_secs(1)).await;
            let faults = async {
                for _ in 0..6 {
                    faults::inject(&cluster).await;
                }
                faults::stop(&cluster);
            };
            zip(faults, produce_until_faults_end(&cluster)).await;
            let log = caller.read(&(topic_name(0), 0), Isolation::ReadUncommitted).await;
            let ids = log
                .records
                .values()
                .flat_map(|it| &it.value)
                .map(|it| i32::from_be_bytes(it[1..5].try_into().unwrap()));
            assert!(ids.max() < Some(500), "a refused record is in the log");
            log.records.len()
        })
    });
    runs.assert_mean_above(5.0, "records", |count| *count as u64);
}
