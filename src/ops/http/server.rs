//! Listeners and connections. A connection serves one request, within a limited time.

use super::connections::{ANSWERED_MAX, OpenConnections};
use super::login::PASSWORD_CHALLENGE;
use super::login::{Credentials, LOGINS_MAX, LoginError, LoginRunner, Logins, ServerTls, User};
use super::page::{Page, PageRequest};
use super::routes::{Decision, Route, Routes};
use super::sender::{Door, LocalPeers, Sender, header};
use hyper::body::{Body, Bytes, Incoming};
use hyper::header::{
    ALLOW, AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue, REFERRER_POLICY,
    WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use ringlog_base::memory::{Holder, Lease, Share, poll_for_memory};
use socket2::SockRef;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// Length of the accept queue. A client that finds the queue full tries again only after a second.
const BACKLOG: u32 = 4096;

/// Maximum size of a request's head. It has room for the largest bearer token.
pub(super) const HEAD_BYTES_MAX: usize = 64 * 1024;

/// Maximum size of a request's body.
const BODY_BYTES_MAX: usize = 256 * 1024;

/// The Content Security Policy: browsers load only this service's files, and never show them in another site's frame.
/// So text from records can't run as a script, even if a page has a bug.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
     connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The first byte of a TLS handshake (RFC 8446, section 5.1). No HTTP request begins with this byte.
const TLS_HANDSHAKE: u8 = 22;

/// Timeout for each of these steps: the first byte, the TLS handshake, and the request's headers.
pub(super) const HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit until a page is ready. Some pages query all brokers of the cluster, which takes seconds.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// A client may take any time to receive a page, but must accept further bytes within this time.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Pause after a failed accept (no file descriptors left). Retrying at once would only use CPU.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// An HTTP server that isn't running yet.
pub struct AdminServer {
    runtime: Runtime,
    service: Arc<Service>,
}

/// The state that all connections share.
struct Service {
    routes: Routes,
    /// Checks logins; `None` if nobody can log in.
    logins: Option<LoginRunner>,
    local: LocalPeers,
    head_timeout: Duration,
}

/// What is known about a client from its connection, before its request is read.
struct Client {
    door: Door,
    address: IpAddr,
    /// The client's certificate, in DER.
    certificate: Option<Vec<u8>>,
    /// All open connections of the listener that accepted this client.
    open: OpenConnections,
    /// The memory of the client's page, which is returned when the connection ends.
    page_memory: OnceLock<Option<Lease>>,
}

impl AdminServer {
    /// Creates a server. Without `logins`, clients on other machines get only the public pages.
    ///
    /// # Errors
    /// The async runtime can't be created.
    pub fn new(routes: Vec<Route>, logins: Option<Arc<dyn Logins>>, local: LocalPeers) -> io::Result<Self> {
        let service = Arc::new(Service {
            routes: Routes::new(routes),
            logins: logins.map(LoginRunner::new),
            local,
            head_timeout: HEAD_TIMEOUT,
        });
        let mut builder = Builder::new_current_thread();
        let threads = builder
            .enable_all()
            .max_blocking_threads(service.routes.concurrent_max() + LOGINS_MAX)
            .thread_name("pages");
        Ok(AdminServer { runtime: threads.build()?, service })
    }

    /// Accepts clients on an address, as soon as the server runs. Returns the address with its port.
    ///
    /// # Errors
    /// The address isn't local, is in use, or requires privileges.
    pub fn listen_tcp(&self, address: SocketAddr) -> io::Result<SocketAddr> {
        let _runtime = self.runtime.enter();
        let listener = bind(address)?;
        let bound = listener.local_addr()?;
        self.runtime.spawn(accept(listener, OpenConnections::new(ANSWERED_MAX), self.service.clone()));
        Ok(bound)
    }

    /// Returns the work that creates a Unix socket at `path`, and waits for its disk. Clients are accepted as soon as the server
    /// runs. Access is controlled by the socket's file permissions. A socket left by an earlier process is replaced.
    #[expect(
        clippy::disallowed_methods,
        reason = "no shard runs on this thread, and its runtime makes the socket"
    )]
    pub fn listen_unix(&self, path: &Path) -> impl FnOnce() -> io::Result<()> + Send + use<> {
        let (path, runtime, service) = (path.to_owned(), self.runtime.handle().clone(), self.service.clone());
        move || {
            match std::fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            let _runtime = runtime.enter();
            runtime.spawn(accept(UnixListener::bind(&path)?, OpenConnections::new(ANSWERED_MAX), service));
            Ok(())
        }
    }

    /// Serves on this thread until the process ends.
    pub fn run(self) {
        self.runtime.block_on(std::future::pending())
    }

    #[cfg(test)]
    pub(crate) fn with_head_timeout(mut self, timeout: Duration) -> Self {
        Arc::get_mut(&mut self.service).expect("nothing listens yet").head_timeout = timeout;
        self
    }
}

/// Must be called within a runtime.
pub(super) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    SockRef::from(&socket).set_tcp_user_timeout(Some(STALL_TIMEOUT))?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

