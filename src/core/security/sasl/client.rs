//! The client side of PLAIN and SCRAM, for tools that connect to brokers.
//!
//! With SCRAM the broker also has to prove that it has the user's credential. A client that skipped this check would
//! accept an impostor.

use super::credential::{ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential, ScramMechanism};
use aws_lc_rs::{constant_time, hmac};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use std::fmt;
use std::num::NonZeroU32;

/// The GS2 header of a client without channel binding, as text and in base64.
const GS2_HEADER: &str = "n,,";
const GS2_HEADER_BASE64: &str = "biws";

/// The name of the mechanism that sends the password.
const PLAIN: &str = "PLAIN";

/// A user name, a password, and the mechanism to authenticate with.
#[derive(Clone)]
pub struct ClientLogin {
    /// The SCRAM mechanism; `None` for PLAIN.
    scram: Option<ScramMechanism>,
    user: String,
    password: String,
    /// The keys that were last derived from the password. Deriving them is slow, and all connections to a cluster need
    /// the same keys.
    keys: Option<ClientKeys>,
}

/// The keys that a client derives from its password, with the salt and iteration count that the broker sends.
#[derive(Clone)]
struct ClientKeys {
    client_key: hmac::Tag,
    credential: ScramCredential,
}

/// Why a broker can't be trusted, or can't be understood.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerFault {
    /// The message doesn't have the format that the mechanism requires.
    Malformed,
    /// The broker demands an iteration count outside the allowed range.
    Iterations(u32),
    /// The broker doesn't know the user's credential.
    Impostor,
    /// The broker refuses the client, for this reason.
    Refused(String),
}

impl fmt::Display for ServerFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ServerFault::Malformed => f.write_str("its SASL message is malformed"),
            ServerFault::Iterations(count) => {
                write!(
                    f,
                    "it demands {count} iterations, but {ITERATIONS_MIN} to {ITERATIONS_MAX} are allowed"
                )
            }
            ServerFault::Impostor => f.write_str("it can't prove that it knows the user"),
            ServerFault::Refused(why) => write!(f, "it refuses the login: {why}"),
        }
    }
}

impl ClientLogin {
    /// Prepares a login. `None` if `mechanism` isn't a known mechanism for passwords.
    #[must_use]
    pub fn new(mechanism: &str, user: String, password: String) -> Option<Self> {
        let scram = ScramMechanism::ALL.into_iter().find(|known| known.name() == mechanism);
        (scram.is_some() || mechanism == PLAIN).then_some(ClientLogin { scram, user, password, keys: None })
    }

    #[must_use]
    pub fn mechanism(&self) -> &'static str {
        self.scram.map_or(PLAIN, ScramMechanism::name)
    }

    /// The password, for a broker that has to log in on the user's behalf.
    #[must_use]
    pub fn password(&self) -> &str {
        &self.password
    }

    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    /// The value of the HTTP `Authorization` header for this login (RFC 7617). `None` for a SCRAM login on an
    /// unencrypted connection, because the header would reveal the password.
    #[must_use]
    pub fn http_authorization(&self, is_encrypted: bool) -> Option<String> {
        let pair = BASE64_STANDARD.encode(format!("{}:{}", self.user, self.password));
        (is_encrypted || self.scram.is_none()).then(|| format!("Basic {pair}"))
    }

    /// The keys for a salt and a number of iterations. Takes a millisecond or more, unless both are the same as in the
    /// last call.
    fn keys(&mut self, mechanism: ScramMechanism, salt: Vec<u8>, iterations: NonZeroU32) -> &ClientKeys {
        let known = self.keys.take().filter(|ClientKeys { credential, .. }| {
            credential.salt == salt && credential.iterations == iterations
        });
        self.keys.insert(known.unwrap_or_else(|| {
            let salted = mechanism.salt_password(self.password.as_bytes(), &salt, iterations);
            let credential =
                ScramCredential::from_salted_password(mechanism, &salted, salt.into(), iterations);
            ClientKeys { client_key: mechanism.client_key(&salted), credential }
        }))
    }
}

/// Leaves out the password.
impl fmt::Debug for ClientLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mechanism, user) = (self.mechanism(), &self.user);
        f.debug_struct("ClientLogin")
            .field("mechanism", &mechanism)
            .field("user", user)
            .finish_non_exhaustive()
    }
}

/// The state of one authentication: what the client waits for.
pub enum ClientExchange {
    /// The broker's empty response, which means that authentication has succeeded.
    Consent,
    /// The first message of a SCRAM server: its nonce, the salt and the iterations.
    Challenge { mechanism: ScramMechanism, nonce: String, first_bare: String },
    /// The last message of a SCRAM server, with this signature.
    Signature(hmac::Tag),
}

