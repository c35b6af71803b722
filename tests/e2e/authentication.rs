//! Tests SASL authentication against the real binary.
#![expect(clippy::disallowed_methods, reason = "a test runs commands and writes a password file")]

use crate::authority::AuthorizationServer;
use crate::broker::client::{METADATA, TestClient};
use crate::broker::{BrokerProcess, Launch, TestDir, binary, wait_for};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use ringlog_base::ErrorCode;
use ringlog_rt::{KeyStore, PageLogin, TlsClientConfig, TlsClientSources, get_page, write_private_file};
use ringlog_wire::generated::{
    MetadataRequest, MetadataResponse, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest, SaslHandshakeResponse,
};
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::{Duration, Instant};

const SASL_AUTHENTICATE: (i16, i16) = (36, 2);

/// How long a broker delays its response to a failed authentication.
const REFUSAL_DELAY: Duration = Duration::from_millis(300);

/// Runs `ringlog user add`. Returns whether it succeeded.
fn set_password(scratch: &TestDir, user: &str, password: &str, mode: u32) -> bool {
    let (file, data) = (scratch.0.join("password"), scratch.0.join("data"));
    fs::write(&file, format!("{password}\n")).expect("the file can be written");
    fs::set_permissions(&file, PermissionsExt::from_mode(mode)).expect("its mode can be set");
    let mut command = Command::new(binary());
    command.args(["user", "add", user, "--password-file"]).arg(file).arg("--data-dir").arg(data);
    command.status().expect("the command runs").success()
}

fn start(scratch: &TestDir) -> BrokerProcess {
    let launch = Launch::new(scratch).shards(1).set("sasl.enabled.mechanisms", "PLAIN");
    let launch = launch.set("admin.listen", "127.0.0.1:0");
    launch.set("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT").start()
}

fn shake_hands(client: &mut TestClient, mechanism: &'static str, version: i16) {
    let request = SaslHandshakeRequest { mechanism: mechanism.into() };
    let response: SaslHandshakeResponse = client.call((17, version), &request).expect("a response");
    assert_eq!(response.error_code, 0);
}

fn log_in(client: &mut TestClient, token: &'static str) -> ErrorCode {
    let response = authenticate(client, "PLAIN", token.to_owned());
    ErrorCode::from_code(response.error_code).expect("a known error")
}

pub(crate) fn authenticate(
    client: &mut TestClient,
    mechanism: &'static str,
    token: String,
) -> SaslAuthenticateResponse {
    shake_hands(client, mechanism, 1);
    let request = SaslAuthenticateRequest { auth_bytes: Bytes::from(token) };
    client.call(SASL_AUTHENTICATE, &request).expect("a response")
}

/// Requests the metrics as another machine would, and returns the status.
#[expect(clippy::disallowed_types, reason = "the test's client is a plain socket")]
fn page_status(broker: &BrokerProcess, authorization: &str) -> String {
    let mut socket = std::net::TcpStream::connect(broker.admin_address()).expect("pages are served");
    let request =
        format!("GET /metrics HTTP/1.1\r\nHost: broker-1\r\nAuthorization: {authorization}\r\n\r\n");
    socket.write_all(request.as_bytes()).expect("the request is read");
    let response = std::io::read_to_string(socket).expect("a whole response");
    response.split(' ').nth(1).expect("a status").to_owned()
}

fn is_served(client: &mut TestClient) -> bool {
    client.call::<MetadataResponse>(METADATA, &MetadataRequest::default()).is_ok()
}

