//! A broker with users: what its pages show to whom, who may log in, and what it keeps of secrets.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the test reads files, and has plain sockets"
)]

use crate::broker::{Launch, TestDir, wait_for};
use crate::commands::Cluster;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;
use std::io::Write;
use std::path::Path;

/// Each user's password is `NAME-secret`.
pub(crate) fn start(dir: TestDir, users: &[&str]) -> Cluster {
    let users = Vec::from_iter(users.iter().map(|name| format!("{name}:{name}-secret"))).join(",");
    Cluster::start_in(dir, &|launch: Launch| {
        let launch = launch.set("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT");
        launch
            .set("sasl.enabled.mechanisms", "PLAIN")
            .set("initial.users", &users)
            .set("super.users", "User:admin")
    })
}

/// A command with a user's login.
pub(crate) fn by(user: &str, command: &str) -> String {
    let login = format!("-X sasl.username={user} -X sasl.password={user}-secret");
    format!("{command} -X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=PLAIN {login}")
}

/// Gets a page, or posts a body to it.
pub(crate) fn page(cluster: &Cluster, user: Option<&str>, path: &str, body: Option<&Value>) -> (u16, String) {
    let address = cluster.broker.admin_address();
    let login = user.map(|it| {
        format!("Authorization: Basic {}\r\n", BASE64_STANDARD.encode(format!("{it}:{it}-secret")))
    });
    let (method, body) = body.map_or(("GET", String::new()), |it| ("POST", it.to_string()));
    let headers = format!(
        "{}Content-Type: application/json\r\nContent-Length: {}",
        login.unwrap_or_default(),
        body.len()
    );
    let mut socket = std::net::TcpStream::connect(&address).expect("pages are served");
    write!(socket, "{method} {path} HTTP/1.1\r\nHost: {address}\r\n{headers}\r\n\r\n{body}")
        .expect("it is read");
    let response = std::io::read_to_string(socket).expect("a whole response");
    let (head, body) = response.split_once("\r\n\r\n").expect("a head and a body");
    (head[9..12].parse().expect("a status"), body.to_owned())
}

/// The paths that the broker lists, and the views that the console's scripts ask for. Only one of `group` and `topic` is
/// foreign at a time, so that a page may repeat that name, and must not add the other.
fn all_paths(cluster: &Cluster, topic: &str, group: &str) -> Vec<String> {
    let list = page(cluster, Some("admin"), "/", None).1;
    let listed = list.split_whitespace().filter(|word| word.starts_with('/'));
    let mut paths = Vec::from_iter(
        listed.map(|it| if it.starts_with("/group/") { format!("{it}{group}") } else { it.to_owned() }),
    );
    for file in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("src/ops/console/page"))
        .expect("a folder")
    {
        let script = std::fs::read_to_string(file.expect("a file").path()).expect("text");
        for view in script
            .split(" get(\"")
            .chain(script.split("[get(\"").skip(1))
            .skip(1)
            .filter_map(|it| it.split('"').next())
        {
            let name = if view == "group" { group } else { topic };
            paths.push(format!("/api/{view}"));
            paths.push(format!(
                "/api/{view}?name={name}&topic={topic}&group={group}&id=1&partition=0&offset=0&from=oldest"
            ));
        }
    }
    assert!(paths.len() > 50, "{paths:?}");
    paths
}

