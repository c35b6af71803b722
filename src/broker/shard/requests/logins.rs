//! Checks the credentials of clients and of operators, who log in with the same credentials as clients. Passwords are
//! checked on another thread.

use super::authentication::Identity;
use super::password_queue::PasswordQueue;
use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_api::Client;
use ringlog_audit::{Author, Entry};
use ringlog_base::SortedMap;
use ringlog_base::limits::USER_BYTES_MAX;
use ringlog_cluster::Endpoint;
use ringlog_conf::{HttpListener, Listener, PUBLISHED_KEY, SecurityProtocol};
use ringlog_io::Stream;
use ringlog_peer::query::{OperatorProof, OperatorRefusal};
use ringlog_security::acl::Authorizer;
use ringlog_security::acl::Sight;
use ringlog_security::delegation::{IssuedTokens, TokenKeys};
use ringlog_security::sasl::{HttpLogin, LoginContext, PasswordCheck, RecentLogins, SaslStep, TokenVerifier};
use ringlog_security::{Principal, SubjectRules};
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::Str;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

/// Maximum number of delegation tokens whose keys wait to be derived. The same thread checks passwords, so a long queue
/// would block logins.
const TOKEN_DERIVATIONS_MAX: usize = 50;

/// The verifiers of clients' bearer tokens, by listener name. Each is replaced when its authorization server has new keys.
pub type TokenVerifiers = SortedMap<String, Arc<ArcSwap<TokenVerifier>>>;

pub struct Logins {
    node: Rc<NodeContext>,
    token_verifiers: TokenVerifiers,
    /// The rules that map certificates to principals, for each listener with certificate authentication.
    subject_rules: Vec<Option<Rc<SubjectRules>>>,
    /// `None` before the first login with a password.
    recent: RefCell<Option<RecentLogins>>,
    password_queue: PasswordQueue,
    /// Each delegation token whose keys are being derived has a clone.
    token_derivations: Rc<()>,
}

/// The rules for a listener's client certificates. A SASL listener has no rules, because SASL decides who the client
/// is.
fn subject_rules(listener: &Listener) -> Option<Rc<SubjectRules>> {
    let tls = listener.tls.as_ref().filter(|_| listener.protocol == SecurityProtocol::Ssl)?;
    Some(Rc::new(SubjectRules::parse(&tls.principal_rules).expect("checked before the shards started")))
}

/// A principal for the log, without the bytes that no user's name can have. The log escapes the text.
fn shortened(principal: &Principal) -> &str {
    let text = principal.as_str();
    &text[..text.floor_char_boundary(text.len() - principal.name().len() + USER_BYTES_MAX)]
}

impl Logins {
    pub(super) fn new(node: Rc<NodeContext>, token_verifiers: TokenVerifiers) -> Self {
        let subject_rules = node.conf().net.listeners.iter().map(subject_rules).collect();
        let (recent, password_queue, token_derivations) = Default::default();
        Logins { node, token_verifiers, subject_rules, recent, password_queue, token_derivations }
    }

    /// `None` if the listener accepts no bearer tokens.
    fn token_verifier(&self, listener: &str) -> Option<Arc<TokenVerifier>> {
        self.token_verifiers.get(listener).map(|verifier| verifier.load_full())
    }

    /// The identity of a client that has just connected to the listener with this number.
    pub(super) fn new_identity(&self, host: Str, stream: &dyn Stream, listener: usize) -> Identity {
        let (rules, now) = (self.subject_rules[listener].clone(), self.node.world().turn_start());
        let listener = &self.node.conf().net.listeners[listener];
        let own_endpoint = self.own_endpoint(&host, stream, listener);
        Identity::new(
            Client { own_endpoint, ..Client::anonymous(host, &listener.name) },
            listener,
            rules,
            now,
        )
    }

    fn own_endpoint(&self, host: &str, stream: &dyn Stream, listener: &Listener) -> Option<Endpoint> {
        let (_, port) = listener.advertised.as_ref().filter(|_| listener.follows_arrival)?;
        let (cluster, network) = (self.node.view().read(), self.node.conf().net.own_network);
        let published = self.node.settings(&cluster).value(PUBLISHED_KEY);
        let (host, port) = network.address_for(host.parse().ok()?, stream.local_ip()?, *port, published);
        Some(Endpoint { listener: listener.name.as_str().into(), host: host.as_str().into(), port })
    }

    /// Whether a user must not log in on this listener, because some broker restricts it to other listeners.
    fn is_barred(&self, user: &str, listener: &str) -> bool {
        let initial = &self.node.conf().initial;
        match initial.users.iter().any(|it| it.name == user) {
            true => initial.bars(user, listener),
            false => self.node.view().read().is_user_limited(user),
        }
    }

