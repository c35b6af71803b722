//! The audit log (`docs/guide/audit.md`).

use crate::access::{by, is_stored, page, start};
use crate::broker::TestDir;
use crate::broker::client::{TestClient, one_record_batch};
use crate::commands::Cluster;
use ringlog_base::ErrorCode;
use ringlog_wire::generated::alter_client_quotas_request::{EntityData, EntryData, OpData};
use ringlog_wire::generated::alter_user_scram_credentials_request::ScramCredentialDeletion;
use ringlog_wire::generated::create_acls_request::AclCreation;
use ringlog_wire::generated::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ringlog_wire::generated::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ringlog_wire::generated::*;
use serde_json::{Value, json};

const USERS: &[&str] = &["admin", "alice"];

fn connect(cluster: &Cluster, user: &str) -> TestClient {
    let mut client = cluster.broker.client();
    let response =
        crate::authentication::authenticate(&mut client, "PLAIN", format!("\0{user}\0{user}-secret"));
    assert_eq!(response.error_code, 0);
    client
}

/// Kills the broker, and lists the entries after its next start.
fn entries_after_kill(cluster: Cluster) -> Vec<Value> {
    let dir = cluster.kill();
    assert!(!is_stored(&dir.0.join("data/audit"), "-secret"));
    let cluster = start(dir, USERS);
    let why = cluster.refused(&by("alice", "audit"));
    assert!(why.contains("authorization failed"), "{why}");
    cluster.json(&by("admin", "audit"))["entries"].as_array().expect("a list").clone()
}

/// The action and name of each successful change by the administrator.
fn changes(entries: &[Value]) -> Vec<String> {
    let own = entries
        .iter()
        .filter(|it| it["user"] == "User:admin" && it["host"] == "127.0.0.1" && it["result"] == "ok");
    own.map(|it| format!("{} {}", it["action"], it["name"]).replace('"', "")).collect()
}

#[test]
fn changes_by_commands_outlast_a_kill() {
    let (source, dir) = (Cluster::start("audit-source"), TestDir::new("audit-commands"));
    let file = dir.0.join("password");
    ringlog_rt::write_private_file(&file, b"bob-secret").unwrap();
    let cluster = start(dir, USERS);
    let add_user = format!("user add bob --mechanism SCRAM-SHA-256 --password-file {}", file.display());
    let add_mirror = format!("mirror create old --source {}", source.broker.address);
    let steps = [
        ("topic create t --partitions 1", "create-topic t"),
        ("topic alter t --set retention.ms=9d --yes", "alter-topic t"),
        ("topic alter t --partitions 2 --yes", "add-partitions t"),
        ("config alter --broker 1 --set max.connections.per.ip=500", "alter-broker 1"),
        (&add_user, "set-password User:bob"),
        ("acl add --user bob --operation read --topic t", "add-acl User:bob"),
        ("acl remove --user bob --yes", "remove-acl User:bob"),
        ("user remove bob --yes", "remove-password User:bob"),
        ("quota set --user bob producer_byte_rate=1MB", "set-quotas {user=bob}"),
        ("group reset g --topic t --to earliest --yes", "set-offsets g"),
        ("group delete g --yes", "delete-group g"),
        (&add_mirror, "create-mirror old"),
        ("mirror pause old", "pause-mirror old"),
        ("mirror delete old --yes", "delete-mirror old"),
        ("topic delete t --yes", "delete-topic t"),
    ];
    steps.iter().for_each(|(command, _)| _ = cluster.expect(&by("admin", command), ""));
    assert_eq!(changes(&entries_after_kill(cluster)), steps.map(|(_, entry)| entry));
}

#[test]
fn changes_in_the_console_outlast_a_kill() {
    let cluster = start(TestDir::new("audit-console"), USERS);
    let acl = json!({
        "principal": "User:alice", "host": "*", "resource": "TOPIC", "name": "t", "pattern": "LITERAL",
        "permission": "ALLOW", "operations": ["READ"], "operation": "READ",
    });
    let steps = [
        ("create-topic", json!({ "name": "t", "partitions": 1 }), "create-topic t"),
        (
            "topic-settings",
            json!({ "topic": "t", "settings": { "retention.ms": "999999999" } }),
            "alter-topic t",
        ),
        ("add-acls", acl.clone(), "add-acl User:alice"),
        ("remove-acl", acl, "remove-acl User:alice"),
        (
            "quotas",
            json!({ "entity": { "user": "alice" }, "quotas": { "producer_byte_rate": 9 } }),
            "set-quotas {user=alice}",
        ),
        (
            "group-offsets",
            json!({ "group": "g", "topic": "t", "to": "offset", "at": 0, "offsets": { "0": 0 } }),
            "set-offsets g",
        ),
        ("delete-topic", json!({ "topic": "t" }), "delete-topic t"),
    ];
    for (name, body, _) in &steps {
        let (status, text) = page(&cluster, Some("admin"), &format!("/api/change/{name}"), Some(body));
        assert_eq!(status, 200, "{name}: {text}");
    }
    assert_eq!(changes(&entries_after_kill(cluster)), steps.map(|(.., entry)| entry));
}

