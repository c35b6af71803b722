//! Authenticates HTTP requests with the cluster's users and tokens, by the schemes Basic (RFC 7617) and Bearer (RFC
//! 6750).

use super::credential::Users;
use super::password::{PasswordCheck, PlainLogin};
use super::token::TokenVerifier;
use crate::Principal;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;

/// The result of parsing and verifying an HTTP `Authorization` header.
#[derive(Debug)]
pub enum HttpLogin {
    /// The client is this user if the check succeeds.
    Password(Principal, PasswordCheck),
    /// The client has a valid token of this user.
    Token(Principal),
}

impl HttpLogin {
    /// Parses the header's value. The current time is given in milliseconds since 1970. `users` or `tokens` is `None`
    /// if that login method isn't allowed.
    ///
    /// # Errors
    /// The reason for the refusal, for the broker's log.
    pub fn read(
        header: &str,
        users: Option<&Users>,
        tokens: Option<&TokenVerifier>,
        wall_ms: i64,
    ) -> Result<Self, &'static str> {
        const MALFORMED: &str = "the header Authorization is malformed";
        let (scheme, value) = header.split_once(' ').ok_or(MALFORMED)?;
        if let Some(tokens) = tokens.filter(|_| scheme.eq_ignore_ascii_case("Bearer")) {
            return tokens
                .verify(value.trim(), wall_ms)
                .map(|user| HttpLogin::Token(Principal::user(&user.name)));
        }
        let users = users.filter(|_| scheme.eq_ignore_ascii_case("Basic"));
        let users = users.ok_or("the listener doesn't allow this way to log in")?;
        let pair = BASE64_STANDARD.decode(value.trim()).map_err(|_| MALFORMED)?;
        let colon = pair.iter().position(|byte| *byte == b':').ok_or(MALFORMED)?;
        let user = str::from_utf8(&pair[..colon]).map_err(|_| MALFORMED)?;
        let message = [b"\0", user.as_bytes(), b"\0", &pair[colon + 1..]].concat();
        let check = PlainLogin::read(&message).map_err(|_| MALFORMED)?.check(users);
        Ok(HttpLogin::Password(Principal::user(user), check.ok_or("there are no users")?))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ClientLogin, ITERATIONS_MIN, ScramCredential, ScramMechanism};
    use super::*;

    #[test]
    fn only_the_right_password_of_a_known_user_counts() {
        let mechanism = ScramMechanism::Sha256;
        let credential = ScramCredential::derive(mechanism, b"a:b", "salt".into(), ITERATIONS_MIN);
        let users = Users::from([("alice".into(), [(mechanism, Box::new(credential))].into())]);
        let log_in = |user: &str, password: &str, users| {
            let header =
                ClientLogin::new("PLAIN", user.to_owned(), password.to_owned())?.http_authorization(true)?;
            match HttpLogin::read(&header, users, None, 0).ok()? {
                HttpLogin::Password(user, check) => check.run().then_some(user),
                HttpLogin::Token(user) => Some(user),
            }
        };
        assert_eq!(log_in("alice", "a:b", Some(&users)), Some(Principal::user("alice")));
        assert_eq!(log_in("alice", "a:b", None), None, "the listener takes no passwords");
        for (user, password) in
            [("alice", "a"), ("alice", ""), ("bob", "a:b"), ("", "a:b"), ("bob\0alice", "a:b")]
        {
            assert_eq!(log_in(user, password, Some(&users)), None, "{user}");
        }
    }

    #[test]
    fn a_password_for_scram_is_never_sent_unencrypted() {
        let login = ClientLogin::new("SCRAM-SHA-256", "a".to_owned(), "b".to_owned()).unwrap();
        assert_eq!(
            [true, false].map(|tls| login.http_authorization(tls)),
            [Some("Basic YTpi".to_owned()), None]
        );
    }
}
