//! The server side of SCRAM (RFC 5802): the client proves that it knows the password without sending it.
//!
//! As in Apache Kafka, channel binding isn't supported and names aren't normalized with SASLprep. An unknown user is
//! refused at the client's first message, so a client can infer that the user doesn't exist.

use super::credential::{ScramCredential, ScramMechanism};
use super::revocation::Account;
use super::session::LoginContext;
use super::{ProvenUser, Refusal};
use aws_lc_rs::{constant_time, hmac};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use std::time::Duration;

/// The prefix of the first message from a client that doesn't support channel binding.
const NO_CHANNEL_BINDING: &str = "n,";

/// With this extension and the value `true`, a client says that its name is the ID of a delegation token (KIP-48).
const TOKEN_EXTENSION: &str = "tokenauth";

/// An exchange that waits for the client's proof.
pub(super) struct ScramExchange {
    user: ProvenUser,
    credential: ScramCredential,
    /// The two accepted beginnings of the client's last message, each with the GS2 header and the nonce. librdkafka
    /// before 2.6.1 sends its part of the nonce twice (librdkafka #4895). This does no harm, because the proof covers
    /// the message as it is sent.
    final_starts: [String; 2],
    /// The first messages of both sides. The proof covers them.
    first_messages: String,
}

impl ScramExchange {
    /// Takes the client's first message. Returns the exchange and the server's first message.
    pub(super) fn begin(
        mechanism: ScramMechanism,
        message: &[u8],
        context: &LoginContext<'_>,
        server_nonce: &str,
    ) -> Result<(Self, Bytes), Refusal> {
        let first = ClientFirst::read(message).ok_or(Refusal::InvalidCredentials)?;
        let (user, credential) = first.account(mechanism, context).ok_or(Refusal::InvalidCredentials)?;
        if first.authorization_id.is_some_and(|id| id != first.user) {
            return Err(Refusal::other_authorization_id());
        }
        let nonce = format!("{}{server_nonce}", first.nonce);
        let salt = BASE64_STANDARD.encode(&credential.salt);
        let challenge = format!("r={nonce},s={salt},i={}", credential.iterations);
        let exchange = ScramExchange {
            user,
            credential: credential.clone(),
            final_starts: ["", first.nonce]
                .map(|again| format!("c={},r={again}{nonce}", BASE64_STANDARD.encode(first.gs2_header))),
            first_messages: format!("{},{challenge}", first.bare),
        };
        Ok((exchange, challenge.into()))
    }

    /// Processes the client's final message. Returns the user and the server's final message, which proves to the
    /// client that this server has the user's credential.
    pub(super) fn finish(self, message: &[u8]) -> Result<(ProvenUser, Bytes), Refusal> {
        let signature = self.verify(message).ok_or(Refusal::InvalidCredentials)?;
        Ok((self.user, format!("v={}", BASE64_STANDARD.encode(signature)).into()))
    }

    /// Verifies the client's proof. Returns the server's signature.
    fn verify(&self, message: &[u8]) -> Option<hmac::Tag> {
        let (without_proof, proof) = std::str::from_utf8(message).ok()?.rsplit_once(",p=")?;
        let extensions = self.final_starts.iter().find_map(|start| without_proof.strip_prefix(start))?;
        if !are_extensions(extensions) {
            return None;
        }
        let ScramCredential { mechanism, stored_key, server_key, .. } = &self.credential;
        let signed = format!("{},{without_proof}", self.first_messages);
        let mut client_key = BASE64_STANDARD.decode(proof).ok()?;
        let signature = mechanism.hmac(stored_key, signed.as_bytes());
        if client_key.len() != signature.as_ref().len() {
            return None;
        }
        client_key.iter_mut().zip(signature.as_ref()).for_each(|(proof, signature)| *proof ^= signature);
        constant_time::verify_slices_are_equal(mechanism.hash(&client_key).as_ref(), stored_key).ok()?;
        Some(mechanism.hmac(server_key, signed.as_bytes()))
    }
}

