//! Authenticates clients on SASL listeners. `SaslSession` is the state machine, and `logins` checks the
//! credentials. This file continues the requests with the results, and delays the responses to failed logins.

use super::Requests;
use super::connection::Ticket;
use bytes::Bytes;
use ringlog_api::{Client, PlanContinuation, RequestHeader, is_served};
use ringlog_audit::{Author, Entry};
use ringlog_base::memory::Holder;
use ringlog_conf::Listener;
use ringlog_io::World;
use ringlog_metrics::DisconnectReason;
use ringlog_security::delegation::TokenKeys;
use ringlog_security::sasl::{Handshake, Revocation, SaslOutcome, SaslSession, SaslStep};
use ringlog_security::{Principal, SubjectRules};
use ringlog_shard_context::outbox::Outbox;
use ringlog_wire::Str;
use std::cell::{Cell, Ref, RefCell};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

/// How long the response to a failed login is delayed (row 125 of `docs/internals/kafka-behaviour.md`).
const REFUSAL_DELAY: Duration = Duration::from_millis(300);

/// How long a new client has to authenticate. Clients give up after the same time (`request.timeout.ms`).
const AUTHENTICATION_MAX: Duration = Duration::from_secs(30);

/// Largest frame of a client that hasn't authenticated. Apache Kafka accepts 512 KiB, with which unauthenticated
/// clients could use up the receive buffers.
const FRAME_BYTES_MAX: usize = 32 * 1024;

/// Like `FRAME_BYTES_MAX`, on a listener that accepts bearer tokens. The rest is for the header and SASL extensions.
const TOKEN_FRAME_BYTES_MAX: usize = ringlog_security::sasl::TOKEN_BYTES_MAX + 4 * 1024;

/// The API key of SaslAuthenticate. Bare SASL messages, which have no request header, are counted under this key.
const SASL_AUTHENTICATE: i16 = 36;

/// Who the client of a connection is.
pub(super) struct Identity {
    client: RefCell<Rc<Client>>,
    /// `None` on a listener without SASL.
    session: Option<RefCell<SaslSession>>,
    /// When the authentication in progress must have succeeded.
    deadline: Cell<Duration>,
    /// The rules that turn the client's certificate into its principal. `None` once they were applied, or if the
    /// listener asks for no certificates.
    subject_rules: Cell<Option<Rc<SubjectRules>>>,
}

impl Identity {
    pub(super) fn new(
        client: Client,
        listener: &Listener,
        subject_rules: Option<Rc<SubjectRules>>,
        now: Duration,
    ) -> Self {
        Identity {
            client: RefCell::new(Rc::new(client)),
            session: listener.sasl.as_ref().map(|settings| RefCell::new(SaslSession::new(settings))),
            deadline: Cell::new(now + AUTHENTICATION_MAX),
            subject_rules: Cell::new(subject_rules),
        }
    }

    /// The identity of a broker's console. The console uses no listener, so it gets the addresses of an advertised
    /// listener.
    pub(super) fn console(principal: Principal, host: Str, listeners: &[Listener]) -> Self {
        let advertised = listeners.iter().find(|listener| listener.advertised.is_some());
        let listener = advertised.map_or("", |listener| &listener.name);
        let client = Client { principal, ..Client::anonymous(host, listener) };
        Identity {
            client: RefCell::new(Rc::new(client)),
            session: None,
            deadline: Cell::default(),
            subject_rules: Cell::default(),
        }
    }

    fn set_principal(&self, principal: Principal, has_delegation_token: bool) {
        let client = Client { principal, has_delegation_token, ..(**self.client()).clone() };
        self.client.replace(Rc::new(client));
    }

