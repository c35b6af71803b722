//! How two nodes introduce themselves to each other when a connection begins. Pure: the caller of these functions sends
//! and receives the messages.
//!
//! Without a secret, the node that opens the connection says `Hello`, and the other one accepts or rejects it. With a
//! secret, there is a second round, so that both can prove that they have it:
//!
//! ```text
//! Hello(nonce)  ─────►
//!               ◄─────  Challenge(nonce)
//! Hello(proof)  ─────►
//!               ◄─────  Accepted(proof)
//! ```
//!
//! The called node proves nothing, and reveals nothing about itself, before the caller has given its proof.

use ringlog_base::NodeId;
use ringlog_peer::{Hello, HelloCredentials, HelloReply};
use ringlog_security::peers::{Nonce, PeerConnection, PeerEnd, PeerSecrets};

/// The settings by which a node authenticates other nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerAuthentication<'a> {
    /// `None` if the nodes of the cluster don't authenticate each other.
    pub(super) secrets: Option<&'a PeerSecrets>,
    /// Whether nodes without the secret are rejected. False while the first secret is rolled out to a running cluster.
    pub(super) is_required: bool,
}

impl PeerAuthentication<'_> {
    fn rejects_strangers(&self) -> bool {
        self.secrets.is_some() && self.is_required
    }
}

fn connection<'a>(hello: &'a Hello, caller_nonce: Nonce, called_nonce: Nonce) -> PeerConnection<'a> {
    let Hello { cluster_id, from: NodeId(from), to: NodeId(to), .. } = hello;
    PeerConnection { cluster_id, from: *from, to: *to, caller_nonce, called_nonce }
}

/// The handshake state of the node that has opened a connection.
pub(super) struct Caller<'a> {
    authentication: PeerAuthentication<'a>,
    /// The last `Hello` that this node has sent.
    hello: Hello,
    nonce: Option<Nonce>,
    challenge: Option<Nonce>,
}

/// The connecting node's next step in the handshake, after it has received a reply.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CallerStep {
    Send(Hello),
    Connected,
    Failed(String),
}

impl<'a> Caller<'a> {
    /// Begins a handshake, and also returns its first message. `new_nonce` must return unpredictable random bytes.
    pub(super) fn begin(
        authentication: PeerAuthentication<'a>,
        mut hello: Hello,
        new_nonce: impl FnOnce() -> Nonce,
    ) -> (Self, Hello) {
        let nonce = authentication.secrets.map(|_| new_nonce());
        hello.credentials = nonce.map_or(HelloCredentials::None, HelloCredentials::Nonce);
        (Caller { authentication, hello: hello.clone(), nonce, challenge: None }, hello)
    }

    pub(super) fn take_reply(&mut self, reply: HelloReply) -> CallerStep {
        let stranger = "the other node doesn't prove that it belongs to this cluster (peer.secret.file)";
        match (reply, self.authentication.secrets, self.nonce) {
            (HelloReply::Rejected(why), ..) => CallerStep::Failed(why.to_string()),
            (HelloReply::Challenge(theirs), Some(secrets), Some(nonce)) if self.challenge.is_none() => {
                self.challenge = Some(theirs);
                let proof = secrets.prove(PeerEnd::Caller, &connection(&self.hello, nonce, theirs));
                self.hello.credentials = HelloCredentials::Proof(proof);
                CallerStep::Send(self.hello.clone())
            }
            (HelloReply::Challenge(_), ..) => CallerStep::Failed("an unexpected challenge".to_owned()),
            (HelloReply::Accepted(proof), Some(secrets), Some(nonce)) => {
                let is_valid = proof.zip(self.challenge).is_some_and(|(proof, theirs)| {
                    secrets.verify(PeerEnd::Called, &connection(&self.hello, nonce, theirs), &proof)
                });
                match is_valid || !self.authentication.is_required {
                    true => CallerStep::Connected,
                    false => CallerStep::Failed(stranger.to_owned()),
                }
            }
            (HelloReply::Accepted(_), ..) => CallerStep::Connected,
        }
    }
}

/// The handshake state of the node that has accepted a connection.
pub(super) struct Called<'a> {
    authentication: PeerAuthentication<'a>,
    /// The nonces of the caller and of this node, after the first round.
    nonces: Option<(Nonce, Nonce)>,
}

impl<'a> Called<'a> {
    pub(super) fn new(authentication: PeerAuthentication<'a>) -> Self {
        Called { authentication, nonces: None }
    }

