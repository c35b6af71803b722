//! The state machine of a connection to a SASL listener: which requests a client may send when, and the responses.
//!
//! The client may send ApiVersions once. It selects a mechanism with SaslHandshake (KIP-43). Then it sends the
//! mechanism's messages, each in a SaslAuthenticate request (KIP-152). After SaslHandshake version 0, the messages are
//! sent without request headers instead. Once the client has authenticated, all requests are served. If sessions have a
//! limited lifetime, the client re-authenticates on the same connection, as the same user and with the same mechanism
//! (KIP-368).

use super::bearer::{BearerLogin, INVALID_TOKEN};
use super::credential::{ScramMechanism, Users};
use super::password::{PasswordCheck, PlainLogin, wrong_password};
use super::revocation::{Account, Revocation};
use super::scram::{ScramExchange, named_account};
use super::token::TokenVerifier;
use super::{ProvenUser, Refusal, SaslMechanism};
use crate::Principal;
use crate::delegation::IssuedTokens;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use ringlog_base::ErrorCode;
use ringlog_conf::SaslSettings;
use ringlog_wire::Str;
use std::time::Duration;

const SASL_HANDSHAKE: i16 = 17;
const API_VERSIONS: i16 = 18;
const SASL_AUTHENTICATE: i16 = 36;

/// The minimum time between two re-authentications of a client, because each authentication is expensive
/// (`docs/internals/kafka-behaviour.md`, row 130).
const RENEWAL_PAUSE: Duration = Duration::from_secs(1);

/// The answer to a SaslHandshake request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handshake {
    /// UNSUPPORTED_SASL_MECHANISM (33) ends the connection.
    pub error: ErrorCode,
    /// The mechanisms that are enabled on the listener.
    pub mechanisms: Vec<&'static str>,
}

impl Handshake {
    /// The response if no authentication can begin now, or the listener doesn't use SASL.
    #[must_use]
    pub fn unexpected() -> Self {
        Handshake { error: ErrorCode::IllegalSaslState, mechanisms: Vec::new() }
    }
}

/// The answer to a client's message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SaslOutcome {
    /// The client has to send another message.
    Continue(Bytes),
    Authenticated {
        message: Bytes,
        /// When the client has to authenticate again; `None` for never.
        lifetime: Option<Duration>,
    },
    /// Authentication has failed. The text is for the client. The connection ends.
    Refused(String),
    /// The connection ends without an answer.
    Ended,
    /// No authentication is in progress.
    Unexpected,
}

/// What a client's message is checked against.
pub struct LoginContext<'a> {
    pub users: &'a Users,
    /// Returns true for a user that must not log in on this listener.
    pub is_barred: &'a dyn Fn(&str) -> bool,
    /// `None` if the listener doesn't accept bearer tokens.
    pub tokens: Option<&'a TokenVerifier>,
    /// `None` if there are no delegation tokens.
    pub delegation_tokens: Option<IssuedTokens<'a>>,
    /// Random bits that a client can't predict.
    pub random: [u8; 32],
    pub now: Duration,
    /// Milliseconds since 1970, used only to check the validity period of tokens.
    pub wall_ms: i64,
}

/// The next step after a client's message.
#[derive(Debug)]
pub enum SaslStep {
    Outcome(SaslOutcome),
    /// The caller must run this check, and pass the result to `SaslSession::conclude`.
    CheckPassword(PasswordCheck),
}

/// The last successful authentication.
struct Login {
    user: Str,
    by_delegation_token: bool,
    mechanism: SaslMechanism,
    expires: Option<Duration>,
}

enum Phase {
    /// The client hasn't selected a mechanism yet.
    New { knows_versions: bool },
    /// The client sends a mechanism's messages.
    Exchange {
        exchange: Exchange,
        /// Whether the messages come without a request header.
        bare: bool,
    },
    /// All requests are served, until the session expires.
    Open,
    /// Authentication has failed.
    Over,
}