#[test]
fn changes_through_the_protocol_outlast_a_kill() {
    let cluster = start(TestDir::new("audit-protocol"), &["admin", "alice", "bob"]);
    let mut client = connect(&cluster, "admin");
    client.create_topic("t", 1, &[]);
    client.produce("t", 0, one_record_batch(b"x")).unwrap();
    client.delete_records("t", 0, 1).unwrap();
    for (resource_type, resource, name, value) in
        [(2, "t", "retention.ms", "999999999"), (8, "1", "root", "WARN")]
    {
        let configs =
            vec![AlterableConfig { name: name.into(), config_operation: 0, value: Some(value.into()) }];
        let resources = vec![AlterConfigsResource { resource_type, resource_name: resource.into(), configs }];
        let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
        client.call::<IncrementalAlterConfigsResponse>((44, 1), &request).unwrap();
    }
    let creations = vec![AclCreation {
        resource_type: 2,
        resource_name: "*".into(),
        resource_pattern_type: 3,
        principal: "User:*".into(),
        host: "*".into(),
        operation: 2,
        permission_type: 3,
    }];
    client.call::<CreateAclsResponse>((30, 2), &CreateAclsRequest { creations }).unwrap();
    let entity = vec![EntityData { entity_type: "user".into(), entity_name: Some("bob".into()) }];
    let entries = vec![EntryData {
        entity,
        ops: vec![OpData { key: "consumer_byte_rate".into(), value: 9.0, remove: false }],
    }];
    client
        .call::<AlterClientQuotasResponse>(
            (49, 1),
            &AlterClientQuotasRequest { entries, validate_only: false },
        )
        .unwrap();
    let deletions = vec![ScramCredentialDeletion { name: "bob".into(), mechanism: 1 }];
    let request = AlterUserScramCredentialsRequest { deletions, upsertions: Vec::new() };
    client.call::<AlterUserScramCredentialsResponse>((51, 0), &request).unwrap();
    let topics = vec![OffsetCommitRequestTopic {
        name: "t".into(),
        partitions: vec![OffsetCommitRequestPartition::default()],
        ..Default::default()
    }];
    let commit = OffsetCommitRequest {
        group_id: "g".into(),
        generation_id_or_member_epoch: -1,
        topics,
        ..Default::default()
    };
    crate::broker::wait_for("the coordinator", || {
        let find = FindCoordinatorRequest { key: "g".into(), ..Default::default() };
        client.call::<FindCoordinatorResponse>((10, 3), &find).unwrap();
        (client.call::<OffsetCommitResponse>((8, 8), &commit).unwrap().topics[0].partitions[0].error_code
            == 0)
            .then_some(())
    });
    client.delete_topic("t").unwrap();
    let expected = "create-topic t,delete-records t-0,alter-topic t,set-log-level root,add-acl User:*,set-quotas {user=bob},\
                    remove-password User:bob,set-offsets g,delete-topic t";
    assert_eq!(changes(&entries_after_kill(cluster)).join(","), expected);
}

#[test]
fn a_flood_of_refusals_is_counted_in_a_few_lines() {
    let cluster = start(TestDir::new("audit-flood"), USERS);
    let wrong = crate::authentication::authenticate(
        &mut cluster.broker.client(),
        "PLAIN",
        "\0alice\0a-secret".to_owned(),
    );
    assert_ne!(wrong.error_code, 0);
    let mut client = connect(&cluster, "alice");
    for nth in 0..2000 {
        assert_eq!(client.delete_topic(&format!("t{nth}")).unwrap(), ErrorCode::TopicAuthorizationFailed);
    }
    let entries = entries_after_kill(start(cluster.stop(), USERS));
    let of_alice =
        Vec::from_iter(entries.iter().filter(|it| it["user"] == "User:alice" && it["host"] == "127.0.0.1"));
    assert!(
        of_alice.len() < 1000 && of_alice[0]["action"] == "log-in" && of_alice[0]["result"] == "failed",
        "{of_alice:?}"
    );
    // The last one may be the refused command.
    let count: i64 = of_alice.iter().filter_map(|it| it["count"].as_i64()).sum();
    assert!([2001, 2002].contains(&count), "{count}");
}

#[test]
fn an_operator_is_never_only_counted() {
    let cluster = start(TestDir::new("audit-many"), USERS);
    cluster.expect(&by("admin", "topic create t --partitions 1"), "");
    for nth in 0..45 {
        cluster.expect(&by("admin", &format!("group reset g{nth} --topic t --to earliest --yes")), "");
    }
    assert_eq!(changes(&entries_after_kill(cluster)).last().unwrap(), "set-offsets g44");
}