/// The user or delegation token that the client's first message specifies. `None` if the message is malformed.
pub(super) fn named_account(message: &[u8]) -> Option<Account> {
    ClientFirst::read(message).map(|first| Account::new(&first.user, first.has_token))
}

/// The client's first message: GS2 header, user, nonce, extensions.
struct ClientFirst<'a> {
    gs2_header: &'a str,
    authorization_id: Option<String>,
    /// The message without the GS2 header.
    bare: &'a str,
    user: String,
    nonce: &'a str,
    has_token: bool,
}

impl<'a> ClientFirst<'a> {
    fn read(message: &'a [u8]) -> Option<Self> {
        let message = std::str::from_utf8(message).ok()?;
        let (authorization_id, bare) = read_gs2_header(message)?;
        let gs2_header = &message[..message.len() - bare.len()];
        let (user, rest) = bare.strip_prefix("n=")?.split_once(",r=")?;
        let nonce = rest.split(',').next()?;
        let is_printable = !nonce.is_empty() && nonce.bytes().all(|byte| byte.is_ascii_graphic());
        let extensions = &rest[nonce.len()..];
        if !is_printable || !are_extensions(extensions) {
            return None;
        }
        let mut extensions = extensions.split(',').filter_map(|extension| extension.split_once('='));
        let has_token =
            extensions.any(|(name, value)| name == TOKEN_EXTENSION && value.eq_ignore_ascii_case("true"));
        Some(ClientFirst { gs2_header, authorization_id, bare, user: read_name(user)?, nonce, has_token })
    }

    /// Looks up the user that the client claims to be, and the credential against which its proof is verified.
    fn account<'b>(
        &self,
        mechanism: ScramMechanism,
        context: &LoginContext<'b>,
    ) -> Option<(ProvenUser, &'b ScramCredential)> {
        if !self.has_token {
            let credential = context.users.get(&*self.user)?.get(&mechanism)?;
            return Some((ProvenUser::by_password(self.user.as_str().into()), credential));
        }
        let token = context.delegation_tokens?.valid(&self.user, context.wall_ms)?;
        let time_left = Duration::from_millis(token.expires_ms.abs_diff(context.wall_ms));
        let name = token.owner.name().into();
        let user = ProvenUser { name, valid_until: Some(context.now + time_left), by_delegation_token: true };
        Some((user, token.keys.credentials.get(&mechanism)?))
    }
}

/// Reads the GS2 header (RFC 5801, section 4). Returns the authorization ID, if there is one, and the rest of the
/// message.
pub(super) fn read_gs2_header(message: &str) -> Option<(Option<String>, &str)> {
    let (authorization_id, rest) = message.strip_prefix(NO_CHANNEL_BINDING)?.split_once(',')?;
    let authorization_id = match authorization_id {
        "" => None,
        some => Some(read_name(some.strip_prefix("a=")?)?),
    };
    Some((authorization_id, rest))
}

/// Decodes a SCRAM name, in which `=2C` stands for a comma and `=3D` for an equals sign.
fn read_name(text: &str) -> Option<String> {
    let mut parts = text.split('=');
    let mut name = parts.next()?.to_owned();
    for part in parts {
        let (character, rest) = match part.get(..2)? {
            "2C" => (',', &part[2..]),
            "3D" => ('=', &part[2..]),
            _ => return None,
        };
        name.push(character);
        name.push_str(rest);
    }
    let is_valid = !name.is_empty() && !text.contains([',', '\0']);
    is_valid.then_some(name)
}

/// Whether a text is a list of extension attributes, each preceded by a comma, that a server may ignore. The mandatory
/// extension `m` can't be ignored.
fn are_extensions(text: &str) -> bool {
    let is_extension = |attribute: &str| {
        attribute.split_once('=').is_some_and(|(name, value)| {
            let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic());
            is_name && name != "m" && !value.is_empty()
        })
    };
    text.is_empty() || text.strip_prefix(',').is_some_and(|list| list.split(',').all(is_extension))
}

