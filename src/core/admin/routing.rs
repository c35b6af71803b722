//! Takes a request to its recipient, and sends it again while the controller or a coordinator is loading or moving.
//!
//! A request whose response is lost is never sent again, because it may have taken effect. No function here depends on
//! the type of a request, so each is compiled once for a transport.

use super::retry::{is_coordinator_loading, is_coordinator_moving, is_coordinator_unready};
use super::{CoordinatorType, Failure, Recipient, Reply, Request, cluster, topics, topology};
use ringlog_base::ErrorCode;
use std::time::Duration;

/// The cluster may still name a broker that has crashed this long ago as a coordinator.
const CRASH_NOTICE: Duration = Duration::from_secs(3);

/// The way of one attempt.
pub enum Route<C> {
    /// To any broker that answers now. The transport avoids old connections, because their broker may have failed.
    Lookup,
    AnyBroker,
    Broker(i32),
    Over(C),
}

/// Why a broker accepts no connection.
pub enum Outage {
    Unreachable,
    /// The cluster will soon give the work of a broker that hangs to other brokers.
    Hanging,
}

/// A client's connections, clock and time limit.
pub trait Transport {
    type Connection;
    type Error: From<Failure>;

    /// Connects to the broker that a lookup has named.
    fn connect(
        &mut self,
        id: i32,
        address: &str,
    ) -> impl Future<Output = Result<Self::Connection, Self::Error>>;

    /// Sends a request once.
    fn ask(
        &mut self,
        route: Route<Self::Connection>,
        request: &Request,
    ) -> impl Future<Output = Result<Reply, Self::Error>>;

    /// The outage that an error of `connect` shows.
    fn outage(&self, error: &Self::Error) -> Option<Outage>;

    /// The client's own error for a transient code that has outlasted the retries. With `None`, the caller gets the
    /// broker's refusal.
    fn timeout_error(&self, code: i16) -> Option<Self::Error>;

    fn now(&self) -> Duration;

    /// The deadline for retries that begin now.
    fn retry_until(&self) -> Duration;

    /// Pauses before another attempt. Returns false at once if the deadline has passed, or the user waits no longer.
    fn back_off(&self, until: Duration) -> impl Future<Output = bool>;
}

/// Sends a request to its recipient. `read` must pass each reply to `Operation::read`; the last reply counts.
///
/// # Errors
/// The recipient can't be found, or doesn't answer.
pub async fn send<T: Transport>(
    transport: &mut T,
    request: &Request,
    read: &mut dyn FnMut(&Reply),
) -> Result<(), T::Error> {
    let (until, mut is_retry) = (transport.retry_until(), false);
    loop {
        let route = match &request.to {
            Recipient::Coordinator(kind, name) => Route::Over(coordinator(transport, *kind, name).await?),
            Recipient::Controller if is_retry => controller(transport).await?,
            Recipient::AnyBroker | Recipient::Controller => Route::AnyBroker,
            Recipient::Broker(id) => Route::Broker(*id),
        };
        let reply = transport.ask(route, request).await?;
        read(&reply);
        if !is_transient(&request.to, reply.code()) {
            return Ok(());
        }
        if !transport.back_off(until).await {
            return transport.timeout_error(reply.code()).map_or(Ok(()), Err);
        }
        is_retry = true;
    }
}

fn is_transient(to: &Recipient, code: i16) -> bool {
    match to {
        Recipient::Controller => code == ErrorCode::NotController.code(),
        Recipient::Coordinator(..) => is_coordinator_unready(code),
        // A cluster that has just started may need a moment to give out its first producer ID.
        Recipient::AnyBroker => is_coordinator_moving(code),
        // ListGroups and ListTransactions fail while any coordinator on the broker is loading its log.
        Recipient::Broker(_) => is_coordinator_loading(code),
    }
}

async fn controller<T: Transport>(transport: &mut T) -> Result<Route<T::Connection>, T::Error> {
    let lookup = topics::metadata(Some(&[]));
    let found = lookup.read(&transport.ask(Route::Lookup, &lookup.request).await?)?;
    Ok(match topology::addresses(&found).get(&found.controller_id) {
        Some(address) => Route::Over(transport.connect(found.controller_id, address).await?),
        None => Route::AnyBroker,
    })
}