pub(super) async fn begins_with_tls(stream: &TcpStream, timeout: Duration) -> io::Result<bool> {
    let mut first = [0];
    tokio::time::timeout(timeout, stream.peek(&mut first)).await??;
    Ok(first == [TLS_HANDSHAKE])
}

/// Performs the handshake. Returns the client's certificate too, in DER.
pub(super) async fn encrypt(
    stream: TcpStream,
    tls: ServerTls,
    timeout: Duration,
) -> io::Result<(TlsStream<TcpStream>, Option<Vec<u8>>)> {
    let stream = tokio::time::timeout(timeout, TlsAcceptor::from(tls).accept(stream)).await??;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let certificate = chain.first().map(|certificate| certificate.to_vec());
    Ok((stream, certificate))
}

/// A socket that accepts connections for a service.
pub(super) trait Listener<S> {
    type Stream;
    /// The next connection, and the address of its client.
    fn next(&self) -> impl Future<Output = io::Result<(Self::Stream, IpAddr)>> + Send;
    /// Serves a connection. An error concerns only its client.
    fn serve(
        stream: Self::Stream,
        open: OpenConnections,
        service: Arc<S>,
    ) -> impl Future<Output = io::Result<()>> + Send + 'static;
}

impl Listener<Service> for TcpListener {
    type Stream = TcpStream;

    async fn next(&self) -> io::Result<(TcpStream, IpAddr)> {
        self.accept().await.map(|(stream, peer)| (stream, peer.ip()))
    }

    /// The same port serves HTTP and HTTPS, so that probes and programs on this machine need no certificates.
    async fn serve(stream: TcpStream, open: OpenConnections, service: Arc<Service>) -> io::Result<()> {
        let address = stream.peer_addr()?.ip().to_canonical();
        let logins = if begins_with_tls(&stream, service.head_timeout).await? {
            service.logins.as_ref()
        } else {
            None
        };
        let Some(tls) = logins.and_then(|runner| runner.logins.tls()) else {
            let door = Door::between(address, stream.local_addr()?.ip(), service.local);
            serve(stream, Client::new(door, address, None, open), service).await;
            return Ok(());
        };
        stream.set_nodelay(true)?;
        let (stream, certificate) = encrypt(stream, tls, service.head_timeout).await?;
        serve(stream, Client::new(Door::Encrypted, address, certificate, open), service).await;
        Ok(())
    }
}

impl Listener<Service> for UnixListener {
    type Stream = UnixStream;

    async fn next(&self) -> io::Result<(UnixStream, IpAddr)> {
        Ok((self.accept().await?.0, Ipv4Addr::LOCALHOST.into()))
    }

    async fn serve(stream: UnixStream, open: OpenConnections, service: Arc<Service>) -> io::Result<()> {
        let client = Client::new(Door::Socket, Ipv4Addr::LOCALHOST.into(), None, open);
        serve(stream, client, service).await;
        Ok(())
    }
}