    /// Processes a client's SASL message.
    pub(super) fn take_message(&self, identity: &Identity, message: &[u8]) -> SaslStep {
        let world = self.node.world();
        let listener = identity.client().listener.clone();
        let tokens = self.token_verifier(&listener);
        let cluster = self.node.view().read();
        let secret = self.node.conf().delegation_tokens.secret.as_ref();
        let context = LoginContext {
            users: cluster.users(),
            is_barred: &|user| self.is_barred(user, &listener),
            tokens: tokens.as_deref(),
            delegation_tokens: secret
                .map(|secret| IssuedTokens { secret, tokens: cluster.delegation_tokens() }),
            random: world.secret(),
            now: world.mono(),
            wall_ms: world.wall_ms(),
        };
        let step = identity.step(|session| session.take(message, &context));
        drop(cluster);
        if let Some(reason) = identity.token_problem()
            && let Some(suppressed) = self.node.may_log("token")
        {
            let client = identity.client().clone();
            tracing::info!(host = &*client.host, reason, suppressed, "a client's bearer token is invalid");
        }
        step
    }

    /// Whether the same login has succeeded recently. These clients are served even while an attacker fills the queue
    /// with password guesses.
    fn has_succeeded_recently(&self, check: &PasswordCheck) -> bool {
        let world = self.node.world();
        let mut logins = self.recent.borrow_mut();
        let logins = logins.get_or_insert_with(|| RecentLogins::new(world.secret()));
        check.fingerprint(logins.key()).is_some_and(|login| logins.contains(login, world.mono()))
    }

    /// Checks a password that a client at `host` has sent, on another thread if necessary. `None` if `gone` completes
    /// before the check has begun.
    pub(super) async fn check_password(
        &self,
        check: PasswordCheck,
        host: &str,
        gone: impl Future<Output = ()>,
    ) -> Option<(PasswordCheck, bool)> {
        if self.has_succeeded_recently(&check) {
            return Some((check, true));
        }
        let give_up = async {
            gone.await;
            None
        };
        let _turn =
            or(give_up, async { Some(self.password_queue.wait_for_turn(host, check.user()).await) }).await?;
        // Another client may have logged in with the same password while this check waited in the queue.
        if self.has_succeeded_recently(&check) {
            return Some((check, true));
        }
        let world = self.node.world();
        let (check, matches) = world
            .compute(move || {
                let matches = check.run();
                (check, matches)
            })
            .await;
        if let (true, Some(logins)) = (matches, &mut *self.recent.borrow_mut())
            && let Some(login) = check.fingerprint(logins.key())
        {
            logins.insert(login, world.mono());
        }
        Some((check, matches))
    }

    /// Derives the keys of a new delegation token on another thread. `None` if too many derivations wait.
    pub(super) fn derive_token_keys(&self, hmac: Bytes) -> Option<impl Future<Output = TokenKeys> + use<>> {
        let waiting = Rc::strong_count(&self.token_derivations) - 1;
        let (counted, node) = (self.token_derivations.clone(), self.node.clone());
        (waiting < TOKEN_DERIVATIONS_MAX).then_some(async move {
            let _counted = counted;
            node.world().compute(move || TokenKeys::derive(&hmac)).await
        })
    }

    pub async fn log_in_operator(
        &self,
        at: HttpListener,
        proof: &OperatorProof,
        host: &str,
    ) -> Result<(Principal, Sight), OperatorRefusal> {
        let mut claimed = None;
        let outcome = self.authenticate_operator(at, proof, host, &mut claimed).await;
        let cluster = self.node.view().read();
        if let Err(OperatorRefusal::Unknown(reason)) = outcome {
            // An unknown name isn't logged: it may be a password typed into the wrong field.
            let principal =
                claimed.as_ref().filter(|it| cluster.users().contains_key(it.name())).map(Principal::as_str);
            self.node.audit([Entry::failed_login(at.key(), reason).by(&Author::new(
                principal.unwrap_or_default(),
                host,
                "",
            ))]);
            if let Some(suppressed) = self.node.may_log("operator") {
                let principal = claimed.as_ref().map(shortened);
                let listener = at.key();
                tracing::info!(target: "authorizer", principal, host, reason, suppressed, "refused a login at {listener}");
            }
        }
        let (principal, acls) = (outcome?, cluster.acls());
        let settings = self.node.conf().authorizer.as_ref().ok_or(OperatorRefusal::Unavailable)?;
        let sight = Sight::of(&Authorizer { settings, acls, principal: &principal, host });
        Ok((principal, sight))
    }

    /// Sets `claimed` to the user whose password the client has tried. That user may not exist.
    async fn authenticate_operator(
        &self,
        at: HttpListener,
        proof: &OperatorProof,
        host: &str,
        claimed: &mut Option<Principal>,
    ) -> Result<Principal, OperatorRefusal> {
        use OperatorRefusal::{Unavailable, Unknown};
        let net = &self.node.conf().net;
        // Until the broker has started, its metadata may lack the ACL that keeps somebody out.
        let settings = at.login(net).filter(|_| self.node.has_started()).ok_or(Unavailable)?;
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
                let tokens = self.token_verifier(&net.listeners[settings.listener].name);
                HttpLogin::read(header, users, tokens.as_deref(), self.node.world().wall_ms())
            }
        };
        match login.map_err(Unknown)? {
            HttpLogin::Token(user) => Ok(user),
            HttpLogin::Password(user, check) => {
                *claimed = Some(user.clone());
                let (_, matches) =
                    self.check_password(check, host, std::future::pending()).await.ok_or(Unavailable)?;
                let is_barred = self.is_barred(user.name(), &net.listeners[settings.listener].name);
                (matches && !is_barred).then_some(user).ok_or(Unknown("the user or the password is wrong"))
            }
        }
    }
}
