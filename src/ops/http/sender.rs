//! Classifies the sender of an HTTP request by its connection and headers, and decides what the sender may do.

use std::net::IpAddr;

/// How a client is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Door {
    /// Over a socket in the file system.
    Socket,
    /// Over a loopback address.
    Loopback,
    /// Over a loopback address, but the client must log in, because a tunnel or a proxy may bring it from elsewhere.
    Tunnel,
    /// Over an address that other machines may reach.
    Network,
    /// Over TLS. A TLS client must log in even on this machine, so that it acts under its own principal.
    Encrypted,
}

/// The clients of a TCP listener that count as programs on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalPeers {
    /// Clients on a loopback address.
    Loopback,
    /// Clients from any address.
    All,
    /// No client.
    None,
}

impl Door {
    /// Classifies a connection by its addresses. A service that listens on all addresses is also reached by local
    /// programs, such as `kubectl port-forward`.
    pub(super) fn between(client: IpAddr, own: IpAddr, local: LocalPeers) -> Self {
        let is_loopback = |address: IpAddr| address.to_canonical().is_loopback();
        match (local, is_loopback(client) && is_loopback(own)) {
            (LocalPeers::All, _) | (LocalPeers::Loopback, true) => Door::Loopback,
            (LocalPeers::None, true) => Door::Tunnel,
            (_, false) => Door::Network,
        }
    }
}

/// The information that a request contains about its sender.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender<'a> {
    pub(super) door: Door,
    /// The host and port that the client wants to reach.
    pub(super) host: Option<&'a str>,
    /// The header `Accept`.
    pub(super) accept: &'a str,
    /// The header `Content-Type`.
    pub(super) media_type: &'a str,
    /// The header `Origin`: the web site for which a browser sends the request.
    pub(super) origin: Option<&'a str>,
    /// The header `Sec-Fetch-Site`, which says how the requesting site relates to this service.
    pub(super) site: Option<&'a str>,
    pub(super) has_logged_in: bool,
}

impl Sender<'_> {
    /// A client that sends no headers.
    #[cfg(test)]
    pub(super) fn new(door: Door) -> Self {
        Sender {
            door,
            host: None,
            accept: "",
            media_type: "",
            origin: None,
            site: None,
            has_logged_in: false,
        }
    }

    /// Whether a request comes from a program on this machine. A browser that acts for a web site doesn't count: the
    /// site can resolve its own name to a loopback address (DNS rebinding), but the header `Host` then contains that
    /// name.
    pub(super) fn is_this_machine(&self) -> bool {
        match self.door {
            Door::Socket => true,
            Door::Loopback => self.host.is_none_or(is_loopback_name),
            Door::Tunnel | Door::Network | Door::Encrypted => false,
        }
    }

    /// Whether a client that must log in has reached a loopback address by a loopback name. A web site that resolves
    /// its own name to a loopback address must not get the browser to ask for a password.
    pub(super) fn is_in_tunnel(&self) -> bool {
        self.door == Door::Tunnel && self.host.is_none_or(is_loopback_name)
    }

    /// Whether a browser sends the request on behalf of another web site, for example through a link, an image or a
    /// script.
    pub(super) fn acts_for_other_site(&self) -> bool {
        self.site == Some("cross-site")
    }

    /// Whether the client is a browser that opens a page.
    pub(super) fn wants_html(&self) -> bool {
        self.accept.contains("text/html")
    }

    /// Checks that the request may change something. This guards against cross-site requests: a browser reports the
    /// origin of each request, and sends JSON to another site only with that site's consent.
    ///
    /// # Errors
    /// The request is rejected. The message is for the client.
    pub(super) fn may_change(&self) -> Result<(), &'static str> {
        let media_type = self.media_type.split(';').next().unwrap_or_default().trim();
        if !media_type.eq_ignore_ascii_case("application/json") {
            return Err("Changes are sent as application/json.");
        }
        let scheme = if self.door == Door::Encrypted { "https://" } else { "http://" };
        let is_own_origin =
            |origin: &str| origin.strip_prefix(scheme).is_some_and(|origin| Some(origin) == self.host);
        let is_own = self.origin.is_none_or(is_own_origin)
            && self.site.is_none_or(|site| ["same-origin", "none"].contains(&site));
        if is_own { Ok(()) } else { Err("Other web sites can't change anything here.") }
    }
}

/// Whether the header `Host` contains a loopback name or address.
fn is_loopback_name(host: &str) -> bool {
    let name = host.rsplit_once(':').filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
    let name = name.map_or(host, |(name, _)| name);
    let address = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    name.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv4_address_within_ipv6_is_what_it_stands_for() {
        let door = |address: &str| {
            Door::between(address.parse().unwrap(), address.parse().unwrap(), LocalPeers::Loopback)
        };
        assert_eq!([door("::1"), door("127.0.0.9"), door("::ffff:127.0.0.1")], [Door::Loopback; 3]);
        assert_eq!([door("10.0.0.1"), door("::ffff:10.0.0.1")], [Door::Network; 2]);
        let (here, there) = ("127.0.0.1".parse().unwrap(), "10.0.0.1".parse().unwrap());
        let doors = [(here, there), (there, here)]
            .map(|(client, own)| Door::between(client, own, LocalPeers::Loopback));
        assert_eq!(doors, [Door::Network; 2]);
    }

    #[test]
    fn a_listener_decides_who_is_local_but_the_host_must_be_a_loopback_name() {
        let sees = |local, address: &str, host| {
            let door = Door::between(address.parse().unwrap(), address.parse().unwrap(), local);
            let sender = Sender { host: Some(host), ..Sender::new(door) };
            (sender.is_this_machine(), sender.is_in_tunnel())
        };
        assert_eq!(sees(LocalPeers::All, "10.0.0.1", "localhost:9644"), (true, false));
        assert_eq!(sees(LocalPeers::All, "10.0.0.1", "evil.example"), (false, false));
        assert_eq!(sees(LocalPeers::None, "127.0.0.1", "localhost:9644"), (false, true));
        assert_eq!(sees(LocalPeers::None, "127.0.0.1", "evil.example"), (false, false));
        assert_eq!(sees(LocalPeers::None, "10.0.0.1", "localhost:9644"), (false, false));
    }

    #[test]
    fn only_the_own_page_and_programs_may_change_something() {
        let json = Sender {
            host: Some("127.0.0.1:9644"),
            media_type: "application/json; charset=utf-8",
            ..Sender::new(Door::Loopback)
        };
        assert_eq!(json.may_change(), Ok(()), "a program sends neither Origin nor Sec-Fetch-Site");
        let own = Sender { origin: Some("http://127.0.0.1:9644"), site: Some("same-origin"), ..json };
        assert_eq!(own.may_change(), Ok(()));
        for origin in ["http://evil.example", "https://127.0.0.1:9644", "http://127.0.0.1:8080", "null", ""] {
            assert!(Sender { origin: Some(origin), ..json }.may_change().is_err(), "{origin}");
        }
        for site in ["cross-site", "same-site"] {
            assert!(Sender { site: Some(site), ..own }.may_change().is_err(), "{site}");
        }
        for media_type in ["", "text/plain", "application/x-www-form-urlencoded", "application/jsonp"] {
            assert!(Sender { media_type, ..own }.may_change().is_err(), "{media_type}");
        }
    }
}