enum Exchange {
    Plain,
    Scram(ScramMechanism),
    ScramProof(ScramMechanism, Box<ScramExchange>),
    Bearer,
    /// The client's token is invalid, for this reason. The client has been told, and must acknowledge the error.
    InvalidToken(&'static str),
    /// Authenticated clients can't change their mechanism.
    MechanismChanged,
}

/// The state of one connection.
pub struct SaslSession {
    /// The listener's mechanisms, each with the longest lifetime of its sessions.
    mechanisms: Vec<(SaslMechanism, Option<Duration>)>,
    /// The mechanism of the latest handshake; `None` if the listener lacks it.
    mechanism: Option<SaslMechanism>,
    /// The user or delegation token that the client last tried to log in as, whether or not it succeeded.
    account: Option<Account>,
    /// Whether `account` is a user that doesn't exist. Its name may be a password in the wrong field.
    is_unknown_user: bool,
    phase: Phase,
    login: Option<Login>,
    /// When the client last began to authenticate again.
    renewal: Option<Duration>,
    /// Whether the client's last handshake came too soon after `renewal`.
    is_hasty: bool,
}

impl SaslSession {
    #[must_use]
    pub fn new(settings: &SaslSettings) -> Self {
        let enabled = |mechanism: SaslMechanism| {
            let is_enabled = settings.mechanisms.iter().any(|name| name == mechanism.name());
            is_enabled.then(|| (mechanism, settings.session_max(mechanism.name())))
        };
        SaslSession {
            mechanisms: SaslMechanism::ALL.into_iter().filter_map(enabled).collect(),
            mechanism: None,
            account: None,
            is_unknown_user: false,
            phase: Phase::New { knows_versions: false },
            login: None,
            renewal: None,
            is_hasty: false,
        }
    }