#[cfg(test)]
mod tests {
    use super::super::ITERATIONS_MIN;
    use super::*;
    use crate::Principal;
    use crate::delegation::{DelegationToken, DelegationTokens, IssuedTokens, TokenKeys, token_hmac};
    use crate::sasl::Users;
    use aws_lc_rs::pbkdf2;
    use ringlog_base::SortedMap;
    use ringlog_conf::Secret;
    use ringlog_wire::Str;

    const FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const FINAL: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=";

    /// The proofs and signatures of the example in RFC 7677, and of the same exchange with SHA-512.
    const EXAMPLES: [(ScramMechanism, &str, &str); 2] = [
        (
            ScramMechanism::Sha256,
            "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
            "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
        ),
        (
            ScramMechanism::Sha512,
            "gMGXRcevScNtxZ6/8lQYpGtnsNAc3mGcmNomv+xnoOMw+3R2xNJdMNnzMlTN8PPC6wdp6dybEmDYXYTxwnYPJQ==",
            "ZQnYEgWQMFmmsM8aQMF0nDDCy/AgCzkwk8CmMZYcMg0vSVlKDanekLtifDSeVGT4+5ZxXnJq199RVG2rR7N7Zw==",
        ),
    ];

    fn users(name: &str) -> Users {
        let salt = || Bytes::from(BASE64_STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap());
        let credential =
            |mechanism| (mechanism, ScramCredential::derive(mechanism, b"pencil", salt(), ITERATIONS_MIN));
        Users::from([(
            name.into(),
            SortedMap::from(ScramMechanism::ALL.map(credential).map(|(key, it)| (key, Box::new(it)))),
        )])
    }

    fn context<'a>(users: &'a Users, delegation_tokens: Option<IssuedTokens<'a>>) -> LoginContext<'a> {
        let (random, now) = ([0; 32], Duration::ZERO);
        LoginContext {
            users,
            is_barred: &|_| false,
            tokens: None,
            delegation_tokens,
            random,
            now,
            wall_ms: 1000,
        }
    }

    fn begin(users: &Users, first: &str) -> Result<(ScramExchange, Bytes), Refusal> {
        let mechanism = ScramMechanism::Sha256;
        ScramExchange::begin(mechanism, first.as_bytes(), &context(users, None), SERVER_NONCE)
    }

    #[test]
    fn the_examples_of_the_rfc_succeed_and_any_change_fails() {
        let users = users("user");
        for (mechanism, proof, signature) in EXAMPLES {
            let context = context(&users, None);
            let begin =
                || ScramExchange::begin(mechanism, FIRST.as_bytes(), &context, SERVER_NONCE).ok().unwrap();
            let (exchange, challenge) = begin();
            let expected =
                "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
            assert_eq!(challenge, expected);
            let right = format!("{FINAL}{proof}");
            let (user, answer) = exchange.finish(right.as_bytes()).unwrap();
            assert_eq!((&*user.name, &answer[..]), ("user", format!("v={signature}").as_bytes()));
            for position in 0..right.len() {
                let mut wrong = right.clone().into_bytes();
                wrong[position] ^= 1;
                assert_eq!(begin().0.finish(&wrong), Err(Refusal::InvalidCredentials), "{position}");
            }
        }
    }

