//! Takes a request to its response. Each attempt decides the request from the start, on the newest state. Only the parser's
//! answers are kept between attempts, so no decision rests on two states.

use crate::body::Body;
use crate::call::Call;
use crate::inquiry::{Inquiries, Knowledge};
use crate::outcome::{Change, Code, Outcome, Stop};
use crate::protocol::{Effect, Event, Method, Request, Response, Rights};
use crate::target::Target;
use ringlog_registry::{Refusal, Registry};

/// Each stale proposal means that another client has succeeded, so this is about how many can write to a subject at once.
pub(crate) const PROPOSALS_MAX: u32 = 64;

pub struct Exchange {
    method: Method,
    target: Result<Target, String>,
    body: Body,
    knowledge: Knowledge,
    /// Whether the broker has every change that was committed before the request arrived.
    is_fresh: bool,
    proposals: u32,
    /// The questions that the last attempt has left open.
    inquiries: Option<Box<Inquiries>>,
    /// The change that awaits its decision.
    change: Option<Change>,
    /// The response if the broker can't catch up.
    unconfirmed: Option<Response>,
}

impl Exchange {
    #[must_use]
    pub fn new(request: Request) -> Self {
        Exchange {
            method: request.method,
            target: Target::parse(&request.target),
            body: Body::new(request.body),
            knowledge: Knowledge::default(),
            is_fresh: false,
            proposals: 0,
            inquiries: None,
            change: None,
            unconfirmed: None,
        }
    }

    /// `event` is `Begin` at first, and then the result of the last effect. `Effect::Respond` ends the exchange.
    pub fn step(&mut self, registry: &Registry, rights: &dyn Rights, event: Event) -> Effect {
        match event {
            Event::Begin => {}
            Event::Answered(Ok(answer)) => {
                if let Some(inquiries) = &mut self.inquiries {
                    inquiries.learn(answer, &mut self.knowledge);
                }
            }
            Event::Answered(Err(why)) if self.method == Method::Get => return unavailable(&why),
            // The client's schema has probably exhausted the parser, and would again if the client took this for an outage.
            Event::Answered(Err(why)) => return Effect::Respond(Code::BadSchema.response(&why)),
            Event::Decided(result) => {
                if let Some(change) = self.change.take() {
                    if let Some(response) = conclude(change, result, registry) {
                        return Effect::Respond(response);
                    }
                } else if let Err(refusal) = result {
                    if let Some(response) = self.unconfirmed.take() {
                        return Effect::Respond(response);
                    }
                    let why = if let Refusal::Unavailable(why) = &refusal { why } else { "" };
                    return unavailable(format!("This broker may lack the newest schemas. {why}").trim_end());
                }
                self.is_fresh = true;
            }
        }
        self.advance(registry, rights)
    }

    fn advance(&mut self, registry: &Registry, rights: &dyn Rights) -> Effect {
        let target = match &self.target {
            Ok(target) => target,
            Err(why) => return Effect::Respond(Code::Malformed.response(why)),
        };
        loop {
            if let Some(inquiries) = &mut self.inquiries
                && let Some(question) = inquiries.next_question(&mut self.knowledge)
            {
                return Effect::Ask(question);
            }
            let call = Call {
                registry,
                rights,
                target,
                body: &self.body,
                knowledge: &self.knowledge,
                is_fresh: self.is_fresh,
                dependencies: Default::default(),
            };
            match call.route(self.method) {
                Err(Stop::Ask(inquiries)) => self.inquiries = Some(inquiries),
                Err(Stop::CatchUp) => return Effect::CatchUp,
                Err(Stop::Confirm(response)) => {
                    self.unconfirmed = Some(response);
                    return Effect::CatchUp;
                }
                // These errors may be due to a change that hasn't arrived here yet.
                Err(Stop::Fail(Response { status: 404 | 409 | 422, .. })) if !self.is_fresh => {
                    return Effect::CatchUp;
                }
                Err(Stop::Fail(response)) | Ok(Outcome::Respond(response)) => {
                    return Effect::Respond(response);
                }
                Ok(Outcome::Propose(_)) if self.proposals == PROPOSALS_MAX => {
                    return unavailable("Other clients keep changing the subject. Try again.");
                }
                Ok(Outcome::Propose(mut change)) => {
                    let proposal = std::mem::take(&mut change.proposal);
                    self.proposals += 1;
                    self.change = Some(change);
                    return Effect::Propose(proposal);
                }
            }
        }
    }
}

/// The response to a decided change, or `None` if the request needs another attempt.
fn conclude(change: Change, result: Result<(), Refusal>, registry: &Registry) -> Option<Response> {
    let Change { conflict, mut audit, report, .. } = change;
    match result {
        Ok(()) => Some(Response { status: 200, body: report(registry, &mut audit.2)?, audit: Some(audit) }),
        Err(Refusal::Stale) => None,
        Err(Refusal::Conflict(why)) => Some(conflict.response(&why)),
        Err(Refusal::Full(why)) => Some(Code::TooLarge.response(&why)),
        Err(Refusal::Unavailable(why)) => {
            let message = format!("It is unknown whether the change was made. {why}");
            Some(Response { audit: Some(audit), ..Code::Unavailable.response(&message) })
        }
    }
}

fn unavailable(why: &str) -> Effect {
    Effect::Respond(Code::Unavailable.response(why))
}