    /// Whether the client may send ordinary requests.
    #[must_use]
    pub fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open)
    }

    /// Whether the client may authenticate with a bearer token, which can be much larger than other messages.
    #[must_use]
    pub fn accepts_tokens(&self) -> bool {
        self.mechanisms.iter().any(|(mechanism, _)| *mechanism == SaslMechanism::OauthBearer)
    }

    /// Whether the next frame is a message without a request header.
    #[must_use]
    pub fn expects_bare_message(&self) -> bool {
        matches!(self.phase, Phase::Exchange { bare: true, .. })
    }

    /// Checks that a request is allowed in the current state. `is_served` is false if the broker doesn't support the
    /// request's version; a client may repeat an ApiVersions request whose version was unsupported.
    ///
    /// # Errors
    /// The reason why the connection must be closed at once.
    pub fn admit(&mut self, api_key: i16, is_served: bool, now: Duration) -> Result<(), &'static str> {
        let is_expired = self.login.as_ref().and_then(|login| login.expires).is_some_and(|at| at <= now);
        if self.is_open() && api_key == SASL_HANDSHAKE && self.begins_renewal(now) {
            return Ok(());
        }
        match (&mut self.phase, api_key) {
            (Phase::New { .. }, SASL_HANDSHAKE) => Ok(()),
            (Phase::New { knows_versions }, API_VERSIONS) if !*knows_versions => {
                *knows_versions = is_served;
                Ok(())
            }
            (Phase::Exchange { .. }, SASL_AUTHENTICATE) => Ok(()),
            (Phase::Open, _) if is_expired => Err("the client hasn't authenticated again in time"),
            (Phase::Open, _) => Ok(()),
            _ => Err("the client hasn't authenticated"),
        }
    }

    /// Whether an authenticated client's SaslHandshake may begin a re-authentication, which requires `RENEWAL_PAUSE`
    /// since the previous one. If not, the handshake is treated like any other request, and needs an unexpired session.
    fn begins_renewal(&mut self, now: Duration) -> bool {
        self.is_hasty = self.renewal.is_some_and(|begun| now < begun + RENEWAL_PAUSE);
        if !self.is_hasty {
            self.renewal = Some(now);
        }
        !self.is_hasty
    }

    /// Begins an authentication with the mechanism that the client has selected. `version` is the SaslHandshake
    /// request's version.
    pub fn shake_hands(&mut self, mechanism: &str, version: i16) -> Handshake {
        let is_endless = self.login.as_ref().is_some_and(|login| login.expires.is_none());
        if self.is_open() && (is_endless || self.is_hasty) {
            return Handshake::unexpected();
        }
        let known = self.mechanisms.iter().map(|(mechanism, _)| *mechanism);
        let mechanisms = known.clone().map(SaslMechanism::name).collect();
        self.mechanism = known.clone().find(|known| known.name() == mechanism);
        let Some(chosen) = self.mechanism else {
            self.phase = Phase::Over;
            return Handshake { error: ErrorCode::UnsupportedSaslMechanism, mechanisms };
        };
        let exchange = match chosen {
            _ if self.login.as_ref().is_some_and(|login| login.mechanism != chosen) => {
                Exchange::MechanismChanged
            }
            SaslMechanism::Plain => Exchange::Plain,
            SaslMechanism::Scram(mechanism) => Exchange::Scram(mechanism),
            SaslMechanism::OauthBearer => Exchange::Bearer,
        };
        self.phase = Phase::Exchange { exchange, bare: version == 0 };
        Handshake { error: ErrorCode::None, mechanisms }
    }

    /// Processes the client's next message for the selected mechanism.
    pub fn take(&mut self, message: &[u8], context: &LoginContext<'_>) -> SaslStep {
        let LoginContext { random, now, .. } = *context;
        let (exchange, bare) = match std::mem::replace(&mut self.phase, Phase::Over) {
            Phase::Exchange { exchange, bare } => (exchange, bare),
            other => {
                self.phase = other;
                return SaslStep::Outcome(SaslOutcome::Unexpected);
            }
        };
        let outcome = match exchange {
            Exchange::MechanismChanged => SaslOutcome::Ended,
            Exchange::Plain => {
                let login = PlainLogin::read(message);
                let users = self
                    .set_account(login.as_ref().ok().map(|login| Account::new(&login.user, false)), context);
                match login.map(|login| login.check(users)) {
                    Ok(Some(check)) => return SaslStep::CheckPassword(check),
                    Ok(None) => self.refuse(wrong_password(), SaslMechanism::Plain),
                    Err(refusal) => self.refuse(refusal, SaslMechanism::Plain),
                }
            }
            Exchange::Scram(mechanism) => {
                let context =
                    &LoginContext { users: self.set_account(named_account(message), context), ..*context };
                let nonce = BASE64_STANDARD.encode(random);
                match ScramExchange::begin(mechanism, message, context, &nonce) {
                    Ok((next, challenge)) => {
                        let exchange = Exchange::ScramProof(mechanism, Box::new(next));
                        self.phase = Phase::Exchange { exchange, bare };
                        SaslOutcome::Continue(challenge)
                    }
                    Err(refusal) => self.refuse(refusal, SaslMechanism::Scram(mechanism)),
                }
            }
            Exchange::ScramProof(mechanism, exchange) => {
                self.end(exchange.finish(message), SaslMechanism::Scram(mechanism), now)
            }
            Exchange::Bearer => self.take_token(message, bare, context),
            Exchange::InvalidToken(_) => {
                self.refuse(Refusal::Explained(INVALID_TOKEN.to_owned()), SaslMechanism::OauthBearer)
            }
        };
        SaslStep::Outcome(outcome)
    }

    /// Returns the table in which to look up the account. It is empty for a barred user, which then looks unknown.
    fn set_account<'a>(&mut self, account: Option<Account>, context: &LoginContext<'a>) -> &'a Users {
        static NONE: Users = Users::new();
        let is_barred = matches!(&account, Some(Account::User(name)) if (context.is_barred)(name));
        let users = if is_barred { &NONE } else { context.users };
        self.is_unknown_user = matches!(&account, Some(Account::User(name)) if !users.contains_key(name));
        self.account = account;
        users
    }

    fn take_token(&mut self, message: &[u8], bare: bool, context: &LoginContext<'_>) -> SaslOutcome {
        let mechanism = SaslMechanism::OauthBearer;
        let login = match BearerLogin::read(message) {
            Ok(login) => login,
            Err(refusal) => return self.refuse(refusal, mechanism),
        };
        let verifier = context.tokens.ok_or("the listener doesn't accept tokens");
        match verifier.and_then(|verifier| verifier.verify(login.token, context.wall_ms)) {
            Ok(user) => {
                let result = login.conclude(&user).map(|name| {
                    let valid_until = Some(context.now + user.time_left);
                    (ProvenUser { name, valid_until, by_delegation_token: false }, Bytes::new())
                });
                self.end(result, mechanism, context.now)
            }
            Err(why) => {
                self.phase = Phase::Exchange { exchange: Exchange::InvalidToken(why), bare };
                SaslOutcome::Continue(Bytes::from_static(INVALID_TOKEN.as_bytes()))
            }
        }
    }

    /// Why the client's bearer token is invalid; kept until the client has replied to the refusal. The reason is for
    /// the operator's log, and is never sent to the client.
    #[must_use]
    pub fn token_problem(&self) -> Option<&'static str> {
        match self.phase {
            Phase::Exchange { exchange: Exchange::InvalidToken(why), .. } => Some(why),
            _ => None,
        }
    }

    /// Ends an authentication by password. `matches` is the result of the check.
    pub fn conclude(&mut self, check: PasswordCheck, matches: bool, now: Duration) -> SaslStep {
        let result = check.conclude(matches).map(|name| (ProvenUser::by_password(name), Bytes::new()));
        SaslStep::Outcome(self.end(result, SaslMechanism::Plain, now))
    }

    fn end(
        &mut self,
        result: Result<(ProvenUser, Bytes), Refusal>,
        mechanism: SaslMechanism,
        now: Duration,
    ) -> SaslOutcome {
        let (ProvenUser { name: user, valid_until, by_delegation_token }, message) = match result {
            Ok(authenticated) => authenticated,
            Err(refusal) => return self.refuse(refusal, mechanism),
        };
        if let Some(before) = self.login.as_ref().filter(|login| login.user != user) {
            return SaslOutcome::Refused(format!(
                "Cannot change principals during re-authentication from User.{}: User.{user}",
                before.user
            ));
        }
        // To clients, a lifetime of zero means that the session doesn't expire.
        let time_left = valid_until.map(|until| until.saturating_sub(now).max(Duration::from_millis(1)));
        let session_max =
            self.mechanisms.iter().find(|(known, _)| *known == mechanism).and_then(|(_, max)| *max);
        let lifetime = [session_max, time_left].into_iter().flatten().min();
        let expires = lifetime.map(|lifetime| now + lifetime);
        self.login = Some(Login { user, by_delegation_token, mechanism, expires });
        self.phase = Phase::Open;
        SaslOutcome::Authenticated { message, lifetime }
    }

    fn refuse(&self, refusal: Refusal, mechanism: SaslMechanism) -> SaslOutcome {
        let during = if self.login.is_some() { "re-authentication" } else { "authentication" };
        SaslOutcome::Refused(match refusal {
            Refusal::Explained(why) => why,
            Refusal::InvalidCredentials => format!(
                "Authentication failed during {during} due to invalid credentials with SASL mechanism {}",
                mechanism.name()
            ),
        })
    }

    /// Whether the connection has to end because its user or delegation token is revoked. This includes an
    /// authentication in progress, which still has a copy of the credential.
    #[must_use]
    pub fn is_revoked(&self, revocation: &Revocation) -> bool {
        self.account.as_ref().is_some_and(|account| revocation.covers(account))
    }

    /// Describes the latest authentication for the log: its mechanism, and the user or token that the client specified.
    /// A user that doesn't exist isn't named.
    #[must_use]
    pub fn attempt(&self) -> String {
        match (self.mechanism, &self.account) {
            (None, _) => "a mechanism that the listener doesn't have".to_owned(),
            (Some(mechanism), None) => format!("mechanism {}", mechanism.name()),
            (Some(mechanism), _) if self.is_unknown_user => {
                format!("mechanism {}, a user that doesn't exist", mechanism.name())
            }
            (Some(mechanism), Some(account)) => format!("mechanism {}, {account}", mechanism.name()),
        }
    }

    /// The principal that the client tried to log in as. `None` for an unknown name, which may be a password typed into
    /// the wrong field.
    #[must_use]
    pub fn tried_user(&self) -> Option<String> {
        match &self.account {
            Some(Account::User(name)) if !self.is_unknown_user => Some(Principal::user(name).to_string()),
            _ => None,
        }
    }

    /// The client's identity, once it has authenticated.
    #[must_use]
    pub fn principal(&self) -> Option<Principal> {
        self.login.as_ref().map(|login| Principal::user(&login.user))
    }

    /// Whether the client has authenticated by a delegation token.
    #[must_use]
    pub fn has_delegation_token(&self) -> bool {
        self.login.as_ref().is_some_and(|login| login.by_delegation_token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sasl::{ITERATIONS_MIN, ScramCredential};
    use ringlog_base::SortedMap;

    const METADATA: i16 = 3;
    const LIFETIME: Duration = Duration::from_secs(6);

    fn session(session_max: Option<Duration>) -> SaslSession {
        let mechanisms = ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"].map(str::to_owned).to_vec();
        SaslSession::new(&SaslSettings::new(mechanisms, |_| session_max))
    }

    fn users() -> Users {
        let user = |name: &'static str| {
            let (mechanism, password) = (ScramMechanism::Sha256, format!("{name}-secret"));
            let salt = Bytes::from_static(b"salt");
            let credential = ScramCredential::derive(mechanism, password.as_bytes(), salt, ITERATIONS_MIN);
            (name.into(), SortedMap::from([(mechanism, Box::new(credential))]))
        };
        Users::from(["alice", "bob"].map(user))
    }

    /// Sends a message, and runs the password check if the session requests it.
    fn send(session: &mut SaslSession, message: &str, now: Duration) -> SaslOutcome {
        let context = LoginContext {
            users: &users(),
            is_barred: &|_| false,
            tokens: None,
            delegation_tokens: None,
            random: [7; 32],
            now,
            wall_ms: 0,
        };
        let mut step = session.take(message.as_bytes(), &context);
        loop {
            step = match step {
                SaslStep::Outcome(outcome) => return outcome,
                SaslStep::CheckPassword(check) => {
                    let matches = check.run();
                    session.conclude(check, matches, now)
                }
            };
        }
    }

    fn log_in(session: &mut SaslSession, message: &str, now: Duration) -> SaslOutcome {
        assert_eq!(session.shake_hands("PLAIN", 1).error, ErrorCode::None);
        send(session, message, now)
    }

    fn refused(why: &str) -> SaslOutcome {
        SaslOutcome::Refused(why.to_owned())
    }

    #[test]
    fn plain_is_answered_as_by_kafka() {
        let wrong = "Authentication failed: Invalid username or password";
        let other =
            "Authentication failed: Client requested an authorization id that is different from username";
        for (message, why) in [
            ("\0alice\0wrong", wrong),
            ("\0nobody\0alice-secret", wrong),
            ("bob\0alice\0wrong", wrong),
            ("bob\0alice\0alice-secret", other),
            ("alice", "Invalid SASL/PLAIN response: expected 3 tokens, got 1"),
            ("\0alice\0alice-secret\0\0", "Invalid SASL/PLAIN response: expected 3 tokens, got 4"),
            ("\0alice\0", "Authentication failed: password not specified"),
            ("\0\0alice-secret", "Authentication failed: username not specified"),
        ] {
            let mut session = session(None);
            assert_eq!(log_in(&mut session, message, Duration::ZERO), refused(why), "{message:?}");
            assert!(session.admit(SASL_HANDSHAKE, true, Duration::ZERO).is_err(), "it is over");
        }
        for message in ["\0alice\0alice-secret", "alice\0alice\0alice-secret"] {
            let mut session = session(None);
            let outcome = log_in(&mut session, message, Duration::ZERO);
            assert_eq!(outcome, SaslOutcome::Authenticated { message: Bytes::new(), lifetime: None });
            assert_eq!(session.principal(), Some(Principal::user("alice")));
        }
    }

    #[test]
    fn nothing_else_is_admitted_before_authentication() {
        let now = Duration::ZERO;
        let mut session = session(None);
        for key in [METADATA, SASL_AUTHENTICATE] {
            assert!(session.admit(key, true, now).is_err(), "{key}");
        }
        assert!(session.admit(API_VERSIONS, false, now).is_ok(), "the client may try another version");
        assert!(session.admit(API_VERSIONS, true, now).is_ok());
        assert!(session.admit(API_VERSIONS, true, now).is_err(), "once is enough");
        assert!(session.admit(SASL_HANDSHAKE, true, now).is_ok());
        let handshake = session.shake_hands("SCRAM-SHA-256", 1);
        assert_eq!(handshake.mechanisms, ["PLAIN", "SCRAM-SHA-512", "SCRAM-SHA-256"]);
        for key in [METADATA, API_VERSIONS, SASL_HANDSHAKE] {
            assert!(session.admit(key, true, now).is_err(), "{key}");
        }
        assert!(session.admit(SASL_AUTHENTICATE, true, now).is_ok());
        let SaslOutcome::Continue(challenge) = send(&mut session, "n,,n=alice,r=abc", now) else { panic!() };
        assert!(challenge.starts_with(b"r=abcBwcHBwcH") && !session.is_open());
        let why = "Authentication failed during authentication due to invalid credentials with SASL mechanism \
                   SCRAM-SHA-256";
        assert_eq!(send(&mut session, "c=biws,r=abc,p=AAAA", now), refused(why));
        assert!(session.admit(SASL_AUTHENTICATE, true, now).is_err());
    }

    #[test]
    fn only_the_listeners_mechanisms_are_accepted_as_they_are_spelt() {
        for name in ["plain", "GSSAPI", ""] {
            let mut session = session(None);
            assert_eq!(session.shake_hands(name, 1).error, ErrorCode::UnsupportedSaslMechanism);
            assert!(session.admit(SASL_HANDSHAKE, true, Duration::ZERO).is_err());
        }
    }

    #[test]
    fn old_clients_send_bare_messages() {
        let mut session = session(None);
        session.shake_hands("SCRAM-SHA-256", 0);
        assert!(session.expects_bare_message());
        send(&mut session, "n,,n=alice,r=abc", Duration::ZERO);
        assert!(session.expects_bare_message());
    }

    #[test]
    fn without_a_lifetime_nobody_authenticates_twice() {
        let mut session = session(None);
        log_in(&mut session, "\0alice\0alice-secret", Duration::ZERO);
        assert!(session.admit(SASL_HANDSHAKE, true, Duration::MAX).is_ok());
        assert_eq!(session.shake_hands("PLAIN", 1), Handshake::unexpected());
        assert_eq!(send(&mut session, "\0bob\0bob-secret", Duration::ZERO), SaslOutcome::Unexpected);
        assert!(session.admit(METADATA, true, Duration::MAX).is_ok());
    }

    #[test]
    fn nobody_authenticates_again_twice_a_second() {
        let (message, second) = ("\0alice\0alice-secret", Duration::from_secs(1));
        let mut session = session(Some(second));
        log_in(&mut session, message, Duration::ZERO);
        assert!(session.admit(SASL_HANDSHAKE, true, Duration::ZERO).is_ok());
        log_in(&mut session, message, second / 4);
        assert!(session.admit(SASL_HANDSHAKE, true, second / 2).is_ok());
        assert_eq!(session.shake_hands("PLAIN", 1), Handshake::unexpected());
        assert!(session.admit(METADATA, true, second).is_ok(), "the session goes on");
        assert!(session.admit(SASL_HANDSHAKE, true, second).is_ok());
        log_in(&mut session, message, second);
    }

    #[test]
    fn a_session_is_prolonged_by_the_same_user_and_mechanism() {
        let mut session = session(Some(LIFETIME));
        let success = SaslOutcome::Authenticated { message: Bytes::new(), lifetime: Some(LIFETIME) };
        assert_eq!(log_in(&mut session, "\0alice\0alice-secret", Duration::ZERO), success);
        assert!(session.admit(METADATA, true, LIFETIME - Duration::from_nanos(1)).is_ok());
        assert!(session.admit(METADATA, true, LIFETIME).is_err());
        assert!(session.admit(SASL_HANDSHAKE, true, LIFETIME).is_ok(), "it isn't too late");
        assert_eq!(log_in(&mut session, "\0alice\0alice-secret", LIFETIME), success);
        assert!(session.admit(METADATA, true, LIFETIME).is_ok());
        let why = "Cannot change principals during re-authentication from User.alice: User.bob";
        assert_eq!(log_in(&mut session, "\0bob\0bob-secret", LIFETIME), refused(why));
        assert!(session.admit(METADATA, true, LIFETIME).is_err());

        let mut session = self::session(Some(LIFETIME));
        log_in(&mut session, "\0alice\0alice-secret", Duration::ZERO);
        assert_eq!(session.shake_hands("SCRAM-SHA-256", 1).error, ErrorCode::None);
        assert_eq!(send(&mut session, "n,,n=alice,r=abc", Duration::ZERO), SaslOutcome::Ended);
    }

    #[test]
    fn each_mechanism_has_its_own_lifetime() {
        let mechanisms = ["PLAIN", "SCRAM-SHA-256"].map(str::to_owned).to_vec();
        for (limited, lifetime) in [("PLAIN", Some(LIFETIME)), ("SCRAM-SHA-256", None)] {
            let settings =
                SaslSettings::new(mechanisms.clone(), |name| (name == limited).then_some(LIFETIME));
            let outcome = log_in(&mut SaslSession::new(&settings), "\0alice\0alice-secret", Duration::ZERO);
            assert_eq!(outcome, SaslOutcome::Authenticated { message: Bytes::new(), lifetime });
        }
    }

    #[test]
    fn a_session_is_revoked_with_the_account_that_it_names_even_before_its_proof() {
        let user = Revocation { users: ["alice".into()].into(), ..Revocation::default() };
        let token = Revocation { tokens: ["alice".into()].into(), ..Revocation::default() };
        for (mechanism, message, attempt, revoked) in [
            ("PLAIN", "\0alice\0alice-secret", "mechanism PLAIN, user alice", [true, false]),
            ("PLAIN", "\0bob\0wrong", "mechanism PLAIN, user bob", [false, false]),
            ("PLAIN", "\0bob-secret\0bob", "mechanism PLAIN, a user that doesn't exist", [false, false]),
            (
                "SCRAM-SHA-256",
                "n,,n=bob-secret,r=a",
                "mechanism SCRAM-SHA-256, a user that doesn't exist",
                [false, false],
            ),
            ("PLAIN", "secret", "mechanism PLAIN", [false, false]),
            ("SCRAM-SHA-256", "n,,n=alice,r=a", "mechanism SCRAM-SHA-256, user alice", [true, false]),
            (
                "SCRAM-SHA-256",
                "n,,n=alice,r=a,tokenauth=true",
                "mechanism SCRAM-SHA-256, delegation token alice",
                [false, true],
            ),
            ("GSSAPI", "", "a mechanism that the listener doesn't have", [false, false]),
        ] {
            let mut session = session(None);
            session.shake_hands(mechanism, 1);
            send(&mut session, message, Duration::ZERO);
            assert_eq!(session.attempt(), attempt);
            assert_eq!(
                [&user, &token].map(|revocation| session.is_revoked(revocation)),
                revoked,
                "{attempt}"
            );
        }
    }
}
