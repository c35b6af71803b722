//! Authentication between the nodes of a cluster, by a shared secret.
//!
//! Both ends of a connection choose a random nonce, and prove with an HMAC over both nonces that they have the secret.
//! The secret itself never crosses the network, and a recorded proof can't be replayed on another connection.

use aws_lc_rs::hmac;
use std::fmt;

/// Length of a nonce, and of a proof.
pub const NONCE_BYTES: usize = 32;

/// Minimum length of a secret. An attacker who records a connection could guess a shorter secret by brute force.
const SECRET_CHARS_MIN: usize = 32;

pub type Nonce = [u8; NONCE_BYTES];

/// The HMAC-SHA-256 with which an end of a connection proves that it has the secret.
pub type Proof = [u8; NONCE_BYTES];

/// The end of a connection that gives a proof. The two ends give different proofs, so an attacker can't reflect a proof
/// to its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum PeerEnd {
    /// The node that has opened the connection.
    Caller = 1,
    Called = 2,
}

/// The facts about a connection that both nodes know. Each proof covers all of these fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerConnection<'a> {
    pub cluster_id: &'a str,
    /// Node ID of the caller.
    pub from: i32,
    /// The node ID that the caller expects at the other end.
    pub to: i32,
    pub caller_nonce: Nonce,
    pub called_nonce: Nonce,
}

/// The secrets of this node's cluster. There may be several while a secret is being replaced.
pub struct PeerSecrets(Vec<hmac::Key>);

impl fmt::Debug for PeerSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerSecrets({})", self.0.len())
    }
}

impl PeerSecrets {
    /// Parses one secret per line, without comments. This node proves that it has the first secret, and accepts proofs for any of the
    /// secrets.
    ///
    /// # Errors
    /// A description of the problem, which never includes a secret.
    pub fn parse(text: &str) -> Result<Self, String> {
        let is_comment = |line: &str| ["#", "// ", "; "].iter().any(|start| line.starts_with(start));
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !is_comment(line));
        let key = |secret: &str| match ringlog_conf::text::check(secret)
            .map_err(|why| format!("a secret {why}"))?
            .len()
        {
            SECRET_CHARS_MIN.. => Ok(hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes())),
            _ => Err(format!("a secret must have at least {SECRET_CHARS_MIN} characters")),
        };
        let keys = lines.map(key).collect::<Result<Vec<_>, _>>()?;
        if keys.is_empty() {
            Err("it has no secret; a line that begins with # is a comment".to_owned())
        } else {
            Ok(PeerSecrets(keys))
        }
    }

    /// Proves that this node has the first secret.
    #[must_use]
    pub fn prove(&self, end: PeerEnd, connection: &PeerConnection<'_>) -> Proof {
        let tag = hmac::sign(&self.0[0], &message(end, connection));
        tag.as_ref().try_into().expect("an HMAC-SHA-256 has 32 bytes")
    }

    /// Whether the other end has proved that it has one of the secrets. Takes the same time for every wrong proof.
    #[must_use]
    pub fn verify(&self, end: PeerEnd, connection: &PeerConnection<'_>, proof: &Proof) -> bool {
        let message = message(end, connection);
        self.0.iter().any(|key| hmac::verify(key, &message, proof).is_ok())
    }
}

fn message(end: PeerEnd, connection: &PeerConnection<'_>) -> Vec<u8> {
    let PeerConnection { cluster_id, from, to, caller_nonce, called_nonce } = connection;
    // All parts but the last have a fixed length, so different connections never give the same message.
    let mut message = vec![end as u8];
    message.extend_from_slice(caller_nonce);
    message.extend_from_slice(called_nonce);
    message.extend_from_slice(&from.to_be_bytes());
    message.extend_from_slice(&to.to_be_bytes());
    message.extend_from_slice(cluster_id.as_bytes());
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "an old secret with 32 characters";
    const NEW: &str = "a new secret with 32 characters.";

    fn secrets(text: &str) -> PeerSecrets {
        PeerSecrets::parse(text).unwrap()
    }

    fn connection() -> PeerConnection<'static> {
        PeerConnection { cluster_id: "c", from: 1, to: 2, caller_nonce: [3; 32], called_nonce: [4; 32] }
    }

    #[test]
    fn a_proof_counts_for_one_end_of_one_connection() {
        let (node, proved) = (secrets(OLD), connection());
        let proof = node.prove(PeerEnd::Caller, &proved);
        assert!(secrets(OLD).verify(PeerEnd::Caller, &proved, &proof));
        assert!(!node.verify(PeerEnd::Called, &proved, &proof), "a proof can't be sent back");
        for other in [
            PeerConnection { cluster_id: "d", ..proved },
            PeerConnection { from: 2, ..proved },
            PeerConnection { to: 1, ..proved },
            PeerConnection { caller_nonce: [4; 32], called_nonce: [3; 32], ..proved },
        ] {
            assert!(!node.verify(PeerEnd::Caller, &other, &proof), "{other:?}");
        }
        assert!(!secrets(NEW).verify(PeerEnd::Caller, &proved, &proof));
    }

    #[test]
    fn a_secret_can_be_replaced_one_node_at_a_time() {
        // The steps of a secret rotation: each node first accepts the new secret, then uses it, then drops the old
        // secret.
        let steps = [OLD.to_owned(), format!("{OLD}\n{NEW}"), format!("{NEW}\n\n{OLD}\n"), NEW.to_owned()];
        for pair in steps.windows(2) {
            let (before, after) = (secrets(&pair[0]), secrets(&pair[1]));
            for (one, other) in [(&before, &after), (&after, &before)] {
                let proof = one.prove(PeerEnd::Called, &connection());
                assert!(other.verify(PeerEnd::Called, &connection(), &proof), "{pair:?}");
            }
        }
    }

    #[test]
    fn unusable_secrets_are_rejected_and_none_is_shown() {
        assert_eq!(
            PeerSecrets::parse(" \n").unwrap_err(),
            "it has no secret; a line that begins with # is a comment"
        );
        assert!(!PeerSecrets::parse("short").unwrap_err().contains("short"));
        assert_eq!(format!("{:?}", secrets(OLD)), "PeerSecrets(1)");
    }
}
