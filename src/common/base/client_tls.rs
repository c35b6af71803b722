//! What a client needs for TLS, without any reference to a file.

use std::fmt;

/// A broker gets this from the administrator who creates a mirror, so it never reads a file on a client's behalf.
#[derive(Clone, PartialEq, Eq)]
pub struct ClientTls {
    /// The trusted certificates, as PEM.
    pub trusted: String,
    /// The client's private key and its certificate chain, as PEM; empty if servers don't ask for a certificate.
    pub identity: String,
    /// Whether a server's certificate has to name the host.
    pub verifies_host: bool,
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}
