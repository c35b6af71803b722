//! SaslAuthenticate (key 36), versions 0 to 2: carries the messages of the mechanism that SaslHandshake has named
//! (KIP-152). From version 1 on, the response says when the client has to authenticate again (KIP-368).
//!
//! There are no deviations from Apache Kafka.

use super::{Api, Context, Plan, Response};
use bytes::Bytes;
use ringlog_base::ErrorCode;
use ringlog_security::sasl::SaslOutcome;
use ringlog_wire::generated::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Writer};

pub(super) const API: Api = Api { key: 36, name: "SaslAuthenticate", min: 0, served_min: 0, max: 2, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = SaslAuthenticateRequest::decode(body, context.header.version)?;
    Ok(Plan::Authenticate { message: request.auth_bytes, then: Box::new(respond) })
}

fn respond(context: &Context<'_>, outcome: SaslOutcome) -> Plan {
    let failed = |error: ErrorCode, why: &str| {
        let (error_code, error_message) = (error.code(), Some(why.into()));
        context.respond(&SaslAuthenticateResponse { error_code, error_message, ..Default::default() })
    };
    match outcome {
        SaslOutcome::Continue(auth_bytes) => {
            context.respond(&SaslAuthenticateResponse { auth_bytes, ..Default::default() })
        }
        SaslOutcome::Authenticated { message: auth_bytes, lifetime } => {
            let lifetime_ms = lifetime.unwrap_or_default().as_millis();
            let session_lifetime_ms = i64::try_from(lifetime_ms).unwrap_or(i64::MAX);
            let response = SaslAuthenticateResponse { auth_bytes, session_lifetime_ms, ..Default::default() };
            context.respond(&response)
        }
        SaslOutcome::Refused(why) => failed(ErrorCode::SaslAuthenticationFailed, &why).refuse(),
        SaslOutcome::Unexpected => failed(
            ErrorCode::IllegalSaslState,
            "SaslAuthenticate request received after successful authentication",
        ),
        SaslOutcome::Ended => Plan::Refuse(Vec::new()),
    }
}

/// Plans the processing of a message that comes without a request header, after version 0 of SaslHandshake. The
/// response has no header either. A refused client gets no response.
#[must_use]
pub fn plan_bare_message(message: Bytes) -> Plan {
    let then = |_: &Context<'_>, outcome| match outcome {
        SaslOutcome::Continue(message) | SaslOutcome::Authenticated { message, .. } => {
            let mut writer = Writer::new();
            writer.nullable_bytes(Some(&message), false);
            let (frame, errors) = (writer.into_pieces(), Vec::new());
            Plan::Respond(Response { frame, throttle_time_at: None, errors })
        }
        SaslOutcome::Refused(_) | SaslOutcome::Unexpected | SaslOutcome::Ended => Plan::Refuse(Vec::new()),
    };
    Plan::Authenticate { message, then: Box::new(then) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;
    use ringlog_wire::generated::{SaslHandshakeRequest, SaslHandshakeResponse};

    fn send(fixture: &mut Fixture, version: i16, message: &'static [u8]) -> SaslAuthenticateResponse {
        let request = SaslAuthenticateRequest { auth_bytes: Bytes::from_static(message) };
        fixture.ask(36, version, &request).message()
    }

    #[test]
    fn responses_are_those_of_kafka() {
        for version in 0..=2 {
            for (message, error, why) in [
                (&b"\0alice\0alice-secret"[..], 0, ""),
                (b"\0alice\0wrong", 58, "Authentication failed: Invalid username or password"),
                (b"alice", 58, "Invalid SASL/PLAIN response: expected 3 tokens, got 1"),
            ] {
                let mut fixture = Fixture::with_sasl();
                let handshake = SaslHandshakeRequest { mechanism: "PLAIN".into() };
                let _: SaslHandshakeResponse = fixture.ask(17, 1, &handshake).message();
                let response = send(&mut fixture, version, message);
                let lifetime = if error == 0 && version > 0 { 6000 } else { 0 };
                assert_eq!(response.session_lifetime_ms, lifetime);
                assert_eq!((response.error_code, response.error_message), (error, Some(why.into())));
            }
            let unexpected = send(&mut Fixture::new(), version, b"\0alice\0alice-secret");
            assert_eq!(unexpected.error_code, 34);
        }
    }
}
