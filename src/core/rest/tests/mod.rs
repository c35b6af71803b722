//! Scenarios through `Exchange`, with the real parsers and the controller's real decisions.

mod api;
mod import;
mod races;
mod rights;

use crate::{Access, Effect, Event, Exchange, Method, Request, Response, Rights};
use ringlog_registry::{Proposal, Refusal, Registry};
use serde_json::{Value, json};

struct User(fn(Access, &str) -> bool);

impl Rights for User {
    fn allows(&self, access: Access, scope: &str) -> bool {
        self.0(access, scope)
    }
}

/// A controller, and a broker that may lag behind it.
#[derive(Default)]
struct Cluster {
    controller: Registry,
    broker: Registry,
    is_cut_off: bool,
    user: Option<User>,
    /// The last request's effects: `?` for a question, `c` for catching up, and `p` for a proposal.
    effects: String,
    audit: Option<(&'static str, String, Value)>,
}

impl Cluster {
    fn respond(
        &mut self,
        line: &str,
        body: Vec<u8>,
        before_proposal: &mut dyn FnMut(&mut Cluster),
    ) -> Response {
        let (method, target) = line.split_once(' ').unwrap();
        let method = match method {
            "GET" => Method::Get,
            "POST" => Method::Post,
            "PUT" => Method::Put,
            _ => Method::Delete,
        };
        let mut exchange = Exchange::new(Request { method, target: target.to_owned(), body });
        let mut event = Event::Begin;
        self.effects.clear();
        loop {
            event = match exchange.step(&self.broker, self.user.as_ref().unwrap_or(&User(|_, _| true)), event)
            {
                Effect::Respond(response) => return response,
                Effect::Ask(question) => {
                    self.effects.push('?');
                    Event::Answered(Ok(ringlog_languages::answer(question)))
                }
                Effect::CatchUp => {
                    self.effects.push('c');
                    Event::Decided(self.decide(Proposal::default()))
                }
                Effect::Propose(proposal) => {
                    self.effects.push('p');
                    before_proposal(self);
                    Event::Decided(self.decide(proposal))
                }
            };
        }
    }

    fn decide(&mut self, proposal: Proposal) -> Result<(), Refusal> {
        if self.is_cut_off {
            return Err(Refusal::Unavailable("No controller answers.".to_owned()));
        }
        let edits = self.controller.decide(&Proposal { memory_bytes_max: 64 << 20, ..proposal });
        edits.iter().flatten().for_each(|edit| self.controller.apply(edit));
        self.broker = self.controller.clone();
        edits.map(drop)
    }

    fn send(&mut self, line: &str, body: Value) -> Value {
        let response = self.respond(line, body.to_string().into_bytes(), &mut |_| {});
        self.audit = response.audit;
        serde_json::from_str(&response.body).unwrap()
    }

    #[track_caller]
    fn ok(&mut self, line: &str, body: Value) -> Value {
        let answer = self.send(line, body);
        assert!(answer["error_code"].is_null(), "{line}: {answer}");
        answer
    }

    /// Returns the message.
    #[track_caller]
    fn fails(&mut self, line: &str, body: Value, code: u32) -> String {
        let answer = self.send(line, body);
        assert_eq!(answer["error_code"], code, "{line}: {answer}");
        answer["message"].as_str().unwrap().to_owned()
    }

    #[track_caller]
    fn get(&mut self, target: &str) -> Value {
        self.ok(&format!("GET {target}"), NONE)
    }

    /// Returns the ID and the version.
    #[track_caller]
    fn register(&mut self, subject: &str, body: Value) -> [i64; 2] {
        let answer = self.ok(&format!("POST /subjects/{subject}/versions"), body);
        ["id", "version"].map(|key| answer[key].as_i64().unwrap())
    }

    /// Sends a request through another broker, so that this one lags.
    fn elsewhere(&mut self, line: &str, body: Value) {
        let state = self.controller.clone();
        let mut other = Cluster { controller: state.clone(), broker: state, ..Cluster::default() };
        other.ok(line, body);
        self.controller = other.controller;
    }
}

const NONE: Value = Value::Null;

/// An Avro record as the registry prints it. A field is `name:type`, or only a name for an `int` with a default.
fn record(name: &str, fields: &[&str]) -> Value {
    let fields = fields.iter().map(|field| match field.split_once(':') {
        Some((name, of)) => format!(r#"{{"name":"{name}","type":"{of}"}}"#),
        None => format!(r#"{{"name":"{field}","type":"int","default":0}}"#),
    });
    let fields = Vec::from_iter(fields).join(",");
    json!({"schema": format!(r#"{{"type":"record","name":"{name}","fields":[{fields}]}}"#)})
}

/// A record with a field of the type `other`, which version 1 of `subject` defines.
fn referring(name: &str, other: &str, subject: &str) -> Value {
    let references = json!({"references": [{"name": other, "subject": subject, "version": 1}]});
    with(record(name, &[&format!("part:{other}")]), references)
}

fn with(mut object: Value, more: Value) -> Value {
    more.as_object().unwrap().iter().for_each(|(key, value)| object[key] = value.clone());
    object
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
}
