//! Classifies the sender of an HTTP request by its connection and headers, and decides what the sender may do.

use hyper::header::{ACCEPT, ACCEPT_LANGUAGE, CONTENT_TYPE, HOST, HeaderName, ORIGIN};
use hyper::http::request::Parts;
use std::net::IpAddr;

const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// A value that isn't ASCII must not count as a missing header: requests without `Host` or `Origin` are trusted.
pub(super) fn header(head: &Parts, name: HeaderName) -> Option<&str> {
    head.headers.get(name).map(|value| value.to_str().unwrap_or("\u{fffd}"))
}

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
    /// Whether the headers are those that a browser sends to a web site without TLS. Scripts can neither remove
    /// `Accept-Language` nor add `Sec-Fetch-Mode`. Node's `fetch` sends both.
    pub(super) is_like_browser: bool,
    pub(super) has_logged_in: bool,
}

impl<'a> Sender<'a> {
    pub(super) fn of(door: Door, head: &'a Parts) -> Self {
        Sender {
            door,
            // If the request's target is an absolute URL, its host overrides the header `Host` (RFC 9112, 3.2.2).
            host: head.uri.authority().map(|authority| authority.as_str()).or(header(head, HOST)),
            accept: header(head, ACCEPT).unwrap_or_default(),
            media_type: header(head, CONTENT_TYPE).unwrap_or_default(),
            origin: header(head, ORIGIN),
            site: header(head, SEC_FETCH_SITE),
            is_like_browser: head.headers.contains_key(ACCEPT_LANGUAGE)
                && !head.headers.contains_key(SEC_FETCH_MODE),
            has_logged_in: false,
        }
    }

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
            is_like_browser: false,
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

    /// Checks that no web site has sent the request, to a service that has no pages and that programs may know by any name.
    ///
    /// A site that resolves its own name to this service (DNS rebinding) reads without an `Origin`. Such a name is refused on a
    /// loopback address, and elsewhere from a browser. With TLS, the certificate doesn't fit it.
    ///
    /// # Errors
    /// The request is rejected. The message is for the client.
    pub(super) fn check_is_program(&self, own_names: &[String]) -> Result<(), &'static str> {
        if self.origin.is_some() || self.site.is_some_and(|site| site != "none") {
            return Err("Web sites can't use this service.");
        }
        let is_foreign =
            |name: &str| may_be_web_site(name) && !own_names.iter().any(|it| it.eq_ignore_ascii_case(name));
        let is_suspect = self.door == Door::Tunnel || self.door == Door::Network && self.is_like_browser;
        if is_suspect && self.host.map(without_port).is_some_and(is_foreign) {
            return Err(
                "The header Host may name a web site. Use localhost, an IP address or the broker's advertised name.",
            );
        }
        Ok(())
    }

    /// Whether the body has a type that an old browser sends for a form of any web site, without an `Origin`.
    pub(super) fn sends_form(&self) -> bool {
        let types = ["application/x-www-form-urlencoded", "multipart/form-data", "text/plain"];
        types.iter().any(|it| self.has_media_type(it))
    }

    fn has_media_type(&self, wanted: &str) -> bool {
        self.media_type.split(';').next().unwrap_or_default().trim().eq_ignore_ascii_case(wanted)
    }

    /// Checks that the request may change something. This guards against cross-site requests: a browser reports the
    /// origin of each request, and sends JSON to another site only with that site's consent.
    ///
    /// # Errors
    /// The request is rejected. The message is for the client.
    pub(super) fn may_change(&self) -> Result<(), &'static str> {
        if !self.has_media_type("application/json") {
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

/// The name or address in the header `Host`.
fn without_port(host: &str) -> &str {
    let name = host.rsplit_once(':').filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
    name.map_or(host, |(name, _)| name).trim_start_matches('[').trim_end_matches(']')
}

/// Whether the header `Host` contains a loopback name or address.
fn is_loopback_name(host: &str) -> bool {
    let name = without_port(host);
    name.eq_ignore_ascii_case("localhost")
        || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Whether a stranger could own a name in the public DNS.
fn may_be_web_site(name: &str) -> bool {
    let is_private =
        |top: &str| ["localhost", "internal", "local"].iter().any(|it| it.eq_ignore_ascii_case(top));
    name.parse::<IpAddr>().is_err() && name.rsplit_once('.').is_some_and(|(_, top)| !is_private(top))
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
    fn programs_may_use_any_name_but_web_sites_none() {
        let own = ["kafka.example".to_owned()];
        let passes = |door, is_like_browser, host| {
            Sender { host: Some(host), is_like_browser, ..Sender::new(door) }.check_is_program(&own).is_ok()
        };
        for host in
            ["localhost:8081", "[::1]:1", "10.0.0.1", "kafka:8081", "KAFKA.example:1", "host.docker.internal"]
        {
            assert!(passes(Door::Tunnel, true, host), "{host}");
        }
        for host in ["evil.example:8081", "localhost.evil.example", "127.0.0.1.evil.example", "evil."] {
            assert!(!passes(Door::Tunnel, false, host) && !passes(Door::Network, true, host), "{host}");
            assert!(passes(Door::Network, false, host) && passes(Door::Encrypted, true, host), "{host}");
        }
        let program = Sender::new(Door::Encrypted);
        for site in
            [Sender { origin: Some("null"), ..program }, Sender { site: Some("cross-site"), ..program }]
        {
            assert!(site.check_is_program(&own).is_err());
        }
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
