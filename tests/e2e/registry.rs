//! The schema registry's listener (`docs/guide/schemas.md`). `ringlog-rest` tests the API itself.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the test reads files, and has plain sockets"
)]

use crate::access::{by, page};
use crate::authority::AuthorizationServer;
use crate::broker::client::one_record_batch;
use crate::broker::{BrokerProcess, Launch, TestDir, WAIT_MAX, wait_for};
use crate::commands::Cluster;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use ringlog_rt::{KeyStore, write_private_file};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;

trait Socket: Read + Write + Send {}

impl<T: Read + Write + Send> Socket for T {}

/// One connection, which all its requests use.
pub(crate) struct Client {
    socket: BufReader<Box<dyn Socket>>,
    /// Complete lines for each request.
    headers: String,
}

pub(crate) fn with_registry(launch: Launch) -> Launch {
    launch.set("schema.registry.listener", ":0")
}

fn connect(broker: &BrokerProcess) -> TcpStream {
    let output = broker.launch.output();
    let url = output.rsplit_once("  schema registry: ").and_then(|(_, rest)| rest.lines().next());
    let socket = TcpStream::connect(url.and_then(|it| it.split_once("://")).expect("the banner has it").1);
    socket.and_then(|it| it.set_read_timeout(Some(WAIT_MAX)).map(|()| it)).expect("it listens")
}

impl Client {
    pub(crate) fn new(broker: &BrokerProcess) -> Self {
        Client { socket: BufReader::new(Box::new(connect(broker))), headers: String::new() }
    }

    fn with(self, header: &str) -> Self {
        Client { headers: format!("{}{header}\r\n", self.headers), ..self }
    }

    fn of_user(broker: &BrokerProcess, user: &str) -> Self {
        let login = BASE64_STANDARD.encode(format!("{user}:{user}-secret"));
        Client::new(broker).with(&format!("Authorization: Basic {login}"))
    }

    /// `request` is a method and a path.
    fn send(&mut self, request: &str, body: &Value) -> io::Result<()> {
        let (headers, body) = (&self.headers, if body.is_null() { String::new() } else { body.to_string() });
        let text = format!("{request} HTTP/1.1\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
        self.socket.get_mut().write_all(text.as_bytes())
    }

    fn receive(&mut self) -> io::Result<(u16, Value)> {
        let head = (&mut self.socket).lines().take_while(|line| !matches!(line.as_deref(), Ok("")));
        let head = head.collect::<io::Result<Vec<_>>>()?;
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.ok_or(io::ErrorKind::UnexpectedEof)?];
        self.socket.read_exact(&mut body)?;
        Ok((head[0][9..12].parse().expect("a status"), serde_json::from_slice(&body)?))
    }

    pub(crate) fn call(&mut self, request: &str, body: &Value) -> (u16, Value) {
        self.send(request, body).and_then(|()| self.receive()).expect("it answers")
    }

    fn status(&mut self, request: &str) -> u16 {
        self.call(request, &Value::Null).0
    }

    fn get(&mut self, path: &str) -> Value {
        let (status, body) = self.call(&format!("GET {path}"), &Value::Null);
        assert_eq!(status, 200, "{path}: {body}");
        body
    }

    fn try_register(&mut self, subject: &str, title: &str) -> (u16, Value) {
        self.call(&format!("POST /subjects/{subject}/versions"), &schema(title))
    }

    fn register(&mut self, subject: &str, title: &str) -> i32 {
        let (status, body) = self.try_register(subject, title);
        assert_eq!(status, 200, "{body}");
        serde_json::from_value(body["id"].clone()).expect("an ID")
    }

    /// Asserts that an ID has the schema with this title.
    fn expect(&mut self, id: i32, title: &str) {
        assert_eq!(self.get(&format!("/schemas/ids/{id}"))["schema"], schema(title)["schema"]);
    }
}

fn schema(title: &str) -> Value {
    json!({ "schemaType": "JSON", "schema": json!({ "title": title }).to_string() })
}