#[test]
fn passwords_are_set_before_the_first_start_and_while_the_broker_runs() {
    let scratch = TestDir::new("passwords");
    assert!(!set_password(&scratch, "alice", "first", 0o644), "others can read the file");
    assert!(set_password(&scratch, "alice", "first", 0o600));
    let broker = start(&scratch);
    let mut client = broker.client();
    assert_eq!(log_in(&mut client, "\0alice\0first"), ErrorCode::None);
    assert!(is_served(&mut client));
    assert!(set_password(&scratch, "alice", "second", 0o600));
    assert_eq!(log_in(&mut broker.client(), "\0alice\0first"), ErrorCode::SaslAuthenticationFailed);
    assert_eq!(log_in(&mut broker.client(), "\0alice\0second"), ErrorCode::None);
    assert!(is_served(&mut client), "connections stay open");
    let guess = BASE64_STANDARD.encode(format!("eve\u{1b}[1m{}:guess", "e".repeat(1000)));
    assert_eq!(page_status(&broker, &format!("Basic {guess}")), "401");
    let logged = format!(r#"principal="User:eve\u{{1b}}[1m{}""#, "e".repeat(248));
    wait_for("the escaped and shortened name in the log", || {
        broker.launch.output().contains(&logged).then_some(())
    });
    let left = fs::read_dir(scratch.0.join("data/new-users")).unwrap().count();
    assert_eq!(left, 0, "the broker has removed the files");
    let remove = ["user", "remove", "alice", "--yes", "--data-dir"];
    assert!(Command::new(binary()).args(remove).arg(scratch.0.join("data")).status().unwrap().success());
    assert!(client.wait_until_closed(), "the connections of a removed user end");
    broker.stop();
}

#[test]
fn tokens_are_accepted_before_and_after_the_authorization_server_changes_its_key() {
    let (scratch, server) = (TestDir::new("rotated-key"), AuthorizationServer::start());
    let broker = server
        .trusted_by(&scratch)
        .set("admin.listen", "127.0.0.1:0")
        .set("super.users", "User:alice")
        .start();
    let accepts = |token: &str| {
        let message = format!("n,,\u{1}auth=Bearer {token}\u{1}\u{1}");
        // A rejected token gets a response with the reason but no error code (RFC 7628, section 3.2.2).
        authenticate(&mut broker.client(), "OAUTHBEARER", message).auth_bytes.is_empty()
    };
    let old = server.token("alice");
    assert!(accepts(&old));
    server.rotate();
    let new = server.token("alice");
    wait_for("the new key", || accepts(&new).then_some(()));
    assert!(!accepts(&old), "the old key isn't published any more");
    let statuses =
        [new, old, server.token("bob")].map(|token| page_status(&broker, &format!("Bearer {token}")));
    assert_eq!(statuses, ["200", "401", "403"], "operators log in with the same tokens");
    broker.stop();
}

#[test]
fn clients_without_authentication_are_cut_off() {
    let scratch = TestDir::new("cut-off");
    assert!(set_password(&scratch, "alice", "secret", 0o600));
    let broker = start(&scratch);
    assert!(!is_served(&mut broker.client()));
    let begun = Instant::now();
    let mut client = broker.client();
    assert_eq!(log_in(&mut client, "\0alice\0wrong"), ErrorCode::SaslAuthenticationFailed);
    assert!(client.wait_until_closed() && begun.elapsed() >= REFUSAL_DELAY);

    let mut old_client = broker.client();
    shake_hands(&mut old_client, "PLAIN", 0);
    old_client.stream.write_all(b"\0\0\0\x0d\0alice\0secret").unwrap();
    assert_eq!(old_client.frame().unwrap(), "", "a token without a header");
    assert!(is_served(&mut old_client));

    let mut hoarder = broker.client();
    hoarder.stream.write_all(&600_000_i32.to_be_bytes()).unwrap();
    assert!(hoarder.wait_until_closed());
    wait_for("the metrics", || {
        let mut command = Command::new(binary());
        let output = command.arg("metrics").arg("--data-dir").arg(scratch.0.join("data")).output().ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        text.contains("ringlog_connections_unauthenticated_total{shard=\"0\"} 2").then_some(())
    });
}

#[test]
fn clients_that_do_not_log_in_make_room_for_those_that_do() {
    let scratch = TestDir::new("strangers");
    assert!(set_password(&scratch, "alice", "secret", 0o600));
    let launch =
        Launch::new(&scratch).shards(1).set("sasl.enabled.mechanisms", "PLAIN").set("max.connections", 20);
    let broker = launch.set("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT").start();
    let mut early = broker.client();
    assert_eq!(log_in(&mut early, "\0alice\0secret"), ErrorCode::None);
    assert!(is_served(&mut early));
    // These connections never log in. If the broker didn't evict them, they would lock out the next client for five
    // login timeouts.
    let mut strangers: Vec<TestClient> = (0..100).map(|_| broker.client()).collect();
    let mut late = broker.client();
    assert_eq!(log_in(&mut late, "\0alice\0secret"), ErrorCode::None);
    assert!(strangers[0].wait_until_closed() && is_served(&mut early) && is_served(&mut late));
}

#[test]
fn connections_are_limited_by_address_and_in_all() {
    let scratch = TestDir::new("connection-limits");
    let launch = Launch::new(&scratch).shards(2);
    let broker = launch.clone().set("max.connections.per.ip", 2).start();
    let mut open = vec![broker.client(), broker.client()];
    assert!(open.iter_mut().all(is_served) && !is_served(&mut broker.client()));
    open.pop();
    wait_for("room for the address", || is_served(&mut broker.client()).then_some(()));
    broker.stop();

    let broker = launch.clone().set("listener.name.plaintext.max.connections", 1).start();
    let (first, mut second, _third) = (broker.client(), broker.client(), broker.client());
    wait_for("the warning", || launch.output().contains("new clients must wait").then_some(()));
    drop(first);
    assert!(is_served(&mut second), "it has waited");
    broker.stop();

    let broker = launch.start();
    let mut open = broker.client();
    let alter = "config alter --broker 1 --set max.connections.per.ip.overrides=127.0.0.1:1 --bootstrap";
    Command::new(binary()).args(alter.split(' ')).arg(broker.address.to_string()).status().unwrap();
    wait_for("the dynamic setting", || (!is_served(&mut broker.client())).then_some(()));
    assert!(is_served(&mut open), "connections stay open");
    broker.stop();

    // Apache Kafka once forgot the dynamic value at a restart (KAFKA-18637).
    let broker = launch.start();
    let mut open = broker.client();
    assert!(is_served(&mut open) && !is_served(&mut broker.client()));
}

/// A key with its own certificate for 127.0.0.1.
pub(crate) fn self_signed(name: &str) -> KeyStore {
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).expect("a valid address");
    params.distinguished_name.push(rcgen::DnType::CommonName, name);
    let key = rcgen::KeyPair::generate().expect("there is randomness");
    let certificate = params.self_signed(&key).expect("the key can sign");
    KeyStore::from_bytes(name, (key.serialize_pem() + &certificate.pem()).into_bytes())
}

