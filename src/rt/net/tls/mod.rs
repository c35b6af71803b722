//! TLS between a socket and the framing, by rustls (`docs/internals/design/security.md`).
//!
//! | file | duty |
//! |---|---|
//! | `conf`, `client_conf`, `peers` | the configurations of listeners, of clients, and between nodes |
//! | `key_stores` | keys and certificates from files in the formats PEM, PKCS#12 and JKS |
//! | `trust`, `verifier`, `version_1` | which certificates are accepted |
//! | `session`, `socket` | the session of one connection, without I/O and over its socket |
//! | `handshakes` | limits on unfinished handshakes |
//! | `errors`, `refusals` | what went wrong, for operators |

mod certificate;
pub(super) mod client_conf;
pub(super) mod conf;
mod errors;
pub(super) mod handshakes;
pub(super) mod key_stores;
pub(super) mod peers;
mod refusals;
pub(super) mod session;
pub(super) mod socket;
pub(super) mod trust;
mod verifier;
mod version_1;