#[test]
fn schemas_outlast_a_kill_and_reach_the_console_and_the_metrics() {
    let cluster = Cluster::start_in(TestDir::new("registry-restart"), &with_registry);
    let id = Client::new(&cluster.broker).register("orders-value", "Order");
    let cluster = Cluster::start_in(cluster.kill(), &with_registry);
    let mut client = Client::new(&cluster.broker);
    client.expect(id, "Order");
    assert_eq!(client.register("other-value", "Other"), id + 1);
    assert_eq!(client.status("GET /schemas/ids/99"), 404);
    let identity: Value = serde_json::from_str(&page(&cluster, None, "/identity", None).1).unwrap();
    assert_eq!(client.get("/v1/metadata/id")["scope"]["clusters"]["kafka-cluster"], identity["cluster"]);
    assert_eq!(client.get("/v1/metadata/version")["version"], env!("CARGO_PKG_VERSION"));

    cluster.expect("topic create orders --partitions 1", "");
    let value = [&[0][..], &id.to_be_bytes(), b"{\"n\":\n7}"].concat();
    cluster.broker.client().produce("orders", 0, one_record_batch(&value)).unwrap();
    let messages = page(&cluster, None, "/api/messages?topic=orders&from=oldest", None).1;
    assert!(messages.contains(r#""decoded":"{\"n\":7}""#), "{messages}");
    let metrics = page(&cluster, None, "/metrics", None).1;
    for line in ["schema_versions 2", "schema_requests_total 5", "schema_requests_refused_total 1"] {
        assert!(metrics.contains(&format!("\nringlog_{line}\n")), "{line}");
    }
    cluster.stop();
}

#[test]
fn a_start_that_fails_on_the_port_leaves_its_reason_and_a_clean_directory() {
    let scratch = Cluster::start("registry-port").stop();
    #[expect(clippy::disallowed_types, reason = "another program has the port")]
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let launch = Launch::new(&scratch).shards(2).set("admin.listen", "");
    let launch = launch.set("schema.registry.listener", taken.local_addr().unwrap());
    assert!(!launch.spawn().wait().unwrap().success());
    assert!(scratch.0.join("data/clean-shutdown").exists());
    let cluster = Cluster::start_in(scratch, &|launch| launch);
    let found = String::from_utf8(cluster.run("doctor", "").stdout).unwrap();
    assert!(found.contains("because of this: schema.registry.listener"), "{found}");
}

#[test]
fn another_broker_has_a_schema_at_once_and_keeps_it_without_a_controller() {
    let dirs = ["registry-voter", "registry-follower"].map(TestDir::new);
    let sockets = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let peers = sockets.map(|socket| socket.local_addr().unwrap());
    let [voter, follower] = [(0, "broker,coordinator", 1024), (1, "broker", 64)].map(|(nth, roles, mib)| {
        let launch = with_registry(Launch::new(&dirs[nth])).shards(1).set("admin.listen", "");
        let launch =
            launch.set("node.id", nth + 1).set("process.roles", roles).set("peer.listen", peers[nth]);
        let launch =
            launch.set("coordinator.voters", format!("1@{}", peers[0])).set("memory.bytes", mib << 20);
        launch.set("cluster.id", "R8bQ1lFhTSmZ0gqYc2m4Zw").start()
    });
    let mut clients = [Client::new(&voter), Client::new(&follower)];
    for title in ["a", "b", "c", "d"] {
        let id = clients[0].register(title, title);
        clients[1].expect(id, title);
        clients.swap(0, 1);
    }

    // Each takes 2 MiB of the follower's 8.
    let large =
        |nth| clients[0].try_register(&format!("large-{nth}"), &format!("{nth}{}", "x".repeat(512 << 10)));
    let (_, refusal) =
        (0..5).map(large).find(|(status, _)| *status != 200).expect("the smaller broker decides");
    assert!(refusal["message"].as_str().unwrap().contains("8 MiB"), "{refusal}");

    voter.kill();
    let mut waiting = [Client::new(&follower), Client::new(&follower)];
    waiting[0].send("GET /schemas/ids/99", &Value::Null).unwrap();
    waiting[1].send("POST /subjects/new/versions", &schema("new")).unwrap();
    clients[1].expect(1, "a");
    assert_eq!(waiting.map(|mut it| it.receive().unwrap().0), [503; 2], "an unknown ID may exist");
}

#[test]
fn the_acls_of_topics_guard_subjects_and_the_audit_log_has_changes_and_denials() {
    let cluster = Cluster::start_in(TestDir::new("registry-acls"), &|launch| {
        let launch = with_registry(launch).set("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT");
        launch
            .set("sasl.enabled.mechanisms", "PLAIN")
            .set("super.users", "User:admin")
            .set("initial.users", "admin:admin-secret,alice:alice-secret")
    });
    let [mut admin, mut alice, mut stranger] =
        ["admin", "alice", "bob"].map(|it| Client::of_user(&cluster.broker, it));
    let hidden = format!("GET /schemas/ids/{}", admin.register("hidden-value", "Hidden"));
    assert_eq!([stranger.status(&hidden), Client::new(&cluster.broker).status(&hidden)], [401; 2]);
    assert_eq!(alice.try_register("orders-value", "Order").0, 403);

    cluster.expect(&by("admin", "acl add --user alice --operation write --topic orders"), "");
    let id = alice.register("orders-value", "Order");
    alice.expect(id, "Order");
    assert_eq!(alice.get("/subjects"), json!(["orders-value"]));
    assert_eq!([alice.status(&hidden), alice.status("DELETE /subjects/orders-value")], [403; 2]);
    for request in ["PUT /config/orders-value", "PUT /config"] {
        assert_eq!(
            [&mut alice, &mut admin].map(|it| it.call(request, &json!({ "compatibility": "NONE" })).0),
            [403, 200]
        );
    }
    cluster.expect(&by("admin", "acl remove --user alice --yes"), "");
    assert_eq!(alice.status(&format!("GET /schemas/ids/{id}")), 403);
    cluster.expect(&by("admin", "user remove alice --yes"), "");
    assert_eq!(alice.status("GET /subjects"), 401);

    let entries = cluster.json(&by("admin", "audit"))["entries"].as_array().unwrap().clone();
    let has = |user: &str, name: &str, result: &str| {
        entries.iter().any(|it| it["user"] == user && it["name"] == name && it["result"] == result)
    };
    assert!(
        has("User:alice", "orders-value", "ok") && has("User:admin", "hidden-value", "ok"),
        "{entries:?}"
    );
    assert!(has("User:alice", "orders-value", "denied"), "{entries:?}");
    assert!(has("User:alice", "", "denied"), "{entries:?}");
    assert!(has("", "schema.registry.listener", "failed"), "{entries:?}");
    assert!(!entries.iter().any(|it| it["result"] == "unknown"), "{entries:?}");
}

#[test]
fn clients_need_tls_and_are_known_by_their_certificates() {
    let dir = TestDir::new("registry-tls");
    let [own, alice, bob, forged] =
        ["broker", "alice", "bob", "alice"].map(crate::authentication::self_signed);
    let (key_store, trust_store) = (dir.0.join("broker.pem"), dir.0.join("clients.pem"));
    write_private_file(&key_store, own.bytes()).unwrap();
    std::fs::write(&trust_store, [alice.bytes(), bob.bytes()].concat()).unwrap();
    let broker = with_registry(Launch::new(&dir))
        .shards(1)
        .set("listener.security.protocol.map", "PLAINTEXT:SSL")
        .set("ssl.keystore.location", key_store.display())
        .set("ssl.truststore.location", trust_store.display())
        .set("ssl.client.auth", "required")
        .set("super.users", "User:CN=alice")
        .start();
    let certificate = |of: &KeyStore| CertificateDer::from_pem_slice(of.bytes()).unwrap();
    let register = |key_store: Option<&KeyStore>| {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate(&own)).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let tls = tls.unwrap().with_root_certificates(roots);
        let tls = match key_store {
            Some(it) => tls
                .with_client_auth_cert(
                    vec![certificate(it)],
                    PrivateKeyDer::from_pem_slice(it.bytes()).unwrap(),
                )
                .unwrap(),
            None => tls.with_no_client_auth(),
        };
        let session = rustls::ClientConnection::new(Arc::new(tls), "127.0.0.1".try_into().unwrap()).unwrap();
        let socket = Box::new(rustls::StreamOwned::new(session, connect(&broker)));
        let mut client = Client { socket: BufReader::new(socket), headers: String::new() };
        client
            .send("POST /subjects/a/versions", &schema("a"))
            .and_then(|()| client.receive())
            .ok()
            .map(|it| it.0)
    };
    assert_eq!(
        [Some(&alice), Some(&bob), Some(&forged), None].map(register),
        [Some(200), Some(403), None, None]
    );
    let (status, body) = Client::new(&broker).call("GET /subjects", &Value::Null);
    assert!(status == 403 && body["message"].as_str().unwrap().contains("https://"), "{body}");
}

#[test]
fn a_bearer_token_names_the_user() {
    let (dir, server) = (TestDir::new("registry-tokens"), AuthorizationServer::start());
    let broker = with_registry(server.trusted_by(&dir)).set("super.users", "User:alice").start();
    let register = |token: String| {
        Client::new(&broker).with(&format!("Authorization: Bearer {token}")).try_register("a", "a").0
    };
    assert_eq!(
        [server.token("alice"), server.token("bob"), "forged".to_owned()].map(register),
        [200, 403, 401]
    );
}

#[test]
fn web_sites_and_bad_requests_are_refused_and_idle_connections_displace_no_client() {
    let dir = TestDir::new("registry-guards");
    let broker = with_registry(Launch::new(&dir)).shards(1).start();
    for (header, status) in [
        ("Host: evil.example:8081", 403),
        ("Origin: http://evil.example", 403),
        ("Sec-Fetch-Site: cross-site", 403),
        ("Content-Type: text/plain", 415),
    ] {
        let (got, body) = Client::new(&broker).with(header).try_register("a", "a");
        assert_eq!((got, &body["error_code"]), (status, &json!(status)), "{header}");
    }
    let mut large = Client::new(&broker);
    write!(large.socket.get_mut(), "POST /subjects/a HTTP/1.1\r\nContent-Length: {}\r\n\r\n", 1 << 30)
        .unwrap();
    assert_eq!(large.receive().unwrap().0, 413);
    let mut client = Client::new(&broker).with("Host: kafka:8081");
    assert_eq!(client.status("PATCH /subjects"), 405);
    let mut idle = Vec::from_iter((0..300).map(|_| connect(&broker)));
    assert_eq!(idle[0].read(&mut [0]).unwrap(), 0);
    assert_eq!(client.get("/subjects"), json!([]));
}

#[test]
fn a_parser_that_hangs_or_dies_delays_no_lookup_and_is_replaced() {
    let dir = TestDir::new("registry-parser");
    let broker = with_registry(Launch::new(&dir)).shards(1).start();
    let (mut writer, mut reader) = (Client::new(&broker), Client::new(&broker));
    let signal_parser = |signal: &str| {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", broker.pid())).unwrap().flatten();
        let child = String::from_iter(
            tasks.filter_map(|it| std::fs::read_to_string(it.path().join("children")).ok()),
        );
        assert!(Command::new("kill").args([signal, child.trim()]).status().unwrap().success());
        format!("/proc/{}/stat", child.trim())
    };
    let id = writer.register("a", "a");
    let stat = signal_parser("-KILL");
    wait_for("the parser's end", || std::fs::read_to_string(&stat).unwrap().contains(") Z ").then_some(()));
    writer.register("b", "b");

    signal_parser("-STOP");
    writer.send("POST /subjects/c/versions", &schema("c")).unwrap();
    reader.expect(id, "a");
    assert_eq!(reader.get("/subjects/a/versions"), json!([1]));
    let (status, body) = writer.receive().unwrap();
    assert!(status == 422 && body["message"].as_str().unwrap().contains("too long"), "{body}");
    writer.register("c", "c");
}