#[test]
fn operators_log_in_by_their_certificates() {
    let scratch = TestDir::new("operator-certificates");
    let [own, alice, bob, forged] = ["broker", "alice", "bob", "alice"].map(self_signed);
    let (key_store, trust_store) = (scratch.0.join("broker.pem"), scratch.0.join("clients.pem"));
    write_private_file(&key_store, own.bytes()).unwrap();
    fs::write(&trust_store, [alice.bytes(), bob.bytes()].concat()).unwrap();
    let broker = Launch::new(&scratch)
        .shards(1)
        .set("listener.security.protocol.map", "PLAINTEXT:SSL")
        .set("ssl.keystore.location", key_store.display())
        .set("ssl.truststore.location", trust_store.display())
        .set("ssl.client.auth", "requested")
        .set("super.users", "User:CN=alice")
        .set("admin.listen", "127.0.0.1:0")
        .start();
    let get = |key_store| {
        let tls =
            TlsClientConfig::new(&TlsClientSources { trust_store: &own, key_store, verifies_host: true });
        let login = PageLogin { tls: Some(tls.unwrap()), ..PageLogin::default() };
        let url = format!("https://{}", broker.admin_address());
        get_page(&url, "/metrics", &login, crate::broker::WAIT_MAX).map_err(|error| error.to_string())
    };
    assert!(get(Some(&alice)).unwrap().contains("ringlog_connections_open"));
    assert!(get(Some(&bob)).unwrap_err().starts_with("User:CN=bob needs an ACL"));
    assert!(get(None).unwrap_err().contains("needs the certificate"));
    assert!(get(Some(&forged)).is_err());
}
