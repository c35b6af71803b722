//! Connects to any broker of a cluster.

use super::connection::{BrokerConnection, ConnectOptions};
use super::error::ClientError;
use ringlog_io::World;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// How long the connection to one address may take before the next address is tried as well (RFC 8305).
const HEAD_START: Duration = Duration::from_millis(250);

/// Connects to the first address that answers. Earlier addresses get a head start, so a broker that hangs causes only a
/// short delay, and a broker that is merely slow can still win.
///
/// # Errors
/// No address can be reached. Returns the error of the attempt that failed last, unless a broker has refused the client.
pub async fn connect_to_any(
    world: &World,
    options: &ConnectOptions,
    addresses: &[String],
) -> Result<BrokerConnection, ClientError> {
    let (mut attempts, mut error) = (Vec::new(), None);
    let mut untried = addresses.iter();
    loop {
        let next = untried.next();
        attempts.extend(next.map(|address| Box::pin(BrokerConnection::open(world, address, options))));
        if attempts.is_empty() {
            return Err(error.unwrap_or_else(|| ClientError::Unreachable {
                broker: "(none)".to_owned(),
                why: "no bootstrap address was given".to_owned(),
            }));
        }
        let (mut head_start, has_more) = (pin!(world.sleep(HEAD_START)), untried.len() > 0);
        let ended = poll_fn(|context| {
            for (index, attempt) in attempts.iter_mut().enumerate() {
                if let Poll::Ready(outcome) = attempt.as_mut().poll(context) {
                    return Poll::Ready(Some((index, outcome)));
                }
            }
            if has_more { head_start.as_mut().poll(context).map(|()| None) } else { Poll::Pending }
        });
        match ended.await {
            Some((_, Ok(connection))) => return Ok(connection),
            // The other brokers would refuse a wrong password too, and one of them may hang.
            Some((_, Err(refused @ ClientError::Refused { .. }))) if !has_more => return Err(refused),
            Some((index, Err(failed))) => {
                drop(attempts.remove(index));
                error = error.filter(|it| matches!(it, ClientError::Refused { .. })).or(Some(failed));
            }
            None => {}
        }
    }
}
