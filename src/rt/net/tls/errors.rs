//! Error messages that say what is wrong with a TLS connection, and on which side.

use super::refusals::{NEW_NAMES, WRONG_USE};
use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error};

const NO_CERTIFICATE: &str = "the peer has sent no certificate; clients withhold one whose issuer isn't in the trust \
                              store, that is signed with SHA-1, or whose key isn't RSA, ECDSA or Ed25519";

/// Explains an error to an operator. rustls's name for the error follows in brackets, so that the operator can search
/// for it.
pub(super) fn explain(error: &Error) -> String {
    match error {
        Error::AlertReceived(alert) => explain_alert(*alert).map(|why| format!("{why} ({alert:?})")),
        Error::InvalidCertificate(problem) => {
            Some(format!("the peer's certificate {}", certificate_problem(problem)))
        }
        Error::NoCertificatesPresented => Some(NO_CERTIFICATE.to_owned()),
        _ => None,
    }
    .unwrap_or_else(|| error.to_string())
}

/// Explains an alert that the peer has sent about this end of the connection.
fn explain_alert(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::CertificateRequired => "the peer needs a certificate, and this side has none",
        AlertDescription::UnknownCA => {
            "the peer doesn't trust the authority that issued this side's certificate"
        }
        AlertDescription::CertificateExpired => {
            "the peer says that this side's certificate has expired, or isn't valid yet"
        }
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::AccessDenied => "the peer refuses this side's certificate; its log may say why",
        _ => return None,
    })
}

/// Describes a certificate's problem, in words that can follow "the certificate".
pub(super) fn certificate_problem(problem: &CertificateError) -> String {
    match problem {
        CertificateError::UnknownIssuer => {
            "comes from an authority that isn't trusted here (UnknownIssuer)".to_owned()
        }
        CertificateError::BadSignature => {
            "wasn't signed with the key of the authority that it names (BadSignature)".to_owned()
        }
        CertificateError::ExpiredContext { time, not_after } => {
            format!("expired {} ago", time_between(*not_after, *time))
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            format!("is only valid in {}; do the clocks agree?", time_between(*time, *not_before))
        }
        CertificateError::InvalidPurpose => WRONG_USE.to_owned(),
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            format!("names no host, because its common name doesn't count; {NEW_NAMES}")
        }
        // The error comes from one of our own rules, and already has a clear text.
        CertificateError::Other(other) => other.to_string(),
        other => format!("is refused: {other}"),
    }
}

fn time_between(from: UnixTime, to: UnixTime) -> String {
    let seconds = to.as_secs().saturating_sub(from.as_secs());
    match seconds {
        0..=119 => format!("{seconds} s"),
        120..=7199 => format!("{} min", seconds / 60),
        7200..=172_799 => format!("{} hours", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn an_expired_certificate_is_told_with_its_age() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        for (seconds, age) in [(100, "100 s"), (600, "10 min"), (7200, "2 hours"), (864_000, "10 days")] {
            let expired = CertificateError::ExpiredContext { time: at(seconds + 5), not_after: at(5) };
            let expected = format!("the peer's certificate expired {age} ago");
            assert_eq!(explain(&Error::InvalidCertificate(expired)), expected);
        }
    }

    #[test]
    fn the_side_with_the_problem_is_named() {
        let refused = explain(&Error::AlertReceived(AlertDescription::UnknownCA));
        assert!(refused.contains("this side's certificate") && refused.ends_with("(UnknownCA)"), "{refused}");
        let unknown = explain(&Error::InvalidCertificate(CertificateError::UnknownIssuer));
        assert!(unknown.starts_with("the peer's certificate"), "{unknown}");
    }
}