    #[test]
    fn old_clients_may_send_their_nonce_twice() {
        let users = users("user");
        let (exchange, challenge) = begin(&users, FIRST).ok().unwrap();
        let nonce = "rOprNGfwEbeRWgbNEkqO";
        let last = format!("c=biws,r={nonce}{nonce}{SERVER_NONCE}");
        let signed = format!("{},{},{last}", &FIRST[3..], std::str::from_utf8(&challenge).unwrap());
        let mut salted_password = [0; 32];
        let salt = &exchange.credential.salt;
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS_MIN, salt, b"pencil", &mut salted_password);
        let mechanism = ScramMechanism::Sha256;
        let client_key = mechanism.hmac(&salted_password, b"Client Key");
        let signature = mechanism.hmac(mechanism.hash(client_key.as_ref()).as_ref(), signed.as_bytes());
        let proof =
            client_key.as_ref().iter().zip(signature.as_ref()).map(|(key, signature)| key ^ signature);
        let message = format!("{last},p={}", BASE64_STANDARD.encode(proof.collect::<Vec<u8>>()));
        assert!(exchange.finish(message.as_bytes()).is_ok());
    }

    #[test]
    fn malformed_first_messages_are_refused() {
        let users = users("user");
        for accepted in ["n,a=user,n=user,r=x", "n,,n=user,r=x,tokenauth=false", FIRST] {
            assert!(begin(&users, accepted).is_ok(), "{accepted}");
        }
        for refused in [
            "",
            "y,,n=user,r=x",
            "p=tls-unique,,n=user,r=x",
            "n,n=user,r=x",
            "n,,m=x,n=user,r=x",
            "n,,n=user,r=x,m=x",
            "n,,n=user,r=x,1=x",
            "n,,n=user,r=x,",
            "n,,n=user,r=",
            "n,,n=user,r=a b",
            "n,,n=,r=x",
            "n,,n=nobody,r=x",
            "n,a=,n=user,r=x",
        ] {
            assert_eq!(begin(&users, refused).err(), Some(Refusal::InvalidCredentials), "{refused}");
        }
        assert_eq!(begin(&users, "n,a=other,n=user,r=x").err(), Some(Refusal::other_authorization_id()));
    }

    #[test]
    fn a_token_stands_for_its_owner_until_it_expires() {
        let secret = Secret::new("secret").unwrap();
        let token = |id: &str, expires_ms: i64| {
            let owner = Principal::user("user");
            let keys = TokenKeys::derive(&token_hmac(&secret, id));
            let (requester, renewers, id) = (owner.clone(), vec![], Str::from(id));
            let times = (0, expires_ms, 5000);
            let (issued_ms, expires_ms, max_ms) = times;
            (
                id.clone(),
                DelegationToken { id, owner, requester, renewers, issued_ms, expires_ms, max_ms, keys },
            )
        };
        let tokens = DelegationTokens::from([token("valid", 1500), token("expired", 1000)]);
        let users = users("user");
        let context = context(&users, Some(IssuedTokens { secret: &secret, tokens: &tokens }));
        for mechanism in ScramMechanism::ALL {
            let begin =
                |first: &str| ScramExchange::begin(mechanism, first.as_bytes(), &context, SERVER_NONCE);
            for first in ["n,,n=valid,r=x,tokenauth=true", "n,a=valid,n=valid,r=x,y=z,tokenauth=TRUE"] {
                let (exchange, _) = begin(first).ok().unwrap();
                let (name, valid_until) = ("user".into(), Some(Duration::from_millis(500)));
                assert_eq!(exchange.user, ProvenUser { name, valid_until, by_delegation_token: true });
                assert!(exchange.credential == tokens["valid"].keys.credentials[&mechanism]);
            }
            for first in [
                "n,,n=valid,r=x",
                "n,,n=valid,r=x,tokenauth=false",
                "n,,n=expired,r=x,tokenauth=true",
                "n,,n=user,r=x,tokenauth=true",
            ] {
                assert_eq!(begin(first).err(), Some(Refusal::InvalidCredentials), "{first}");
            }
            let other = begin("n,a=user,n=valid,r=x,tokenauth=true");
            assert_eq!(other.err(), Some(Refusal::other_authorization_id()));
        }
    }

    #[test]
    fn names_are_decoded_as_in_kafka() {
        assert!(begin(&users("a,b=c"), "n,,n=a=2Cb=3Dc,r=x").is_ok());
        for (text, name) in
            [("=3D2C", Some("=2C")), ("a=2c", None), ("a=", None), ("a=2", None), ("ü", Some("ü"))]
        {
            assert_eq!(read_name(text).as_deref(), name, "{text}");
        }
    }
}
