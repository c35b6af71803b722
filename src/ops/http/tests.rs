//! Tests the HTTP service over real sockets.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the tests' clients are plain sockets"
)]

use super::connections::{ANSWERED_MAX, IDLE_MAX};
use super::{AdminServer, Audience, LocalPeers, Page, PageRequest, Route};
use ringlog_base::memory::Pool;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::channel;
use std::time::Duration;

/// How long a test waits for something that must happen. Machines that run tests are often busy.
const WAIT_MAX: Duration = Duration::from_secs(120);

fn hello(request: &PageRequest<'_>) -> Option<Page> {
    (request.rest != "nobody").then(|| Page::text(format!("hello {} {}\n", request.rest, request.accept)))
}

/// Starts a server that waits for requests longer than any test.
fn start(routes: Vec<Route>) -> SocketAddr {
    start_with(routes, 10 * WAIT_MAX)
}

fn start_with(routes: Vec<Route>, head_timeout: Duration) -> SocketAddr {
    let server =
        AdminServer::new(routes, None, LocalPeers::Loopback).unwrap().with_head_timeout(head_timeout);
    let address = server.listen_tcp("127.0.0.1:0".parse().unwrap()).unwrap();
    std::thread::spawn(|| server.run());
    address
}

fn send(mut socket: impl Read + Write, request: &str) -> String {
    socket.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    let _ = socket.read_to_string(&mut response);
    response
}

fn get(address: SocketAddr, request: &str) -> String {
    send(connect(address), request)
}

fn connect(address: SocketAddr) -> TcpStream {
    let socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(WAIT_MAX)).unwrap();
    socket
}

#[test]
fn a_page_is_served_with_its_length_and_head_sends_no_body() {
    let address = start(vec![Route::new("/hello/", Audience::Everybody, "greets", hello)]);
    let page = get(address, "GET /hello/you?x=1 HTTP/1.1\r\nHost: localhost\r\nAccept: text/x\r\n\r\n");
    assert!(
        page.starts_with("HTTP/1.1 200 OK\r\n") && page.ends_with("\r\n\r\nhello you text/x\n"),
        "{page}"
    );
    assert!(page.contains("content-length: 17\r\n") && page.contains("connection: close\r\n"), "{page}");
    let head = get(address, "HEAD /hello/you HTTP/1.1\r\nHost: localhost\r\nAccept: text/x\r\n\r\n");
    assert!(head.contains("content-length: 17\r\n") && head.ends_with("\r\n\r\n"), "{head}");
    assert!(get(address, "GET /hello/nobody HTTP/1.0\r\n\r\n").contains(" 404 "));
    let post = get(address, "POST /hello/you HTTP/1.1\r\nContent-Length: 0\r\n\r\n");
    assert!(post.contains(" 405 ") && post.contains("allow: GET, HEAD\r\n"), "{post}");
}

#[test]
fn idle_clients_and_too_long_requests_harm_nobody() {
    let address = start(vec![Route::new("/hello/", Audience::Everybody, "greets", hello)]);
    let mut idle: Vec<TcpStream> = (0..IDLE_MAX + 1).map(|_| connect(address)).collect();
    assert!(get(address, "GET /hello/you HTTP/1.0\r\n\r\n").ends_with("hello you \n"));
    assert_eq!(idle[0].read(&mut [0]).unwrap(), 0, "the oldest was closed");
    let long = format!("GET /hello/you HTTP/1.1\r\nX: {}\r\n\r\n", "x".repeat(300_000));
    assert!(!get(address, &long).contains("hello"));
}

#[test]
fn a_silent_client_is_cut_off() {
    let address = start_with(Vec::new(), Duration::from_millis(100));
    assert_eq!(connect(address).read(&mut [0]).unwrap(), 0);
}

#[test]
fn large_pages_that_wait_for_memory_hold_up_no_small_page() {
    const LARGE: usize = 16 << 20;
    let (pool, (built, builds)) = (Pool::new(2 * LARGE), channel());
    let page = move |request: &PageRequest<'_>| {
        built.send(()).unwrap();
        Some(Page::new("text/plain", "x".repeat(request.rest.parse().ok()?)))
    };
    let address =
        start(vec![Route::new("/size/", Audience::Everybody, "has any size", page).counted_in(pool.clone())]);
    let mut slow: Vec<TcpStream> = (0..10).map(|_| TcpStream::connect(address).unwrap()).collect();
    slow.iter_mut().for_each(|client| write!(client, "GET /size/{LARGE} HTTP/1.0\r\n\r\n").unwrap());
    slow.iter().for_each(|_| builds.recv_timeout(WAIT_MAX).expect("each page gets its turn"));
    assert!(get(address, "GET /size/3 HTTP/1.0\r\n\r\n").ends_with("\nxxx"));
    assert_eq!(pool.used(), LARGE);
    std::thread::scope(|threads| {
        for client in slow {
            threads.spawn(|| assert!(send(client, "").len() > LARGE));
        }
    });
}