    /// Answers a `Hello`. `objection` returns why this isn't the node that the caller expects. The reason is revealed
    /// only to a caller that has proved that it knows the secret.
    pub(super) fn take_hello(
        &mut self,
        hello: &Hello,
        new_nonce: impl FnOnce() -> Nonce,
        objection: impl FnOnce(&Hello) -> Option<String>,
    ) -> HelloReply {
        let rejected = |why: &str| HelloReply::Rejected(why.into());
        let proof = match (&hello.credentials, self.authentication.secrets, self.nonces) {
            (HelloCredentials::Nonce(theirs), Some(_), None) => {
                let nonce = new_nonce();
                self.nonces = Some((*theirs, nonce));
                return HelloReply::Challenge(nonce);
            }
            (HelloCredentials::Proof(proof), Some(secrets), Some((theirs, ours))) => {
                let connection = connection(hello, theirs, ours);
                if !secrets.verify(PeerEnd::Caller, &connection, proof) {
                    return rejected("the secret in peer.secret.file is another one here");
                }
                Some(secrets.prove(PeerEnd::Called, &connection))
            }
            _ if self.authentication.rejects_strangers() => {
                return rejected(
                    "this node needs proof that others belong to its cluster (peer.secret.file)",
                );
            }
            _ => None,
        };
        match objection(hello) {
            Some(why) => rejected(&why),
            None => HelloReply::Accepted(proof),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "the secret that all nodes have got";

    fn hello() -> Hello {
        let credentials = HelloCredentials::None;
        Hello {
            cluster_id: "c".into(),
            from: NodeId(1),
            to: NodeId(2),
            credentials,
            profile: ringlog_peer::NodeProfile::UNNAMED,
            started_ms: 0,
        }
    }

    /// Runs a handshake between two nodes. Returns the caller's result, and the replies of the called node.
    fn introduce(
        caller: PeerAuthentication<'_>,
        called: PeerAuthentication<'_>,
    ) -> (Result<(), String>, Vec<HelloReply>) {
        let (mut caller, mut message) = Caller::begin(caller, hello(), || [1; 32]);
        let (mut called, mut replies) = (Called::new(called), Vec::new());
        loop {
            let reply = called.take_hello(&message, || [2; 32], |_| None);
            replies.push(reply.clone());
            match caller.take_reply(reply) {
                CallerStep::Send(next) => message = next,
                CallerStep::Connected => return (Ok(()), replies),
                CallerStep::Failed(why) => return (Err(why), replies),
            }
        }
    }

    #[test]
    fn only_nodes_with_the_secret_connect() {
        let (ours, theirs) =
            (PeerSecrets::parse(SECRET), PeerSecrets::parse("another secret that is long enough"));
        let (ours, theirs) = (ours.unwrap(), theirs.unwrap());
        let node = |secrets, is_required| PeerAuthentication { secrets, is_required };
        let strict = node(Some(&ours), true);
        let lenient = node(Some(&ours), false);
        let (without, stranger) = (node(None, true), node(Some(&theirs), true));
        for (caller, called, connects) in [
            (without, without, true),
            (strict, strict, true),
            (strict, stranger, false),
            (stranger, strict, false),
            (strict, without, false),
            (without, strict, false),
            // A running cluster gets its first secret one node at a time.
            (lenient, without, true),
            (without, lenient, true),
            (lenient, strict, true),
            (strict, lenient, true),
        ] {
            let (outcome, replies) = introduce(caller, called);
            assert_eq!(outcome.is_ok(), connects, "{caller:?} calls {called:?}: {outcome:?} {replies:?}");
        }
    }

    #[test]
    fn a_stranger_learns_nothing_about_the_node() {
        let secrets = PeerSecrets::parse(SECRET).unwrap();
        let authentication = PeerAuthentication { secrets: Some(&secrets), is_required: true };
        let wrong = Hello { credentials: HelloCredentials::Proof([0; 32]), ..hello() };
        let nonce = Hello { credentials: HelloCredentials::Nonce([0; 32]), ..hello() };
        let rounds =
            [vec![hello()], vec![wrong.clone()], vec![nonce.clone(), wrong], vec![nonce.clone(), nonce]];
        for messages in &rounds {
            let mut called = Called::new(authentication);
            for message in messages {
                let reply = called.take_hello(message, || [2; 32], |_| panic!("it isn't even looked at"));
                assert!(!matches!(reply, HelloReply::Accepted(_)), "{reply:?}");
            }
        }
    }
}