impl ClientExchange {
    /// Begins an authentication. Returns the client's first message. `random` must be cryptographically secure.
    #[must_use]
    pub fn begin(login: &ClientLogin, random: [u8; 32]) -> (Self, Bytes) {
        let Some(mechanism) = login.scram else {
            let message = format!("\0{}\0{}", login.user, login.password);
            return (ClientExchange::Consent, message.into());
        };
        let nonce = BASE64_STANDARD.encode(random);
        let first_bare = format!("n={},r={nonce}", login.user.replace('=', "=3D").replace(',', "=2C"));
        let message = format!("{GS2_HEADER}{first_bare}");
        (ClientExchange::Challenge { mechanism, nonce, first_bare }, message.into())
    }

    /// Processes the broker's response. Returns the next state and the client's next message, or `None` when
    /// authentication is complete.
    ///
    /// # Errors
    /// Authentication has failed, and the connection must not be used.
    pub fn take(self, login: &mut ClientLogin, message: &[u8]) -> Result<Option<(Self, Bytes)>, ServerFault> {
        match self {
            ClientExchange::Consent => Ok(None),
            ClientExchange::Challenge { mechanism, nonce, first_bare } => {
                let challenge = Challenge::read(message, &nonce)?;
                let keys = login.keys(mechanism, challenge.salt, challenge.iterations);
                let without_proof = format!("c={GS2_HEADER_BASE64},r={}", challenge.nonce);
                let signed = format!("{first_bare},{},{without_proof}", challenge.text);
                let credential = &keys.credential;
                let signature = mechanism.hmac(&credential.stored_key, signed.as_bytes());
                let pairs = keys.client_key.as_ref().iter().zip(signature.as_ref());
                let proof: Vec<u8> = pairs.map(|(key, signature)| key ^ signature).collect();
                let expected = mechanism.hmac(&credential.server_key, signed.as_bytes());
                let answer = format!("{without_proof},p={}", BASE64_STANDARD.encode(proof));
                Ok(Some((ClientExchange::Signature(expected), answer.into())))
            }
            ClientExchange::Signature(expected) => verify_signature(&expected, message).map(|()| None),
        }
    }
}

/// The first message of a SCRAM server.
struct Challenge<'a> {
    text: &'a str,
    nonce: &'a str,
    salt: Vec<u8>,
    iterations: NonZeroU32,
}

impl<'a> Challenge<'a> {
    fn read(message: &'a [u8], client_nonce: &str) -> Result<Self, ServerFault> {
        let text = std::str::from_utf8(message).map_err(|_| ServerFault::Malformed)?;
        // Further attributes are extensions, which a client may ignore.
        let mut attributes = text.split(',');
        let mut next =
            |name| attributes.next().and_then(|text| text.strip_prefix(name)).ok_or(ServerFault::Malformed);
        let (nonce, salt, count) = (next("r=")?, next("s=")?, next("i=")?);
        // The server must add its own part to the nonce. Otherwise an attacker could replay an old exchange.
        if nonce.strip_prefix(client_nonce).is_none_or(str::is_empty) {
            return Err(ServerFault::Malformed);
        }
        let salt = BASE64_STANDARD.decode(salt).map_err(|_| ServerFault::Malformed)?;
        let count: u32 = count.parse().map_err(|_| ServerFault::Malformed)?;
        // Too few iterations would help an impostor to guess the password, and too many would keep the client busy.
        let allowed =
            NonZeroU32::new(count).filter(|count| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(count));
        let iterations = allowed.ok_or(ServerFault::Iterations(count))?;
        Ok(Challenge { text, nonce, salt, iterations })
    }
}

