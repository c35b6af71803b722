//! A registry in this process, in which a plan is tried out. The REST API can't check a schema against a level or a referenced
//! version that the same plan brings.

use ringlog_registry::Registry;
use ringlog_rest::{Access, Effect, Event, Exchange, Method, Request, Rights};
use ringlog_schemas::{Api, Job, Parser, Task};

#[derive(Default)]
pub(super) struct Rehearsal {
    registry: Registry,
    parser: Parser,
}

struct AllRights;

impl Rights for AllRights {
    fn allows(&self, _: Access, _: &str) -> bool {
        true
    }
}

impl Api for Rehearsal {
    fn send(&mut self, method: &str, path: &str, json: Option<&str>) -> Result<(u16, Vec<u8>), String> {
        let method = if method == "GET" { Method::Get } else { Method::Post };
        let request = Request { method, target: path.to_owned(), body: json.unwrap_or_default().into() };
        let (mut exchange, mut event) = (Exchange::new(request), Event::Begin);
        loop {
            event = match exchange.step(&self.registry, &AllRights, event) {
                Effect::Respond(response) => return Ok((response.status, response.body.into())),
                Effect::Ask(question) => {
                    let reply = self.parser.ask(&Job::new(&Task::Language(question), None, Vec::new()));
                    Event::Answered(reply.and_then(|it| {
                        serde_json::from_slice(&it.bytes).map_err(|_| it.note.unwrap_or_default())
                    }))
                }
                Effect::CatchUp => Event::Decided(Ok(())),
                Effect::Propose(mut proposal) => {
                    proposal.memory_bytes_max = usize::MAX;
                    let edits = self.registry.decide(&proposal);
                    Event::Decided(edits.map(|edits| edits.iter().for_each(|edit| self.registry.apply(edit))))
                }
            };
        }
    }
}