#[test]
fn no_page_names_what_its_reader_may_not_see() {
    let cluster = start(TestDir::new("access-pages"), &["admin", "alice", "monitor"]);
    for command in [
        "topic create orders",
        "topic create hidden-topic",
        "group reset billing --topic orders --topic hidden-topic --to earliest",
        "group reset hidden-group --topic orders --topic hidden-topic --to earliest",
        "acl add --user alice --consumer --topic orders --group billing",
        "acl add --user monitor --consumer --topic orders --group billing",
        "acl add --user monitor --operation describe --cluster",
    ] {
        cluster.expect(&by("admin", command), "");
    }
    cluster.expect(&by("admin", "produce orders"), "an order\n");
    cluster.expect(&by("admin", "produce hidden-topic"), "a hidden record\n");
    for path in ["/metrics", "/api/lag"] {
        wait_for("the lag", || {
            page(&cluster, Some("admin"), path, None).1.contains("hidden-group").then_some(())
        });
    }
    for (topic, group) in [("orders", "billing"), ("hidden-topic", "billing"), ("orders", "hidden-group")] {
        for path in all_paths(&cluster, topic, group) {
            for user in [None, Some("alice"), Some("monitor")] {
                let (status, text) = page(&cluster, user, &path, None);
                let is_public = path.starts_with("/health/") || path == "/";
                assert!(user.is_some() || is_public || status == 401, "{path}: {status}");
                assert!(
                    !text.replace(topic, "").replace(group, "").contains("hidden"),
                    "{user:?} {path}: {text}"
                );
                assert!(user.is_some() || !text.contains("orders"), "{path}: {text}");
            }
        }
    }
    let shown = |user, path| page(&cluster, Some(user), path, None).1;
    assert!(shown("alice", "/api/messages?topic=orders&from=oldest&export=true").contains("an order"));
    assert!(
        shown("alice", "/api/me").contains("User:alice") && shown("alice", "/api/lag").contains("billing")
    );
    assert!(shown("monitor", "/metrics").contains(r#"group="billing",topic="orders""#));
}

#[test]
fn a_user_goes_when_the_list_drops_it_and_others_stay() {
    let cluster = start(TestDir::new("access-declared"), &["admin", "alice"]);
    let dir = cluster.stop();
    let file = dir.0.join("password");
    ringlog_rt::write_private_file(&file, b"\xef\xbb\xbfbob-secret\r\n\r\n").unwrap();
    let cluster = start(dir, &["admin", "alice"]);
    cluster.expect(&by("admin", &format!("user add bob --password-file {}", file.display())), "");
    let cluster = start(cluster.stop(), &["admin"]);
    let statuses = ["admin", "alice", "bob"].map(|user| page(&cluster, Some(user), "/api/me", None).0);
    assert_eq!(statuses, [200, 401, 200]);
}

/// Whether a file below a folder has this text.
pub(crate) fn is_stored(path: &Path, text: &str) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|it| is_stored(&it.path(), text)),
        Err(_) => {
            std::fs::read(path).is_ok_and(|bytes| bytes.windows(text.len()).any(|it| it == text.as_bytes()))
        }
    }
}

#[test]
fn the_password_of_a_deleted_mirror_leaves_the_disk() {
    let source = start(TestDir::new("access-source"), &["admin"]);
    let dir = TestDir::new("access-secret");
    let (file, data) = (dir.0.join("source.properties"), dir.0.join("data"));
    let login = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=admin\nsasl.password=admin-secret";
    ringlog_rt::write_private_file(&file, login.as_bytes()).unwrap();
    let cluster = Cluster::start_in(dir, &|launch| launch);
    cluster.expect(
        &format!("mirror create old --source {} --source-config {}", source.broker.address, file.display()),
        "",
    );
    assert!(is_stored(&data, "admin-secret"));
    cluster.expect("mirror delete old --yes", "");
    wait_for("the password is gone", || (!is_stored(&data, "admin-secret")).then_some(()));
}

#[test]
fn a_topic_that_memory_cannot_bear_is_refused_with_the_remedy() {
    let cluster =
        Cluster::start_in(TestDir::new("access-replicas"), &|it| it.set("memory.replicas.max", 100));
    cluster.expect("topic create first --partitions 60", "");
    for command in ["topic create second --partitions 60", "topic alter first --partitions 101 --yes"] {
        let why = cluster.refused(command);
        assert!(why.contains("memory.bytes"), "{why}");
    }
    cluster.expect("topic delete first --yes", "");
    cluster.expect("topic create second --partitions 60", "");
}
