//! Requests from operators' pages, which don't arrive over a client connection. They are processed like a client's
//! requests, so the pages need no logic of their own, and ACLs apply. Operators log in with the same credentials as
//! clients.

use super::Requests;
use super::authentication::Identity;
use super::connection::Connection;
use crate::BrokerRuntime;
use bytes::Bytes;
use ringlog_base::Origin;
use ringlog_base::limits::USER_BYTES_MAX;
use ringlog_io::World;
use ringlog_peer::OperatorRequest;
use ringlog_peer::query::{OperatorProof, OperatorRefusal};
use ringlog_security::Principal;
use ringlog_security::acl::{AclOperation, Authorizer, CLUSTER_NAME, ResourceType};
use ringlog_security::sasl::HttpLogin;
use std::rc::Rc;

/// The placeholder that log lines show instead of a client address for requests from the admin pages.
pub(super) const PEER: &str = "console";

/// A principal for the log, without the bytes that no user's name can have. The log escapes the text.
fn shortened(principal: &Principal) -> &str {
    let text = principal.as_str();
    &text[..text.floor_char_boundary(text.len() - principal.name().len() + USER_BYTES_MAX)]
}

impl<B: BrokerRuntime> Requests<B> {
    pub(crate) async fn log_in_operator(
        &self,
        proof: &OperatorProof,
        host: &str,
    ) -> Result<Principal, OperatorRefusal> {
        let mut claimed = None;
        let outcome = self
            .authenticate_operator(proof, host, &mut claimed)
            .await
            .and_then(|user| self.authorize_operator(user, host));
        let (principal, reason) = match &outcome {
            Err(OperatorRefusal::Unknown(reason)) => (claimed.as_ref().map(shortened), *reason),
            Err(OperatorRefusal::Denied(user)) => {
                (Some(user.as_str()), "no ACL allows Describe on the cluster")
            }
            Ok(_) | Err(OperatorRefusal::Unavailable) => return outcome,
        };
        if let Some(suppressed) = self.node.may_log("operator") {
            tracing::info!(
                target: "authorizer", principal, host, reason, suppressed, "refused a login at admin.listen"
            );
        }
        outcome
    }

    /// Sets `claimed` to the user whose password the client has tried. That user may not exist.
    async fn authenticate_operator(
        &self,
        proof: &OperatorProof,
        host: &str,
        claimed: &mut Option<Principal>,
    ) -> Result<Principal, OperatorRefusal> {
        use OperatorRefusal::{Unavailable, Unknown};
        let net = &self.node.conf().net;
        // Until the broker has started, its metadata may lack the ACL that keeps somebody out.
        let settings = net.admin_login.filter(|_| self.node.has_started()).ok_or(Unavailable)?;
        let login = match proof {
            OperatorProof::Certificate(certificate) => {
                let rules = self.subject_rules[settings.listener].as_ref();
                let principal = rules.and_then(|rules| rules.principal(certificate));
                return principal
                    .ok_or(Unknown("no rule of ssl.principal.mapping.rules matches the certificate"));
            }
            OperatorProof::Header(header) => {
                let cluster = self.node.view().read();
                // The HTTP service passes on no password from a client that may not send one.
                let accepts_passwords = settings.accepts_passwords || settings.accepts_local_passwords;
                let users = accepts_passwords.then(|| cluster.users());
                let tokens = self.node.token_verifier(&net.listeners[settings.listener].name);
                HttpLogin::read(header, users, tokens.as_deref(), self.node.world().wall_ms())
            }
        };
        match login.map_err(Unknown)? {
            HttpLogin::Token(user) => Ok(user),
            HttpLogin::Password(user, check) => {
                *claimed = Some(user.clone());
                let (_, matches) =
                    self.check_password(check, host, std::future::pending()).await.ok_or(Unavailable)?;
                matches.then_some(user).ok_or(Unknown("the user or the password is wrong"))
            }
        }
    }

    /// Requires permission to describe the cluster. The admin pages list all topics and groups, as DescribeLogDirs and
    /// ListGroups do for users with that permission.
    fn authorize_operator(&self, principal: Principal, host: &str) -> Result<Principal, OperatorRefusal> {
        let cluster = self.node.view().read();
        let is_allowed = self.node.conf().authorizer.as_ref().is_some_and(|settings| {
            let authorizer = Authorizer { settings, acls: cluster.acls(), principal: &principal, host };
            authorizer.allows(AclOperation::Describe, ResourceType::Cluster, CLUSTER_NAME)
        });
        if is_allowed { Ok(principal) } else { Err(OperatorRefusal::Denied(principal)) }
    }

    /// Answers a request with its response frame, which is empty if the request has no response.
    pub(super) fn answer_operator(self: &Rc<Self>, from: Origin, request: OperatorRequest) {
        let OperatorRequest { principal, host, frame } = request;
        let listeners = &self.node.conf().net.listeners;
        // A node without listeners isn't a broker: it has no ACLs, and would allow everything.
        if listeners.is_empty() {
            let mut out = self.node.outbox();
            out.answer(from, Bytes::new());
            self.node.route(out);
            return;
        }
        let identity = Identity::console(principal, host, listeners);
        let connection = Connection::new(PEER.to_owned(), identity, &self.memory);
        let requests = self.clone();
        self.node.world().spawn(async move {
            let response = if requests.node.is_draining() {
                Bytes::new()
            } else {
                requests.answer_frame(&connection, frame).await
            };
            let mut out = requests.node.outbox();
            out.answer(from, response);
            requests.node.route(out);
        });
    }
}
