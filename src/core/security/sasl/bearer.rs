//! OAUTHBEARER: the client sends a token that an authorization server has given it (RFC 7628, KIP-255).

use super::Refusal;
use super::scram::read_gs2_header;
use super::token::TokenUser;
use ringlog_wire::Str;

/// The server's response to an invalid token. Authentication fails only after the client has acknowledged this response
/// (RFC 7628, section 3.2.3).
pub(super) const INVALID_TOKEN: &str = "{\"status\":\"invalid_token\"}";

/// Ends each part of a client's message.
const SEPARATOR: char = '\u{1}';

/// The content of a client's first message: GS2 header, token, extensions. As in Apache Kafka, extensions are ignored.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BearerLogin<'a> {
    authorization_id: Option<String>,
    pub(super) token: &'a str,
}

impl<'a> BearerLogin<'a> {
    pub(super) fn read(message: &'a [u8]) -> Result<Self, Refusal> {
        Self::parse(message).ok_or(Refusal::InvalidCredentials)
    }

    fn parse(message: &'a [u8]) -> Option<Self> {
        let (authorization_id, rest) = read_gs2_header(std::str::from_utf8(message).ok()?)?;
        let pairs = rest.strip_prefix(SEPARATOR)?.strip_suffix(SEPARATOR)?.strip_suffix(SEPARATOR)?;
        let credentials = pairs.split(SEPARATOR).find_map(|pair| pair.strip_prefix("auth="))?;
        let (scheme, token) = credentials.split_once(' ')?;
        let is_bearer = scheme.eq_ignore_ascii_case("bearer");
        is_bearer.then(|| BearerLogin { authorization_id, token: token.trim_start_matches(' ') })
    }

    /// The name of the user that has authenticated, given the content of the token.
    pub(super) fn conclude(self, user: &TokenUser) -> Result<Str, Refusal> {
        match self.authorization_id {
            Some(other) if other != *user.name => Err(Refusal::Explained(format!(
                "Authentication failed: Client requested an authorization id ({other}) that is different from the \
                 token's principal name ({})",
                user.name
            ))),
            _ => Ok(user.name.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Issuer, NOW_MS};
    use super::super::{LoginContext, SaslOutcome, SaslSession, SaslStep, Users};
    use super::*;
    use bytes::Bytes;
    use ringlog_base::ErrorCode;
    use ringlog_conf::SaslSettings;
    use std::time::Duration;

    const METADATA: i16 = 3;
    const SECOND: Duration = Duration::from_secs(1);

    /// A test client that has selected OAUTHBEARER, together with its authorization server.
    struct Client {
        session: SaslSession,
        issuer: Issuer,
        now: Duration,
    }

    impl Client {
        fn new(session_max: Option<Duration>) -> Self {
            let mechanisms = vec!["OAUTHBEARER".to_owned()];
            let mut session = SaslSession::new(&SaslSettings::new(mechanisms, |_| session_max));
            assert_eq!(session.shake_hands("OAUTHBEARER", 1).error, ErrorCode::None);
            Client { session, issuer: Issuer::new(), now: Duration::ZERO }
        }

        /// A token that is valid for a minute.
        fn token(&self, user: &str) -> String {
            let mut claims = self.issuer.claims();
            claims["sub"] = user.into();
            self.issuer.sign(&self.issuer.header("ES256"), &claims)
        }

        fn send(&mut self, message: &str) -> SaslOutcome {
            let (users, tokens) = (Users::new(), self.issuer.verifier());
            let context = LoginContext {
                is_barred: &|_| false,
                users: &users,
                tokens: Some(&tokens),
                delegation_tokens: None,
                random: [7; 32],
                now: self.now,
                wall_ms: NOW_MS,
            };
            match self.session.take(message.as_bytes(), &context) {
                SaslStep::Outcome(outcome) => outcome,
                SaslStep::CheckPassword(_) => panic!("a token has no password"),
            }
        }

        fn log_in(&mut self, user: &str) -> SaslOutcome {
            let token = self.token(user);
            self.send(&format!("n,,\u{1}auth=Bearer {token}\u{1}\u{1}"))
        }
    }

    fn authenticated(lifetime: Duration) -> SaslOutcome {
        SaslOutcome::Authenticated { message: Bytes::new(), lifetime: Some(lifetime) }
    }

    #[test]
    fn the_first_message_is_read_as_by_kafka() {
        let login =
            |id: Option<&str>| Some(BearerLogin { authorization_id: id.map(str::to_owned), token: "x.y" });
        for (message, expected) in [
            ("n,,\u{1}auth=Bearer x.y\u{1}\u{1}", login(None)),
            ("n,a=bob,\u{1}auth=bearer  x.y\u{1}\u{1}", login(Some("bob"))),
            ("n,,\u{1}host=h\u{1}auth=Bearer x.y\u{1}trace=1\u{1}\u{1}", login(None)),
            ("", None),
            ("\u{1}", None),
            ("n,,", None),
            ("n,,\u{1}\u{1}", None),
            ("n,,\u{1}\u{1}\u{1}", None),
            ("n,,\u{1}auth=Bearer x.y\u{1}", None),
            ("n,,auth=Bearer x.y\u{1}\u{1}", None),
            ("y,,\u{1}auth=Bearer x.y\u{1}\u{1}", None),
            ("n,,\u{1}auth=Basic x.y\u{1}\u{1}", None),
            ("n,,\u{1}auth=x.y\u{1}\u{1}", None),
            ("n,,\u{1}host=h\u{1}\u{1}", None),
        ] {
            assert_eq!(BearerLogin::parse(message.as_bytes()), expected, "{message:?}");
        }
    }

    #[test]
    fn a_session_lasts_no_longer_than_its_token() {
        for (session_max, lifetime) in [(None, 60), (Some(600), 60), (Some(6), 6)] {
            let mut client = Client::new(session_max.map(Duration::from_secs));
            let lifetime = Duration::from_secs(lifetime);
            assert_eq!(client.log_in("alice"), authenticated(lifetime));
            assert!(client.session.admit(METADATA, true, lifetime - SECOND).is_ok());
            assert!(client.session.admit(METADATA, true, lifetime).is_err());
            client.now = lifetime;
            assert_eq!(client.session.shake_hands("OAUTHBEARER", 1).error, ErrorCode::None);
            assert_eq!(client.log_in("alice"), authenticated(lifetime), "a new token prolongs it");
            assert!(client.session.admit(METADATA, true, lifetime).is_ok());
        }
    }

    #[test]
    fn a_client_with_an_invalid_token_is_refused_when_it_has_replied() {
        let mut client = Client::new(None);
        let invalid = SaslOutcome::Continue(Bytes::from_static(INVALID_TOKEN.as_bytes()));
        assert_eq!(client.send("n,,\u{1}auth=Bearer x.y.z\u{1}\u{1}"), invalid);
        assert!(client.session.token_problem().is_some() && !client.session.is_open());
        assert_eq!(client.send("\u{1}"), SaslOutcome::Refused(INVALID_TOKEN.to_owned()));
        assert!(client.session.principal().is_none());
    }

    #[test]
    fn nobody_can_act_as_somebody_else() {
        let mut client = Client::new(None);
        let token = client.token("alice");
        let why = "Authentication failed: Client requested an authorization id (bob) that is different from the \
                   token's principal name (alice)";
        let outcome = client.send(&format!("n,a=bob,\u{1}auth=Bearer {token}\u{1}\u{1}"));
        assert_eq!(outcome, SaslOutcome::Refused(why.to_owned()));
        assert!(client.session.principal().is_none());
    }
}