#[test]
fn slow_pages_hold_up_only_each_other() {
    let (release, wait) = channel::<()>();
    let wait = std::sync::Mutex::new(wait);
    let slow = move |_: &PageRequest<'_>| {
        let _ = wait.lock().unwrap().recv();
        Some(Page::text("at last\n".to_owned()))
    };
    let routes = vec![
        Route::new("/slow", Audience::Everybody, "takes long", slow),
        Route::new("/hello/", Audience::Everybody, "greets", hello),
    ];
    let address = start(routes);
    let mut waiting: Vec<TcpStream> = (0..20).map(|_| TcpStream::connect(address).unwrap()).collect();
    waiting.iter_mut().for_each(|client| client.write_all(b"GET /slow HTTP/1.0\r\n\r\n").unwrap());
    assert!(get(address, "GET /hello/you HTTP/1.0\r\n\r\n").ends_with("hello you \n"));
    drop(release);
    for client in &mut waiting {
        let mut response = String::new();
        client.read_to_string(&mut response).unwrap();
        assert!(response.ends_with("at last\n"), "{response}");
    }
}

#[test]
fn neither_idle_connections_nor_requests_for_another_page_end_a_response() {
    let (begun, has_begun) = channel();
    let blocking = |path| {
        let ((release, wait), begun) = (channel::<()>(), begun.clone());
        let wait = std::sync::Mutex::new(wait);
        let page = move |_: &PageRequest<'_>| {
            let _ = begun.send(());
            let _ = wait.lock().unwrap().recv();
            Some(Page::text("at last\n".to_owned()))
        };
        (release, Route::new(path, Audience::Everybody, "takes long", page))
    };
    let ((release, metrics), (_never, other)) = (blocking("/metrics"), blocking("/other"));
    let address = start(vec![metrics, other]);
    let connect = |request: &str| {
        let mut client = TcpStream::connect(address).unwrap();
        client.write_all(request.as_bytes()).unwrap();
        client
    };
    let scrape = connect("GET /metrics HTTP/1.0\r\n\r\n");
    has_begun.recv().unwrap();
    for (request, count) in [("GET /oth", IDLE_MAX + 1), ("GET /other HTTP/1.0\r\n\r\n", ANSWERED_MAX)] {
        let mut crowd: Vec<TcpStream> = (0..count).map(|_| connect(request)).collect();
        assert_eq!(crowd[0].read(&mut [0]).unwrap_or(0), 0, "the oldest of the crowd was closed");
    }
    drop(release);
    assert!(send(scrape, "").ends_with("at last\n"));
}

#[test]
fn a_page_for_this_machine_is_refused_to_web_sites() {
    let address = start(vec![Route::new("/hello/", Audience::Operators, "greets", hello)]);
    assert!(get(address, "GET /hello/you HTTP/1.1\r\nHost: localhost:1\r\n\r\n").contains(" 200 "));
    assert!(get(address, "GET /hello/you HTTP/1.1\r\nHost: evil.example\r\n\r\n").contains(" 403 "));
    assert!(get(address, "GET /hello/you HTTP/1.1\r\nHost: bücher.example\r\n\r\n").contains(" 403 "));
}

#[test]
fn a_socket_in_the_file_system_replaces_the_one_before() {
    let path = std::env::temp_dir().join(format!("ringlog-http-{}.sock", std::process::id()));
    for name in ["first", "second"] {
        let page = move |_: &PageRequest<'_>| Some(Page::text(name.to_owned()));
        let server = AdminServer::new(
            vec![Route::new("/name", Audience::Operators, "", page)],
            None,
            LocalPeers::Loopback,
        )
        .unwrap();
        server.listen_unix(&path)().unwrap();
        std::thread::spawn(|| server.run());
        let response = send(UnixStream::connect(&path).unwrap(), "GET /name HTTP/1.0\r\n\r\n");
        assert!(response.ends_with(name), "{response}");
    }
    let _ = std::fs::remove_file(&path);
    let server = AdminServer::new(Vec::new(), None, LocalPeers::Loopback).unwrap();
    assert!(server.listen_unix(&path.join("x".repeat(120)))().is_err());
}

#[test]
fn an_address_in_use_is_an_error() {
    let address = start(Vec::new());
    assert!(AdminServer::new(Vec::new(), None, LocalPeers::Loopback).unwrap().listen_tcp(address).is_err());
}
