//! Calls from the threads of pages to the first shard that take a while: logins, and requests of the console. The shard
//! begins them at its tick. Each thread waits for its results, which bounds the queue.

use bytes::Bytes;
use ringlog_base::NodeId;
use ringlog_console::Relay;
use ringlog_http::User;
use ringlog_io::World as _;
use ringlog_peer::OperatorRequest;
use ringlog_rt::RtWorld;
use ringlog_security::Principal;
use ringlog_shard::{BrokerRuntime, OperatorProof, OperatorRefusal, Shard};
use ringlog_wire::Str;
use std::net::IpAddr;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Calls that the shard begins in one tick.
const TICK_CALLS_MAX: usize = 4;

/// How long a thread waits for a result. Creating a topic may take long on a busy cluster.
const TIMEOUT: Duration = Duration::from_secs(15);

enum Call {
    LogIn { proof: OperatorProof, address: IpAddr, result: Sender<Result<Principal, OperatorRefusal>> },
    Relay { to: Option<NodeId>, request: OperatorRequest, result: Sender<Bytes> },
}

/// Takes calls to the first shard. Until that has registered, they fail at once.
#[derive(Clone, Default)]
pub(crate) struct OperatorCalls(Arc<OnceLock<Sender<Call>>>);

impl OperatorCalls {
    /// Registers the first shard. Returns what it has to do at each tick.
    pub(crate) fn register<B: BrokerRuntime>(&self, shard: Shard<B>, world: RtWorld) -> impl Fn() + use<B> {
        let (sender, calls) = channel();
        assert!(self.0.set(sender).is_ok(), "only the first shard registers");
        move || {
            calls.try_iter().take(TICK_CALLS_MAX).for_each(|call| world.spawn(answer(shard.clone(), call)))
        }
    }

    pub(super) fn log_in(&self, proof: OperatorProof, address: IpAddr) -> Result<Principal, OperatorRefusal> {
        let pending = self.begin(|result| Call::LogIn { proof, address, result });
        pending.recv_timeout(TIMEOUT).unwrap_or(Err(OperatorRefusal::Unavailable))
    }

    /// Sends requests in the name of a user, or of the console on this machine.
    pub(crate) fn relay(&self, user: Option<&User>) -> impl Relay {
        let (principal, host) = match user {
            Some(user) => {
                (Principal::from_text(user.principal.as_str().into()), user.address.to_string().into())
            }
            None => (Principal::CONSOLE, "127.0.0.1".into()),
        };
        UserRelay { calls: self, principal, host }
    }

    fn begin<T>(&self, call: impl FnOnce(Sender<T>) -> Call) -> Receiver<T> {
        let (result, pending) = channel();
        if let Some(shard) = self.0.get() {
            // If the shard has ended, the call is dropped, which ends the wait.
            let _ = shard.send(call(result));
        }
        pending
    }
}

/// Sending the result fails if the thread has stopped waiting.
async fn answer<B: BrokerRuntime>(shard: Shard<B>, call: Call) {
    match call {
        Call::LogIn { proof, address, result } => {
            drop(result.send(shard.log_in(&proof, &address.to_string()).await))
        }
        Call::Relay { to, request, result } => drop(result.send(shard.relay(to, request).await)),
    }
}

struct UserRelay<'a> {
    calls: &'a OperatorCalls,
    principal: Principal,
    host: Str,
}

impl Relay for UserRelay<'_> {
    fn relay(&self, requests: Vec<(Option<NodeId>, Vec<u8>)>) -> Vec<Option<Bytes>> {
        let begin = |(to, frame): (_, Vec<u8>)| {
            let (principal, host) = (self.principal.clone(), self.host.clone());
            let request = OperatorRequest { principal, host, frame: frame.into() };
            self.calls.begin(|result| Call::Relay { to, request, result })
        };
        // All are sent before the first response is awaited.
        let pending: Vec<_> = requests.into_iter().map(begin).collect();
        pending.iter().map(|it| it.recv_timeout(TIMEOUT).ok().filter(|frame| !frame.is_empty())).collect()
    }
}
