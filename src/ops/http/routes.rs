//! Maps paths to pages, and decides who may see each page.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "no shard runs on the threads of pages"
)]

use super::login::User;
use super::page::{Page, PageRequest};
use super::sender::Sender;
use hyper::{Method, StatusCode};
use ringlog_base::memory::Pool;
use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// Maximum number of requests for one route that are processed at the same time. Further requests wait, so a slow page
/// delays only its own clients.
pub(super) const CONCURRENT_MAX: usize = 4;

/// Maximum number of cached responses per route. Each user needs a separate response.
const SHARED_MAX: usize = 8;

/// A page of up to this size is sent without a reservation. The number of connections limits that memory.
const UNCOUNTED_PAGE_BYTES_MAX: usize = 1 << 20;

/// Who may see a page. Clients that `admin.local.clients` exempts from the login see all pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Everybody who can connect.
    Everybody,
    /// Clients that have logged in. The page must show only what `PageRequest::sight` has.
    Users,
    /// Like `Users`, for those who may describe the cluster.
    Monitors,
    /// Users who may see everything, for pages that can contain any name.
    Operators,
}

impl Audience {
    fn refusal(self, User { principal, sight, .. }: &User) -> Option<String> {
        let what = match self {
            Audience::Monitors if !sight.has_cluster() => "an ACL that allows Describe on the cluster",
            Audience::Operators if !sight.has_everything() => {
                "Describe on the cluster and on all topics, groups and transactional IDs, because this page can name any"
            }
            _ => return None,
        };
        Some(format!("{principal} needs {what}.\n"))
    }
}

