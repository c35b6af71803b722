//! Addresses as users write them: HOST:PORT, with an IPv6 host in brackets, and optionally with Kafka's `PLAINTEXT://`
//! in front.

use std::net::IpAddr;

/// Prefix of an unencrypted listener in Kafka's settings.
const PLAINTEXT: &str = "PLAINTEXT://";

/// Removes `PLAINTEXT://`. Other protocols aren't supported; their prefix stays, and `check` rejects it.
pub(super) fn strip_plaintext(value: &str) -> &str {
    let value = value.trim();
    match value.split_at_checked(PLAINTEXT.len()) {
        Some((protocol, rest)) if protocol.eq_ignore_ascii_case(PLAINTEXT) => rest,
        _ => value,
    }
}

/// Checks an address. The empty text is valid and means "no address".
pub(super) fn check(value: &str) -> Result<(), String> {
    if value.contains("://") {
        return Err("Expected HOST:PORT; only the protocol PLAINTEXT is supported".to_owned());
    }
    if value.contains(',') {
        return Err("Expected one HOST:PORT; only one listener is supported".to_owned());
    }
    let port = |text: &str| text.parse::<u16>().is_ok();
    match value.rsplit_once(':') {
        None if value.is_empty() => Ok(()),
        Some((host, _)) if host.contains(':') && !(host.starts_with('[') && host.ends_with(']')) => {
            Err("Expected HOST:PORT, with an IPv6 host in brackets".to_owned())
        }
        Some((host, text)) if !host.is_empty() && port(text) => Ok(()),
        _ => Err("Expected HOST:PORT".to_owned()),
    }
}

/// The host of HOST:PORT in the form in which clients receive it: without brackets.
#[must_use]
pub fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// The reverse of `host_of`: HOST:PORT, with brackets around an IPv6 host.
#[must_use]
pub fn join_host_port(host: &str, port: impl std::fmt::Display) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Whether the host is the unspecified address (0.0.0.0 or ::). A socket can listen on it, but clients can't connect to
/// it.
pub(super) fn is_unspecified(address: &str) -> bool {
    host_of(address).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

/// Whether only this machine can reach an address. Names other than `localhost` aren't resolved, and don't count.
pub(super) fn is_loopback(address: &str) -> bool {
    let host = host_of(address);
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_write_them() {
        assert_eq!(strip_plaintext(" plaintext://[::1]:9092"), "[::1]:9092");
        assert_eq!(strip_plaintext("h:1"), "h:1");
        for good in ["", "h:1", "0.0.0.0:9092", "[::1]:9092"] {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        for bad in ["h", ":9092", "h:x", "h:70000", "SSL://h:1", "::1:9092", "h:1,h:2"] {
            assert!(check(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn ipv6_hosts_are_split_and_joined_with_brackets() {
        assert_eq!((host_of("[::1]:9092"), host_of("h:1")), ("::1", "h"));
        assert_eq!(
            (join_host_port("::1", 9092), join_host_port("h", 1)),
            ("[::1]:9092".to_owned(), "h:1".to_owned())
        );
        assert!(
            is_unspecified("0.0.0.0:1")
                && is_unspecified("[::]:1")
                && !is_unspecified("[::1]:1")
                && !is_unspecified("h:1")
        );
    }
}
