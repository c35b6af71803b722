//! The host field of an ACL: the client addresses to which the ACL applies.

use ringlog_wire::Str;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// An address, a range of addresses in CIDR notation, or `*` for all. Apache Kafka also accepts any other text without
/// "/", such as a host name, which matches no client.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AclHost {
    text: Str,
    addresses: Addresses,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Addresses {
    All,
    /// A range of addresses, given as an address and the length of the prefix in bits.
    Range(IpAddr, u8),
    None,
}

impl AclHost {
    /// Reads the host of an ACL.
    ///
    /// # Errors
    /// Kafka's message, if the text is empty or isn't a valid range.
    pub fn parse(text: Str) -> Result<Self, String> {
        let addresses = match text.as_str() {
            "" => return Err("Host pattern cannot be null or empty".to_owned()),
            "*" => Addresses::All,
            range if range.contains('/') => {
                let read = read_range(range).map_err(|why| format!("Invalid CIDR notation '{range}': {why}"));
                let (address, bits) = read?;
                Addresses::Range(address, bits)
            }
            single => match single.parse() {
                Ok(address @ IpAddr::V4(_)) => Addresses::Range(address, 32),
                Ok(address @ IpAddr::V6(_)) => Addresses::Range(address, 128),
                Err(_) => Addresses::None,
            },
        };
        Ok(AclHost { text, addresses })
    }

    #[must_use]
    pub fn text(&self) -> &Str {
        &self.text
    }

    /// Whether the ACL can apply to any client. A host name can't.
    #[must_use]
    pub fn can_match(&self) -> bool {
        self.addresses != Addresses::None
    }

    /// Whether the ACL applies to a client with this address.
    pub(super) fn matches(&self, client: &str) -> bool {
        let Addresses::Range(range, bits) = self.addresses else { return self.addresses == Addresses::All };
        // An IPv4 client may connect to an IPv6 socket. As in Kafka, ACLs then match its IPv4 address, not the
        // IPv4-mapped form.
        let common_bits = match (range, client.parse().map(|client: IpAddr| client.to_canonical())) {
            (IpAddr::V4(range), Ok(IpAddr::V4(client))) => {
                (u32::from(range) ^ u32::from(client)).leading_zeros()
            }
            (IpAddr::V6(range), Ok(IpAddr::V6(client))) => {
                (u128::from(range) ^ u128::from(client)).leading_zeros()
            }
            _ => return false,
        };
        common_bits >= u32::from(bits)
    }
}

/// Reads a range in CIDR notation. The messages are Kafka's.
fn read_range(text: &str) -> Result<(IpAddr, u8), String> {
    let (address, bits) = text.split_once('/').unwrap_or((text, ""));
    if !address.contains(':') {
        return read_range_v4(text, address, bits);
    }
    let bits: i32 = bits.parse().map_err(|_| format!("Could not parse [{text}] - invalid prefix length"))?;
    let bits = u8::try_from(bits).ok().filter(|bits| *bits <= 128);
    let bits =
        bits.ok_or_else(|| format!("Could not parse [{text}] - prefix length must be between 0 and 128"))?;
    let parsed: Ipv6Addr = address.parse().map_err(|_| format!("Could not parse [{address}]"))?;
    match parsed.to_ipv4_mapped() {
        Some(_) => Err(format!("Could not parse [{address}] - not an IPv6 address")),
        None => Ok((parsed.into(), bits)),
    }
}

fn read_range_v4(text: &str, address: &str, bits: &str) -> Result<(IpAddr, u8), String> {
    let is_number = |digits: &str, most: usize| {
        (1..=most).contains(&digits.len()) && digits.bytes().all(|digit| digit.is_ascii_digit())
    };
    let parts: Vec<&str> = address.split('.').collect();
    if parts.len() != 4 || !parts.iter().all(|part| is_number(part, 3)) || !is_number(bits, 2) {
        return Err(format!("Could not parse [{text}]"));
    }
    let up_to = |max: u8, digits: &str| {
        let value = digits.parse().ok().filter(|value| *value <= max);
        value.ok_or_else(|| format!("Value [{digits}] not in range [0,{max}]"))
    };
    let mut octets = [0; 4];
    for (octet, part) in octets.iter_mut().zip(parts) {
        *octet = up_to(255, part)?;
    }
    Ok((Ipv4Addr::from(octets).into(), up_to(32, bits)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(host: &str, client: &str) -> bool {
        AclHost::parse(host.into()).unwrap().matches(client)
    }

    #[test]
    fn hosts_are_addresses_ranges_or_all() {
        for (host, client, expected) in [
            ("*", "::1", true),
            ("127.0.0.1", "127.0.0.1", true),
            ("127.0.0.1", "127.0.0.2", false),
            ("127.0.0.0/8", "127.9.9.9", true),
            ("127.0.0.1/8", "127.9.9.9", true),
            ("127.0.0.0/08", "128.0.0.0", false),
            ("0.0.0.0/0", "1.2.3.4", true),
            ("0.0.0.0/0", "::1", false),
            ("::/0", "1.2.3.4", false),
            ("::1/128", "::1", true),
            ("2001:db8::/32", "2001:db9::", false),
            ("0:0:0:0:0:0:0:1", "::1", true),
            ("127.0.0.1", "::ffff:127.0.0.1", true),
            ("127.0.0.*", "127.0.0.1", false),
            ("localhost", "127.0.0.1", false),
            ("127.1", "127.0.0.1", false),
        ] {
            assert_eq!(matches(host, client), expected, "{host} {client}");
        }
    }

    #[test]
    fn invalid_hosts_are_refused_with_kafkas_messages() {
        let why = |host: &str| AclHost::parse(host.into()).unwrap_err();
        assert_eq!(why(""), "Host pattern cannot be null or empty");
        for (host, expected) in [
            ("127.0.0.0/99", "Value [99] not in range [0,32]"),
            ("300.0.0.0/99", "Value [300] not in range [0,255]"),
            ("127.0.0.0/-1", "Could not parse [127.0.0.0/-1]"),
            ("127.0.0.0/008", "Could not parse [127.0.0.0/008]"),
            ("127.0.0.0/", "Could not parse [127.0.0.0/]"),
            ("127.0.0/8", "Could not parse [127.0.0/8]"),
            ("127.0.0.0/8/8", "Could not parse [127.0.0.0/8/8]"),
            ("localhost/8", "Could not parse [localhost/8]"),
            ("/8", "Could not parse [/8]"),
            ("::1/129", "Could not parse [::1/129] - prefix length must be between 0 and 128"),
            ("::1/-1", "Could not parse [::1/-1] - prefix length must be between 0 and 128"),
            ("zz::/x", "Could not parse [zz::/x] - invalid prefix length"),
            ("zz::/8", "Could not parse [zz::]"),
            ("::ffff:1.2.3.4/96", "Could not parse [::ffff:1.2.3.4] - not an IPv6 address"),
        ] {
            assert_eq!(why(host), format!("Invalid CIDR notation '{host}': {expected}"));
        }
    }
}