/// Connects to the coordinator of a group or transactional ID. The first use of a coordinator creates its topic, which
/// takes a moment.
///
/// # Errors
/// The cluster names no coordinator that answers.
pub async fn coordinator<T: Transport>(
    transport: &mut T,
    kind: CoordinatorType,
    name: &str,
) -> Result<T::Connection, T::Error> {
    let lookup = cluster::find_coordinator(kind, name);
    let (until, noticed_at) = (transport.retry_until(), transport.now() + CRASH_NOTICE);
    loop {
        let reply = transport.ask(Route::Lookup, &lookup.request).await?;
        let (until, error) = match lookup.read(&reply) {
            Ok((id, address)) => match transport.connect(id, &address).await {
                Ok(connection) => return Ok(connection),
                Err(error) => match transport.outage(&error) {
                    Some(Outage::Unreachable) => (until.min(noticed_at), error),
                    Some(Outage::Hanging) => (until, error),
                    None => return Err(error),
                },
            },
            Err(failure) if is_coordinator_moving(reply.code()) => {
                (until, transport.timeout_error(reply.code()).unwrap_or_else(|| failure.into()))
            }
            Err(failure) => return Err(failure.into()),
        };
        if !transport.back_off(until).await {
            return Err(error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{api, transactions};
    use ringlog_wire::generated::metadata_response::MetadataResponseBroker;
    use ringlog_wire::generated::{FindCoordinatorResponse, InitProducerIdResponse, MetadataResponse};
    use ringlog_wire::{Encode, Writer};
    use std::cell::Cell;
    use std::task::{Context, Poll, Waker};

    /// A cluster whose pauses take a second, and whose retries end after four seconds.
    struct Script<'a> {
        /// A character for each response: success (`.`), loading (`l`), not the coordinator (`m`), concurrent transactions
        /// (`t`), not the controller (`c`), no permission (`a`), lost (`x`), or the broker that a lookup names.
        /// Broker 8 is unreachable, and broker 9 hangs.
        responses: std::str::Chars<'a>,
        /// A character for each request: a lookup (`?`), any broker (`*`), or the broker.
        routes: String,
        now: Cell<Duration>,
    }

    impl From<Failure> for &'static str {
        fn from(failure: Failure) -> Self {
            if matches!(failure, Failure::Refused(_)) { "refused" } else { "malformed" }
        }
    }

    impl Transport for Script<'_> {
        type Connection = i32;
        type Error = &'static str;

        async fn connect(&mut self, id: i32, _: &str) -> Result<i32, Self::Error> {
            match id {
                8 => Err("unreachable"),
                9 => Err("hangs"),
                _ => Ok(id),
            }
        }

        async fn ask(&mut self, route: Route<i32>, request: &Request) -> Result<Reply, Self::Error> {
            match route {
                Route::Lookup => self.routes += "?",
                Route::AnyBroker => self.routes += "*",
                Route::Broker(id) | Route::Over(id) => self.routes += &id.to_string(),
            }
            let letter = self.responses.next().expect("the script has a response");
            let error = match letter {
                'l' => ErrorCode::CoordinatorLoadInProgress,
                'm' => ErrorCode::NotCoordinator,
                't' => ErrorCode::ConcurrentTransactions,
                'c' => ErrorCode::NotController,
                'a' => ErrorCode::GroupAuthorizationFailed,
                'x' => return Err("lost"),
                _ => ErrorCode::None,
            };
            let (node_id, error_code) = (letter.to_string().parse().unwrap_or(-1), error.code());
            let brokers = vec![MetadataResponseBroker { node_id: 2, ..Default::default() }];
            let response: &dyn Encode = match request.api {
                api::METADATA => &MetadataResponse { brokers, controller_id: node_id, ..Default::default() },
                api::FIND_COORDINATOR => {
                    &FindCoordinatorResponse { node_id, error_code, ..Default::default() }
                }
                _ => &InitProducerIdResponse { error_code, ..Default::default() },
            };
            let mut writer = Writer::new();
            writer.i32(0);
            response.encode(&mut writer, 1).unwrap();
            Ok(Reply::new(request.api, 1, writer.into_pieces().concat().into(), String::new()))
        }

        fn outage(&self, error: &Self::Error) -> Option<Outage> {
            Some(if *error == "hangs" { Outage::Hanging } else { Outage::Unreachable })
        }

        fn timeout_error(&self, code: i16) -> Option<Self::Error> {
            is_coordinator_loading(code).then_some("late")
        }

        fn now(&self) -> Duration {
            self.now.get()
        }

        fn retry_until(&self) -> Duration {
            self.now() + Duration::from_secs(4)
        }

        async fn back_off(&self, until: Duration) -> bool {
            self.now.replace(self.now() + Duration::from_secs(1)) < until
        }
    }

    /// The routes of all requests, and the result.
    fn run(to: Recipient, responses: &str) -> String {
        let mut script = Script { responses: responses.chars(), routes: String::new(), now: Cell::default() };
        let (mut operation, mut result) = (transactions::start_producer(None, 0), "unread");
        operation.request.to = to;
        let mut read = |reply: &Reply| result = operation.read(reply).map_or_else(Into::into, |_| "done");
        let sent = std::pin::pin!(send(&mut script, &operation.request, &mut read))
            .poll(&mut Context::from_waker(Waker::noop()));
        let Poll::Ready(sent) = sent else { panic!("the script never waits") };
        format!("{} {}", script.routes, sent.err().unwrap_or(result))
    }

    #[test]
    fn a_request_follows_its_recipient() {
        assert_eq!(run(Recipient::group("g"), "l1m2t2."), "??1?2?2 done");
        assert_eq!(run(Recipient::group("g"), "892."), "???2 done");
        assert_eq!(run(Recipient::Controller, "c.c2."), "*?*?2 done");
        assert_eq!(run(Recipient::AnyBroker, "lm."), "*** done");
    }

    #[test]
    fn permanent_errors_and_lost_responses_arent_retried() {
        assert_eq!(run(Recipient::group("g"), "a"), "? refused");
        assert_eq!(run(Recipient::group("g"), "1a"), "?1 refused");
        assert_eq!(run(Recipient::group("g"), "1x"), "?1 lost");
        assert_eq!(run(Recipient::Broker(3), "lm"), "33 refused");
    }

    #[test]
    fn retries_end_at_the_deadline_or_when_a_crash_must_have_been_noticed() {
        assert_eq!(run(Recipient::AnyBroker, "mmmmmm"), "***** refused");
        assert_eq!(run(Recipient::Broker(3), "llllll"), "33333 late");
        assert_eq!(run(Recipient::group("g"), "llllll"), "????? late");
        assert_eq!(run(Recipient::group("g"), "999999"), "????? hangs");
        assert_eq!(run(Recipient::group("g"), "888888"), "???? unreachable");
    }
}