pub(super) async fn accept<S, L: Listener<S>>(listener: L, open: OpenConnections, service: Arc<S>) {
    loop {
        let Ok((stream, address)) = listener.next().await else {
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };
        let task = tokio::spawn(L::serve(stream, open.clone(), service.clone()));
        open.add(task.abort_handle(), address.into());
        // Yield, so that a request that has already arrived is read before newer connections can evict its connection
        // as idle.
        tokio::task::yield_now().await;
    }
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin + 'static, client: Client, service: Arc<Service>) {
    let (client, head_timeout) = (Arc::new(client), service.head_timeout);
    let respond = service_fn(move |request| {
        let responded = tokio::time::timeout(PAGE_TIMEOUT, respond(request, client.clone(), service.clone()));
        async { Ok::<_, Infallible>(responded.await.unwrap_or_else(|_| timed_out())) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(head_timeout)
        .max_buf_size(HEAD_BYTES_MAX)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), respond);
    // An error concerns only this client, which disconnected or was too slow.
    let _ = connection.await;
}

fn timed_out() -> Response<String> {
    let page = Page::text("The page wasn't ready within a minute. Try again.\n".to_owned());
    response(page.with_status(StatusCode::SERVICE_UNAVAILABLE), "")
}

/// HTTP has no way to end a login. So this page accepts only the user `signed-out` with the password `x`, which then replaces
/// the browser's stored password.
const SIGN_OUT_PAGE: &str = "/sign-out";
const SIGNED_OUT: &str = "Basic c2lnbmVkLW91dDp4";

async fn respond(request: Request<Incoming>, client: Arc<Client>, service: Arc<Service>) -> Response<String> {
    let (head, body) = request.into_parts();
    let header = |name| header(&head, name);
    let sender = Sender::of(client.door, &head);
    let (path, routes) = (head.uri.path(), &service.routes);
    let permits = client.open.begin_request(tokio::task::id(), routes.route_of(path));
    let needs_login = !sender.is_this_machine() && routes.needs_login(path);
    let authorization = header(AUTHORIZATION).filter(|it| *it != SIGNED_OUT);
    if path == SIGN_OUT_PAGE {
        return match header(AUTHORIZATION) == Some(SIGNED_OUT) {
            true => response(Page::text("Signed out.\n".to_owned()), ""),
            false => refusal(&LoginError::Challenge(PASSWORD_CHALLENGE)),
        };
    }
    let user = match service.logins.as_ref().filter(|_| needs_login) {
        None => None,
        Some(logins) => match logins.log_in(client.credentials(&sender, authorization)).await {
            Ok(user) => Some(user),
            Err(error) => return refusal(&error),
        },
    };
    let sender = Sender { has_logged_in: user.is_some(), ..sender };
    let (page, methods) = match routes.decide(&head.method, path, &sender) {
        Decision::Answer(page) => (page, if routes.changes(path) { "POST" } else { "GET, HEAD" }),
        Decision::Run(route) => {
            let body = if route.changes() { read_body(body).await } else { Some(Vec::new()) };
            let accept = sender.accept.to_owned();
            let query = head.uri.query().unwrap_or_default().to_owned();
            let page = match body {
                Some(body) => {
                    let request = OwnedRequest { path: path.to_owned(), query, accept, body, user };
                    let (page, memory) = run_within_memory(route, Arc::new(request), &permits).await;
                    client.page_memory.get_or_init(|| memory);
                    page
                }
                None => Page::text(format!("At most {BODY_BYTES_MAX} bytes can be sent.\n")).bad_request(),
            };
            (page, "")
        }
    };
    response(page, methods)
}

impl Client {
    fn new(door: Door, address: IpAddr, certificate: Option<Vec<u8>>, open: OpenConnections) -> Self {
        Client { door, address, certificate, open, page_memory: OnceLock::new() }
    }

    fn credentials(&self, sender: &Sender<'_>, authorization: Option<&str>) -> Credentials {
        Credentials {
            address: self.address,
            is_encrypted: self.door == Door::Encrypted,
            is_local: sender.is_in_tunnel(),
            authorization: authorization.map(str::to_owned),
            certificate: self.certificate.clone(),
        }
    }
}

fn refusal(error: &LoginError) -> Response<String> {
    let mut response = response(error.page(), "");
    if let LoginError::Challenge(challenge) = error {
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
    }
    response
}

/// Reads the body of a request. `None` if it is too long or incomplete.
async fn read_body(mut body: Incoming) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(data) = next_data(&mut body).await {
        let data = data.ok().filter(|data| bytes.len() + data.len() <= BODY_BYTES_MAX)?;
        bytes.extend_from_slice(&data);
    }
    Some(bytes)
}

/// The next piece of a body. Trailers count as an empty piece.
pub(super) async fn next_data(body: &mut Incoming) -> Option<hyper::Result<Bytes>> {
    let frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await?;
    Some(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

/// An owned copy of a request, which can be moved to another thread.
struct OwnedRequest {
    path: String,
    query: String,
    accept: String,
    body: Vec<u8>,
    user: Option<User>,
}

/// Builds a page, and reserves the memory in which it stays until its client has received it.
async fn run_within_memory(
    route: Arc<Route>,
    request: Arc<OwnedRequest>,
    permits: &Semaphore,
) -> (Page, Option<Lease>) {
    let user = Holder::named(request.user.as_ref().map_or("", |it| &it.principal));
    let mut reserved = None;
    loop {
        let page = run(route.clone(), request.clone(), permits).await;
        drop(reserved.take());
        let Some((pool, bytes)) = route.memory_for(&page) else { return (page, None) };
        let reserve = || pool.try_lease(user, bytes, Share::ThreeQuarters);
        if let Some(lease) = reserve() {
            return (page, Some(lease));
        }
        // The page is built again once there is memory. A waiting request holds neither memory nor a permit, so it
        // delays no other request.
        drop(page);
        let try_reserve = || {
            reserved = reserve();
            reserved.is_some()
        };
        poll_for_memory(try_reserve, tokio::time::sleep).await;
    }
}

/// Runs a route's handler on a thread where it may block.
async fn run(route: Arc<Route>, request: Arc<OwnedRequest>, permits: &Semaphore) -> Page {
    let _permit = permits.acquire().await;
    let turn = route.turns.clone().acquire_owned().await;
    let page = tokio::task::spawn_blocking(move || {
        // Hold the semaphore permit until the page is built, even if its client has disconnected.
        let _turn = turn;
        let OwnedRequest { path, query, accept, body, user } = &*request;
        let body = route.changes().then_some(&body[..]);
        route.page(&PageRequest { rest: path, query, accept, body, user: user.as_ref() })
    });
    page.await.unwrap_or_else(|_| {
        let failed = Page::text("The page failed; the log of the broker has the cause.\n".to_owned());
        failed.with_status(StatusCode::INTERNAL_SERVER_ERROR)
    })
}

/// Builds the HTTP response for a page. `methods` lists the methods that the page supports.
fn response(page: Page, methods: &'static str) -> Response<String> {
    let Page { status, media_type, body } = page;
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(CONTENT_POLICY));
    if status == StatusCode::METHOD_NOT_ALLOWED {
        headers.insert(ALLOW, HeaderValue::from_static(methods));
    }
    response
}