    /// Takes the principal from the client's certificate, if it authenticates by that. The certificate is known when
    /// the first frame has arrived.
    ///
    /// # Errors
    /// The connection has to be closed, for this reason.
    pub(super) fn take_certificate(
        &self,
        certificate: impl FnOnce() -> Option<Vec<u8>>,
    ) -> Result<(), &'static str> {
        let Some(rules) = self.subject_rules.take() else { return Ok(()) };
        let Some(certificate) = certificate() else { return Ok(()) };
        let reason = "no rule of ssl.principal.mapping.rules matches the client's certificate";
        self.set_principal(rules.principal(&certificate).ok_or(reason)?, false);
        Ok(())
    }

    pub(super) fn client(&self) -> Ref<'_, Rc<Client>> {
        self.client.borrow()
    }

    /// Who pays for the client's connection and buffers. Clients that don't log in differ only by their addresses.
    pub(super) fn payer(&self) -> Holder {
        let client = self.client();
        Holder::named(if client.principal == Principal::ANONYMOUS {
            &client.host
        } else {
            client.principal.as_str()
        })
    }

    /// Whether the client may send ordinary requests.
    pub(super) fn is_known(&self) -> bool {
        self.session.as_ref().is_none_or(|session| session.borrow().is_open())
    }

    /// The maximum size of the next frame, and how long to wait for it, given the limits for clients that have
    /// authenticated.
    pub(super) fn frame_limits(&self, limits: (usize, Duration), now: Duration) -> (usize, Duration) {
        if self.is_known() {
            return limits;
        }
        let accepts_tokens = self.session.as_ref().is_some_and(|session| session.borrow().accepts_tokens());
        let bytes_max = if accepts_tokens { TOKEN_FRAME_BYTES_MAX } else { FRAME_BYTES_MAX };
        (limits.0.min(bytes_max), self.deadline.get().saturating_sub(now))
    }

    /// A stand-in header for a bare SASL message, which has no request header.
    pub(super) fn header_of_bare_message(&self) -> Option<RequestHeader> {
        let session = self.session.as_ref()?;
        session.borrow().expects_bare_message().then(|| RequestHeader {
            api_key: SASL_AUTHENTICATE,
            version: 0,
            correlation_id: 0,
            bytes: 0,
            client_id: None,
            client: self.client().clone(),
        })
    }

    /// Checks whether the client may send this request now. `Runtime::turn_start` is too early for this check: a shard
    /// that was preempted also receives requests that were sent long after the start of its event-loop iteration.
    ///
    /// # Errors
    /// The connection has to be closed, for this reason.
    pub(super) fn admit(&self, header: &RequestHeader, world: &World) -> Result<(), &'static str> {
        let Some(session) = &self.session else { return Ok(()) };
        let RequestHeader { api_key, version, .. } = *header;
        session.borrow_mut().admit(api_key, is_served(api_key, version), world.mono())
    }

    /// Begins an authentication. `version` is that of the request.
    pub(super) fn shake_hands(&self, mechanism: &str, version: i16, now: Duration) -> Handshake {
        let Some(session) = &self.session else { return Handshake::unexpected() };
        if self.is_known() {
            self.deadline.set(now + AUTHENTICATION_MAX);
        }
        session.borrow_mut().shake_hands(mechanism, version)
    }

    /// Continues an authentication.
    pub(super) fn step(&self, step: impl FnOnce(&mut SaslSession) -> SaslStep) -> SaslStep {
        let Some(session) = &self.session else { return SaslStep::Outcome(SaslOutcome::Unexpected) };
        let mut session = session.borrow_mut();
        let step = step(&mut session);
        if let (SaslStep::Outcome(SaslOutcome::Authenticated { .. }), Some(principal)) =
            (&step, session.principal())
        {
            self.set_principal(principal, session.has_delegation_token());
        }
        step
    }

    /// Why the bearer token that the client has just sent is invalid; `None` if it isn't invalid.
    pub(super) fn token_problem(&self) -> Option<&'static str> {
        self.session.as_ref()?.borrow().token_problem()
    }

    pub(super) fn is_revoked(&self, revocation: &Revocation) -> bool {
        self.session.as_ref().is_some_and(|session| session.borrow().is_revoked(revocation))
    }

    /// The mechanism and the user of the latest authentication, for the log.
    pub(super) fn attempt(&self) -> String {
        self.session.as_ref().map(|session| session.borrow().attempt()).unwrap_or_default()
    }
}

/// Omits the authentication state from debug output.
impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.client, f)
    }
}

impl Requests {
    /// Processes a client's SASL message, and continues the request when the result is known.
    pub(super) fn authenticate(
        self: &Rc<Self>,
        ticket: Ticket,
        message: &[u8],
        then: PlanContinuation<SaslOutcome>,
        out: &mut Outbox,
    ) {
        let check = match self.logins.take_message(ticket.identity(), message) {
            SaslStep::Outcome(outcome) => return self.resume(ticket, then, outcome, out),
            SaslStep::CheckPassword(check) => check,
        };
        let this = self.clone();
        self.node.world().spawn(async move {
            let (host, gone) = (ticket.connection.host(), ticket.connection.abandoned());
            let Some((check, matches)) = this.logins.check_password(check, &host, gone).await else { return };
            let now = this.node.world().mono();
            if let SaslStep::Outcome(outcome) = ticket.identity().step(|it| it.conclude(check, matches, now))
            {
                this.node.with_outbox(|out| this.resume(ticket, then, outcome, out));
            }
        });
    }

    /// Derives the keys of a new delegation token on another thread, and then continues the request.
    pub(super) fn derive_token_keys(
        self: &Rc<Self>,
        ticket: Ticket,
        hmac: Bytes,
        then: PlanContinuation<TokenKeys>,
    ) {
        let Some(keys) = self.logins.derive_token_keys(hmac) else {
            let reason = "too many clients wait for delegation tokens";
            return ticket.close_connection(&self.node, DisconnectReason::Unanswerable, reason);
        };
        let this = self.clone();
        self.node.world().spawn(async move {
            let keys = keys.await;
            this.node.with_outbox(|out| this.resume(ticket, then, keys, out));
        });
    }

    /// Sends the last response to a client that can't be authenticated, and closes the connection.
    pub(super) fn refuse(self: &Rc<Self>, ticket: Ticket, frame: Vec<Bytes>) {
        let (node, identity) = (self.node.clone(), ticket.identity());
        let user = identity.session.as_ref().and_then(|session| session.borrow().tried_user());
        let author = Author { user: user.unwrap_or_default(), ..super::audit::author_of(&ticket.request) };
        let why = identity.token_problem().map_or_else(|| identity.attempt(), str::to_owned);
        node.audit([Entry::failed_login(&identity.client().listener, &why).by(&author)]);
        self.node.world().spawn(async move {
            node.world().sleep(REFUSAL_DELAY).await;
            let reason = format!("authentication has failed ({})", ticket.identity().attempt());
            ticket.connection.report_end(&node, DisconnectReason::Unauthenticated, &reason);
            ticket.connection.end_after_responses();
            ticket.answer(frame);
        });
    }
}
