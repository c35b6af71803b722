//! The request and response types that page handlers use.

use super::login::User;
use hyper::StatusCode;
use ringlog_base::escape::{printable_json, printable_lines};
use ringlog_security::acl::Sight;

/// A request for a page.
#[derive(Clone, Copy, Debug)]
pub struct PageRequest<'a> {
    /// The part of the path after the route's prefix.
    pub rest: &'a str,
    /// The query string; empty if the URL has no question mark.
    pub query: &'a str,
    /// The media types that the client accepts: the header `Accept`, or nothing.
    pub accept: &'a str,
    /// The JSON body of a POST request. Only pages that change something get a body.
    pub body: Option<&'a [u8]>,
    /// The logged-in user; `None` if the client didn't have to log in.
    pub user: Option<&'a User>,
}

impl PageRequest<'_> {
    /// What the page may show. A client that didn't have to log in sees everything.
    #[must_use]
    pub fn sight(&self) -> Sight {
        self.user.map(|it| it.sight.clone()).unwrap_or_default()
    }
}

/// A response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    pub(super) status: StatusCode,
    pub(super) media_type: &'static str,
    pub(super) body: String,
}

impl Page {
    /// A page with this media type.
    #[must_use]
    pub fn new(media_type: &'static str, body: String) -> Self {
        Page { status: StatusCode::OK, media_type, body }
    }

    /// A page of text. Control characters are escaped, because `curl` and `ringlog` print pages to terminals. Line
    /// breaks are kept, so the caller must escape those in names that clients have chosen.
    #[must_use]
    pub fn text(body: String) -> Self {
        Page::new("text/plain; charset=utf-8", printable_lines(&body).into_owned())
    }

    #[must_use]
    pub fn json(body: String) -> Self {
        let escaped = match printable_json(&body) {
            std::borrow::Cow::Owned(escaped) => Some(escaped),
            std::borrow::Cow::Borrowed(_) => None,
        };
        Page::new("application/json", escaped.unwrap_or(body))
    }

    /// The same page with status 503, by which load balancers and probes recognise a service that isn't ready.
    #[must_use]
    pub fn unavailable(self) -> Self {
        self.with_status(StatusCode::SERVICE_UNAVAILABLE)
    }

    /// The same page with status 400: something is wrong with the request.
    #[must_use]
    pub fn bad_request(self) -> Self {
        self.with_status(StatusCode::BAD_REQUEST)
    }

    /// The same page with status 403: the request isn't allowed.
    #[must_use]
    pub fn forbidden(self) -> Self {
        self.with_status(StatusCode::FORBIDDEN)
    }

    pub(super) fn with_status(self, status: StatusCode) -> Self {
        Page { status, ..self }
    }

    #[must_use]
    pub fn body(&self) -> &str {
        &self.body
    }
}