type PageSource = Box<dyn Fn(&PageRequest<'_>) -> Option<Page> + Send + Sync>;

/// A cached response, which is reused for other clients with the same request.
struct SharedPage {
    at: Instant,
    /// The value of the change counter `changes_made` when this response began to be built. The response is stale once
    /// the counter differs.
    changes: u64,
    request: String,
    /// The user who asked. ACLs decide the content of a response, so it is reused only for the same user.
    user: Option<User>,
    page: Page,
}

/// A page, or all pages below a path. The page at `/` is for browsers; other clients get a list of pages there.
pub struct Route {
    /// The route's path. If it ends with a slash, the route also serves all paths below it.
    path: &'static str,
    audience: Audience,
    about: &'static str,
    /// Whether the route modifies the cluster, and so must be requested by POST.
    changes: bool,
    source: PageSource,
    /// How long a response is reused, and the recent responses, newest first.
    shared: Option<(Duration, Mutex<Vec<SharedPage>>)>,
    /// The number of changes made through any route. A change invalidates all cached responses.
    changes_made: Arc<AtomicU64>,
    /// The permits for concurrent requests.
    pub(super) turns: Arc<Semaphore>,
    /// The pool for large pages, until their clients have received them.
    memory: Option<Arc<Pool>>,
}

impl Route {
    /// Creates a route. `about` describes the page in the list at `/`; if it is empty, the page isn't listed. `source`
    /// may block, and returns `None` for "not found".
    pub fn new(
        path: &'static str,
        audience: Audience,
        about: &'static str,
        source: impl Fn(&PageRequest<'_>) -> Option<Page> + Send + Sync + 'static,
    ) -> Self {
        let turns = Arc::new(Semaphore::new(CONCURRENT_MAX));
        Route {
            path,
            audience,
            about,
            changes: false,
            source: Box::new(source),
            shared: None,
            changes_made: Arc::default(),
            turns,
            memory: None,
        }
    }

    /// Makes this route reuse its response for equal requests within `time`. Clients that ask at the same time wait for
    /// a single response, so many clients cost no more than one. A page for everybody gets no query.
    #[must_use]
    pub fn shared(self, time: Duration) -> Self {
        Route { shared: Some((time, Mutex::default())), ..self }
    }

    /// Makes this route count its large pages in a pool, and wait while the pool has no room. A page that had
    /// to wait is built again.
    #[must_use]
    pub fn counted_in(self, pool: Arc<Pool>) -> Self {
        Route { memory: Some(pool), ..self }
    }

    /// The pool that a page needs memory from until its client has received it, and the bytes.
    pub(super) fn memory_for(&self, page: &Page) -> Option<(&Arc<Pool>, usize)> {
        let pool = self.memory.as_ref().filter(|_| page.body.len() > UNCOUNTED_PAGE_BYTES_MAX)?;
        Some((pool, page.body.len().min(pool.floor())))
    }

    /// Creates a route with which operators modify the cluster. Clients send JSON by POST.
    pub fn change(
        path: &'static str,
        about: &'static str,
        source: impl Fn(&PageRequest<'_>) -> Option<Page> + Send + Sync + 'static,
    ) -> Self {
        Route { changes: true, ..Route::new(path, Audience::Users, about, source) }
    }

    /// Returns the page for a request. `request.rest` is the whole path.
    pub(super) fn page(&self, request: &PageRequest<'_>) -> Page {
        if let Some(refusal) = request.user.and_then(|user| self.audience.refusal(user)) {
            return Page::text(refusal).forbidden();
        }
        let Some((time, last)) = &self.shared else {
            let page = self.run(request);
            self.changes_made.fetch_add(u64::from(self.changes), Ordering::Relaxed);
            return page;
        };
        // A stranger must not make the node build an expensive page again by varying the query.
        let query = if self.audience == Audience::Everybody { "" } else { request.query };
        let request = &PageRequest { query, ..*request };
        let name = format!("{}?{query}", request.rest);
        let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
        let changes = self.changes_made.load(Ordering::Relaxed);
        last.retain(|it| it.changes == changes && it.at.elapsed() < *time);
        if let Some(shared) = last.iter().find(|it| it.request == name && it.user.as_ref() == request.user) {
            return shared.page.clone();
        }
        let (page, user) = (self.run(request), request.user.cloned());
        last.insert(0, SharedPage { at: Instant::now(), changes, request: name, user, page: page.clone() });
        last.truncate(SHARED_MAX);
        page
    }

    fn run(&self, request: &PageRequest<'_>) -> Page {
        let rest = request.rest.strip_prefix(self.path).unwrap_or_default();
        (self.source)(&PageRequest { rest, ..*request }).unwrap_or_else(|| not_found(request.rest))
    }

    pub(super) fn changes(&self) -> bool {
        self.changes
    }

    fn matches(&self, path: &str) -> bool {
        if self.path.ends_with('/') && self.path != "/" {
            path.starts_with(self.path)
        } else {
            path == self.path
        }
    }
}

/// All pages of a service.
pub(super) struct Routes(Vec<Arc<Route>>);

/// How the server must handle a request.
pub(super) enum Decision {
    Run(Arc<Route>),
    Answer(Page),
}

impl Routes {
    pub(super) fn new(mut routes: Vec<Route>) -> Self {
        let changes_made = Arc::new(AtomicU64::new(0));
        routes.iter_mut().for_each(|route| route.changes_made = Arc::clone(&changes_made));
        Routes(routes.into_iter().map(Arc::new).collect())
    }

    /// The maximum number of requests that are processed at the same time.
    pub(super) fn concurrent_max(&self) -> usize {
        self.0.len().max(1) * CONCURRENT_MAX
    }

    pub(super) fn decide(&self, method: &Method, path: &str, sender: &Sender<'_>) -> Decision {
        let is_operator = sender.is_this_machine() || sender.has_logged_in;
        let route = self.0.iter().find(|route| route.matches(path));
        if path == "/" && !(is_operator && sender.wants_html() && route.is_some()) {
            return if is_read(method) {
                Decision::Answer(self.list(is_operator))
            } else {
                not_allowed(false)
            };
        }
        let Some(route) = route else { return Decision::Answer(not_found(path)) };
        // The page at `/` contains no data, so other web sites may link to it.
        if route.audience != Audience::Everybody
            && (!is_operator || sender.acts_for_other_site() && path != "/" && !route.changes)
        {
            return Decision::Answer(refused());
        }
        match (route.changes, method == Method::POST, is_read(method)) {
            (true, true, _) => match sender.may_change() {
                Ok(()) => Decision::Run(route.clone()),
                Err(reason) => Decision::Answer(Page::text(format!("{reason}\n")).forbidden()),
            },
            (false, _, true) => Decision::Run(route.clone()),
            (changes, ..) => not_allowed(changes),
        }
    }

    /// The path of the route that serves `path`; empty if there is no such route.
    pub(super) fn route_of(&self, path: &str) -> &'static str {
        self.0.iter().find(|route| route.matches(path)).map_or("", |route| route.path)
    }

    /// Whether the page at this path needs a login.
    pub(super) fn needs_login(&self, path: &str) -> bool {
        self.0.iter().any(|route| route.matches(path) && route.audience != Audience::Everybody)
    }

    /// Whether the route at this path modifies the cluster.
    pub(super) fn changes(&self, path: &str) -> bool {
        self.0.iter().any(|route| route.matches(path) && route.changes)
    }

    fn list(&self, is_operator: bool) -> Page {
        let mut text = String::from("pages of this broker:\n");
        let visible = |route: &&Arc<Route>| is_operator || route.audience == Audience::Everybody;
        for route in self.0.iter().filter(visible).filter(|route| !route.about.is_empty()) {
            let _ = writeln!(text, "  {:<16} {}", route.path, route.about);
        }
        Page::text(text)
    }
}

fn is_read(method: &Method) -> bool {
    [Method::GET, Method::HEAD].contains(method)
}

/// The response to a request whose HTTP method the page doesn't support.
fn not_allowed(changes: bool) -> Decision {
    let methods = if changes { "POST" } else { "GET and HEAD" };
    let page = Page::text(format!("Only {methods} can be used here.\n"));
    Decision::Answer(page.with_status(StatusCode::METHOD_NOT_ALLOWED))
}

fn not_found(path: &str) -> Page {
    let text = format!("There is nothing at {path}; the pages are listed at /.\n");
    Page::text(text).with_status(StatusCode::NOT_FOUND)
}

fn refused() -> Page {
    let text = "This page is only for programs on this machine, which connect to a loopback address by that address \
        or as localhost. If the cluster has logins, a controller shows it only on admin.sock.\n";
    Page::text(text.to_owned()).with_status(StatusCode::FORBIDDEN)
}

#[cfg(test)]
mod tests {
    use super::super::sender::Door;
    use super::*;

    fn routes() -> Routes {
        let page = |request: &PageRequest<'_>| {
            (request.rest != "nobody").then(|| Page::text(format!("{}\n", request.rest)))
        };
        Routes::new(vec![
            Route::new("/health", Audience::Everybody, "health", page),
            Route::new("/group/", Audience::Operators, "groups", page),
            Route::new("/", Audience::Operators, "a page for browsers", page),
            Route::change("/do/", "", page),
        ])
    }

    fn run(method: &Method, path: &str, sender: &Sender<'_>) -> Page {
        let request = PageRequest { rest: path, query: "", accept: "", body: None, user: None };
        match routes().decide(method, path, sender) {
            Decision::Run(route) => route.page(&request),
            Decision::Answer(page) => page,
        }
    }

    fn status(method: &Method, path: &str, door: Door, host: Option<&str>) -> u16 {
        run(method, path, &Sender { host, ..Sender::new(door) }).status.as_u16()
    }

    #[test]
    fn a_path_that_ends_with_a_slash_stands_for_all_below_it() {
        let get = |path| status(&Method::GET, path, Door::Socket, None);
        assert_eq!([get("/health"), get("/health/x"), get("/healthy")], [200, 404, 404]);
        assert_eq!([get("/group/a"), get("/group/nobody"), get("/group")], [200, 404, 404]);
        assert_eq!(status(&Method::POST, "/health", Door::Socket, None), 405);
    }

    #[test]
    fn a_shared_response_is_made_once_for_each_request() {
        let made = std::sync::atomic::AtomicU32::new(0);
        let source = move |_: &PageRequest<'_>| {
            Some(Page::text(made.fetch_add(1, std::sync::atomic::Ordering::Relaxed).to_string()))
        };
        let route = Route::new("/lag", Audience::Operators, "", source).shared(Duration::from_secs(3600));
        let get =
            |query| route.page(&PageRequest { rest: "/lag", query, accept: "", body: None, user: None }).body;
        assert_eq!([get(""), get(""), get("group=a"), get("group=a")], ["0", "0", "1", "1"]);
        let route = route.shared(Duration::ZERO);
        let get =
            |query| route.page(&PageRequest { rest: "/lag", query, accept: "", body: None, user: None }).body;
        assert_eq!([get(""), get("")], ["2", "3"], "it is too old");
        let route = route.shared(Duration::from_secs(3600));
        let get_as = |name: &str| {
            let user = User {
                principal: name.to_owned(),
                address: [10, 0, 0, 1].into(),
                sight: Default::default(),
                can_sign_out: false,
            };
            route
                .page(&PageRequest { rest: "/lag", query: "", accept: "", body: None, user: Some(&user) })
                .body
        };
        assert_eq!(["a", "b", "a", "b"].map(get_as), ["4", "5", "4", "5"], "each user has its own");
        let route = Route { audience: Audience::Everybody, ..route };
        let get =
            |query| route.page(&PageRequest { rest: "/lag", query, accept: "", body: None, user: None }).body;
        assert_eq!([get("1"), get("2")], ["6", "6"], "a stranger can't get past the cache");
    }

    #[test]
    fn only_programs_on_this_machine_see_what_is_theirs() {
        let get = |door, host| status(&Method::GET, "/group/a", door, host);
        for host in ["localhost", "LOCALHOST:9644", "127.0.0.1", "127.0.0.1:9644", "[::1]:9644", "[::1]"] {
            assert_eq!(get(Door::Loopback, Some(host)), 200, "{host}");
            assert_eq!(get(Door::Network, Some(host)), 403, "{host}");
        }
        for host in ["evil.example:9644", "localhost.evil.example", "10.0.0.1", "127.0.0.1.evil.example", ""]
        {
            assert_eq!(get(Door::Loopback, Some(host)), 403, "{host}");
        }
        assert_eq!(get(Door::Socket, Some("evil.example")), 200, "no browser opens it");
        assert_eq!(status(&Method::GET, "/health", Door::Network, Some("broker-1")), 200);
    }

    #[test]
    fn other_web_sites_get_no_page_that_is_for_this_machine() {
        let sender = Sender { site: Some("cross-site"), accept: "text/html", ..Sender::new(Door::Loopback) };
        let get = |path, sender: &Sender<'_>| run(&Method::GET, path, sender).status.as_u16();
        assert_eq!([get("/group/a", &sender), get("/health", &sender), get("/", &sender)], [403, 200, 200]);
        assert_eq!(get("/group/a", &Sender { site: Some("same-origin"), ..sender }), 200);
    }

    #[test]
    fn the_list_has_what_the_client_may_see() {
        let list = |door| run(&Method::GET, "/", &Sender::new(door)).body;
        assert!(list(Door::Loopback).contains("/health") && list(Door::Loopback).contains("/group/"));
        assert!(list(Door::Network).contains("/health") && !list(Door::Network).contains("/group/"));
    }

    #[test]
    fn browsers_on_this_machine_get_a_page_at_the_root() {
        let accept = "text/html,*/*;q=0.8";
        let get = |door| run(&Method::GET, "/", &Sender { accept, ..Sender::new(door) }).body;
        assert_eq!(get(Door::Loopback), "\n");
        assert!(get(Door::Network).starts_with("pages of this broker"));
    }

    #[test]
    fn changes_are_made_by_post_and_not_for_web_sites() {
        let json = Sender { media_type: "application/json", ..Sender::new(Door::Loopback) };
        let post = |sender: &Sender<'_>| run(&Method::POST, "/do/it", sender).status.as_u16();
        assert_eq!(post(&json), 200);
        assert_eq!(post(&Sender { site: Some("cross-site"), ..json }), 403);
        assert_eq!(run(&Method::GET, "/do/it", &json).status.as_u16(), 405);
        assert_eq!(run(&Method::POST, "/", &json).status.as_u16(), 405);
    }
}
