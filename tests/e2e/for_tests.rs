//! A broker that a test of an application starts: its addresses, its initial state, its temporary data, and the
//! stand-ins for Kafka's images.
#![expect(clippy::disallowed_methods, reason = "the tests look at the broker's folders")]

use crate::broker::client::{TestClient, one_record_batch};
use crate::broker::{Launch, TestDir, binary};
use ringlog_base::ErrorCode;
use ringlog_wire::generated::join_group_request::JoinGroupRequestProtocol;
use ringlog_wire::generated::*;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

/// A broker with the profile `test`, which keeps its data in a new folder in `dir/tmp`.
fn temporary(dir: &TestDir) -> Launch {
    let tmp = dir.0.join("tmp");
    fs::create_dir_all(&tmp).expect("a folder");
    let args = ["--profile", "test", "--temporary", "--listen", "127.0.0.1:0"].map(str::to_owned).into();
    Launch { args, env: vec![("TMPDIR".to_owned(), tmp.display().to_string())], ..Launch::new(dir) }
}

/// The output of a broker that refuses to start.
fn refusal(launch: &Launch) -> String {
    assert_eq!(launch.spawn().wait().expect("it ends").code(), Some(1), "{}", launch.output());
    launch.output().lines().last().expect("it says why").to_owned()
}

#[test]
fn each_client_is_told_the_address_at_which_it_has_arrived() {
    let dir = TestDir::new("arrival");
    let broker = Launch::new(&dir).shards(1).set("listen", "0.0.0.0:0").start();
    for ip in [[127, 0, 0, 1], [127, 0, 0, 2]] {
        let address = SocketAddr::from((ip, broker.address.port()));
        let told = TestClient::connect(address).metadata(&[]).unwrap().brokers.remove(0);
        assert_eq!(format!("{}:{}", told.host.as_str(), told.port), address.to_string());
    }
}

#[test]
fn the_first_requests_need_no_retry() {
    let dir = TestDir::new("first-requests");
    let settings =
        temporary(&dir).shards(2).set("initial.topics", "orders:3").set("offsets.topic.num.partitions", 50);
    let broker = settings.start();
    let client = &mut broker.client();
    let join = JoinGroupRequest {
        group_id: "g".into(),
        session_timeout_ms: 60_000,
        rebalance_timeout_ms: 60_000,
        protocol_type: "test".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "p".into(), ..Default::default() }],
        ..Default::default()
    };
    assert_eq!(client.call::<JoinGroupResponse>((11, 3), &join).unwrap().error_code, 0);
    let init = InitProducerIdRequest {
        transactional_id: Some("t".into()),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    assert_eq!(client.call::<InitProducerIdResponse>((22, 1), &init).unwrap().error_code, 0);
    assert_eq!(client.produce("orders", 2, one_record_batch(b"x")).unwrap(), (ErrorCode::None, 0));
}

#[test]
fn a_topic_that_cannot_be_created_ends_the_start() {
    let dir = TestDir::new("wrong-initial-topic");
    let launch = temporary(&dir).set("initial.topics", "orders:1:3");
    assert!(refusal(&launch).contains("initial.topics: orders can't be created"), "{}", launch.output());
    assert!(!launch.output().contains("bootstrap server"));
}

#[test]
fn temporary_data_is_deleted_even_after_a_kill_but_never_while_it_is_used() {
    let dir = TestDir::new("temporary");
    let (launch, folders) = (temporary(&dir), || fs::read_dir(dir.0.join("tmp")).unwrap().count());
    let (running, killed) = (launch.start(), launch.start());
    killed.kill();
    assert_eq!(folders(), 2);
    launch.start().stop();
    assert_eq!(folders(), 1);
    running.stop();
    assert_eq!(folders(), 0);
}

#[test]
fn data_that_a_broker_has_kept_is_never_taken_for_temporary() {
    let dir = TestDir::new("not-temporary");
    let keeping = Launch::new(&dir).shards(1).set("initial.topics", "orders");
    let temporary = keeping.clone().arg("--temporary");
    for launch in [&temporary, &temporary, &keeping] {
        let broker = launch.start();
        let (_, offset) = broker.client().produce("orders", 0, one_record_batch(b"x")).unwrap();
        assert_eq!(
            offset,
            i64::from(std::ptr::eq(launch, &keeping)),
            "only the last start keeps the earlier record"
        );
        broker.kill();
    }
    assert!(refusal(&temporary).contains("files that aren't temporary"));
}

#[test]
fn a_temporary_broker_spares_foreign_files_and_the_data_of_other_brokers() {
    let dir = TestDir::new("foreign-files");
    let (data, temporary) = (dir.0.join("data"), Launch::new(&dir).shards(1).arg("--temporary"));
    fs::create_dir(&data).unwrap();
    fs::write(data.join("temporary"), "notes").unwrap();
    assert!(refusal(&temporary).contains("files that aren't temporary"));
    fs::remove_file(data.join("temporary")).unwrap();
    temporary.start().kill();
    Launch::new(&dir).shards(1).set("data.dir", data.join("inner").display()).start().stop();
    assert!(refusal(&temporary).contains("files that aren't temporary"));
}

/// A broker as the image for tests starts it. `kafka` has its variables without `KAFKA_`, separated by spaces.
fn in_image(dir: &TestDir, kafka: &str) -> Launch {
    let mut launch = temporary(dir).set("admin.listen", "127.0.0.1:0");
    launch.args.retain(|it| it != "--listen" && it != "127.0.0.1:0");
    let pairs = kafka
        .split_whitespace()
        .chain(["LISTENERS=PLAINTEXT://127.0.0.1:0"])
        .filter_map(|it| it.split_once('='));
    launch.env.extend(pairs.map(|(name, value)| (format!("KAFKA_{name}"), value.to_owned())));
    launch.env.push(("RINGLOG_IN_IMAGE".to_owned(), "true".to_owned()));
    launch
}

#[test]
fn the_second_broker_of_a_zookeeper_refuses_to_start() {
    let (dir, own) = (TestDir::new("one-zookeeper"), std::process::id());
    let of = |id: u8, path: &str| {
        in_image(&dir, &format!("BROKER_ID={id} ZOOKEEPER_CONNECT=127.0.0.1:2181/{own}{path}"))
    };
    let _first = of(0, "a").start();
    assert!(refusal(&of(1, "a")).contains("no ZooKeeper"));
    of(1, "b").start().stop();
}

#[test]
fn a_broker_refuses_to_wait_for_a_controller_that_runs_alone() {
    let dir = TestDir::new("lone-controller");
    let voters = "CONTROLLER_QUORUM_VOTERS=1@127.0.0.1:1";
    let _lone = in_image(&dir, &format!("NODE_ID=1 PROCESS_ROLES=broker,controller {voters}")).start();
    let mut joining = in_image(&dir, &format!("NODE_ID=2 PROCESS_ROLES=broker {voters}"))
        .set("data.dir", dir.0.join("data").display());
    joining.args.retain(|it| it != "--temporary");
    assert!(refusal(&joining).contains("runs as a single broker"));
}

#[test]
fn kafkas_tools_keep_the_meaning_of_their_options() {
    let (dir, root) = (TestDir::new("kafkas-tools"), Path::new(env!("CARGO_MANIFEST_DIR")));
    let acls = "AUTHORIZER_CLASS_NAME=kafka.security.authorizer.AclAuthorizer SUPER_USERS=User:ANONYMOUS";
    let broker = in_image(&dir, acls).start();
    let mut script = Command::new(root.join("packaging/test-image/check-tools"));
    let output = script.arg(binary()).arg(broker.address.to_string()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