/// Verifies the last message of a SCRAM server.
fn verify_signature(expected: &hmac::Tag, message: &[u8]) -> Result<(), ServerFault> {
    let text = std::str::from_utf8(message).map_err(|_| ServerFault::Malformed)?;
    let attribute = text.split(',').next().and_then(|attribute| attribute.split_once('='));
    match attribute {
        Some(("v", signature)) => {
            let signature = BASE64_STANDARD.decode(signature).map_err(|_| ServerFault::Malformed)?;
            let verified = constant_time::verify_slices_are_equal(&signature, expected.as_ref());
            verified.map_err(|_| ServerFault::Impostor)
        }
        Some(("e", why)) => Err(ServerFault::Refused(why.to_owned())),
        _ => Err(ServerFault::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{LoginContext, SaslOutcome, SaslSession, SaslStep, Users};
    use super::*;
    use ringlog_base::SortedMap;
    use ringlog_conf::SaslSettings;
    use std::time::Duration;

    const USER: &str = "a,b=c";
    const MECHANISMS: [&str; 3] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"];

    fn login(mechanism: &str, password: &str) -> ClientLogin {
        ClientLogin::new(mechanism, USER.to_owned(), password.to_owned()).unwrap()
    }

    fn users(password: &str) -> Users {
        let credential = |mechanism| {
            let salt = Bytes::from_static(b"salt");
            (mechanism, ScramCredential::derive(mechanism, password.as_bytes(), salt, ITERATIONS_MIN))
        };
        Users::from([(
            USER.into(),
            SortedMap::from(ScramMechanism::ALL.map(credential).map(|(key, it)| (key, Box::new(it)))),
        )])
    }

    /// Lets a client authenticate at the broker's state machine. Returns the broker's refusal, if there is one.
    fn authenticate(login: &mut ClientLogin, users: &Users) -> Result<(), String> {
        let settings = SaslSettings::new(MECHANISMS.map(str::to_owned).to_vec(), |_| None);
        let mut session = SaslSession::new(&settings);
        session.shake_hands(login.mechanism(), 1);
        let mut next = Some(ClientExchange::begin(login, [1; 32]));
        while let Some((exchange, message)) = next {
            let context = LoginContext {
                is_barred: &|_| false,
                users,
                tokens: None,
                delegation_tokens: None,
                random: [2; 32],
                now: Duration::ZERO,
                wall_ms: 0,
            };
            let mut step = session.take(&message, &context);
            if let SaslStep::CheckPassword(check) = step {
                let matches = check.run();
                step = session.conclude(check, matches, Duration::ZERO);
            }
            let answer = match step {
                SaslStep::Outcome(SaslOutcome::Continue(answer)) => answer,
                SaslStep::Outcome(SaslOutcome::Authenticated { message, .. }) => message,
                SaslStep::Outcome(SaslOutcome::Refused(why)) => return Err(why),
                other => panic!("{other:?}"),
            };
            next = exchange.take(login, &answer).unwrap();
        }
        assert!(session.is_open());
        Ok(())
    }

    #[test]
    fn the_broker_accepts_the_right_password_by_every_mechanism() {
        let users = users("secret");
        for mechanism in MECHANISMS {
            let mut right = login(mechanism, "secret");
            assert_eq!(authenticate(&mut right, &users), Ok(()), "{mechanism}");
            assert_eq!(
                authenticate(&mut right, &users),
                Ok(()),
                "{mechanism}, with the keys that it remembers"
            );
            assert!(authenticate(&mut right, &self::users("other")).is_err(), "{mechanism}");
            assert!(authenticate(&mut login(mechanism, "wrong"), &users).is_err(), "{mechanism}");
        }
        assert!(ClientLogin::new("GSSAPI", String::new(), String::new()).is_none());
    }

    #[test]
    fn keys_are_derived_again_for_another_salt() {
        let mut login = login("SCRAM-SHA-256", "secret");
        for salt in [b"salt", b"SALT"] {
            let keys = login.keys(ScramMechanism::Sha256, salt.to_vec(), ITERATIONS_MIN).credential.clone();
            let salt = Bytes::from_static(salt);
            let expected = ScramCredential::derive(ScramMechanism::Sha256, b"secret", salt, ITERATIONS_MIN);
            assert!(keys == expected);
        }
    }

    #[test]
    fn a_broker_that_breaks_the_rules_is_not_trusted() {
        let mut login = login("SCRAM-SHA-256", "secret");
        let nonce = BASE64_STANDARD.encode([1; 32]);
        let mut take = |challenge: &str| {
            let (exchange, _) = ClientExchange::begin(&login, [1; 32]);
            exchange.take(&mut login, challenge.replace('N', &nonce).as_bytes()).map(Option::unwrap)
        };
        for (challenge, fault) in [
            ("", ServerFault::Malformed),
            ("r=N,s=c2FsdA==,i=4096", ServerFault::Malformed),
            ("r=other,s=c2FsdA==,i=4096", ServerFault::Malformed),
            ("m=x,r=Nx,s=c2FsdA==,i=4096", ServerFault::Malformed),
            ("r=Nx,s=?,i=4096", ServerFault::Malformed),
            ("r=Nx,s=c2FsdA==,i=-1", ServerFault::Malformed),
            ("r=Nx,s=c2FsdA==,i=4095", ServerFault::Iterations(4095)),
            ("r=Nx,s=c2FsdA==,i=4294967295", ServerFault::Iterations(u32::MAX)),
        ] {
            assert_eq!(take(challenge).err(), Some(fault), "{challenge}");
        }
        let wrong_signature = format!("v={}", BASE64_STANDARD.encode([0; 32]));
        for (last, fault) in [
            ("", ServerFault::Malformed),
            ("v=", ServerFault::Impostor),
            (&*wrong_signature, ServerFault::Impostor),
            ("e=other-error", ServerFault::Refused("other-error".to_owned())),
        ] {
            let (exchange, _) = take("r=Nx,s=c2FsdA==,i=4096").unwrap();
            assert_eq!(
                exchange.take(&mut self::login("PLAIN", ""), last.as_bytes()).err(),
                Some(fault),
                "{last}"
            );
        }
    }

    #[test]
    fn passwords_are_not_shown() {
        assert!(!format!("{:?}", login("PLAIN", "secret")).contains("secret"));
    }
}
