//! SaslHandshake (key 17), versions 0 and 1: the client names the mechanism that it authenticates with (KIP-43).
//!
//! After version 0, the mechanism's messages come without request headers. On a listener without SASL, and for a client
//! that needn't authenticate again, the response is error 34 without mechanisms. There are no deviations from Apache
//! Kafka.

use super::{Api, Context, Plan};
use ringlog_base::ErrorCode;
use ringlog_wire::generated::{SaslHandshakeRequest, SaslHandshakeResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(super) const API: Api = Api { key: 17, name: "SaslHandshake", min: 0, served_min: 0, max: 1, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let SaslHandshakeRequest { mechanism } = SaslHandshakeRequest::decode(body, context.header.version)?;
    Ok(Plan::ShakeHands {
        mechanism,
        then: Box::new(|context, handshake| {
            let mechanisms = handshake.mechanisms.into_iter().map(Into::into).collect();
            let error_code = handshake.error.code();
            let response = context.respond(&SaslHandshakeResponse { error_code, mechanisms });
            if handshake.error == ErrorCode::UnsupportedSaslMechanism { response.refuse() } else { response }
        }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;

    fn ask(fixture: &mut Fixture, version: i16, mechanism: &str) -> (i16, usize) {
        let request = SaslHandshakeRequest { mechanism: mechanism.into() };
        let response: SaslHandshakeResponse = fixture.ask(17, version, &request).message();
        (response.error_code, response.mechanisms.len())
    }

    #[test]
    fn a_listener_without_sasl_offers_no_mechanism() {
        for version in 0..=1 {
            assert_eq!(ask(&mut Fixture::new(), version, "PLAIN"), (34, 0));
        }
    }

    #[test]
    fn an_unknown_mechanism_is_answered_with_the_known_ones() {
        for (mechanism, error) in [("PLAIN", 0), ("plain", 33)] {
            assert_eq!(ask(&mut Fixture::with_sasl(), 1, mechanism), (error, 2));
        }
    }
}
