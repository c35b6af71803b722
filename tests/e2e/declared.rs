//! `ringlog plan`, `apply` and `export` against a real broker.
#![expect(clippy::disallowed_methods, reason = "the tests write the files that the commands read")]

use crate::access::by;
use crate::broker::{TestDir, wait_for};
use crate::commands::Cluster;
use serde_json::json;

fn cluster(name: &str) -> Cluster {
    Cluster::start_in(TestDir::new(name), &|launch| {
        launch
            .set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
            .set("super.users", "User:ANONYMOUS")
    })
}

/// Writes a file as Windows saves it, and returns its path.
fn save(folder: &TestDir, text: &str) -> String {
    let path = folder.0.join("cluster.toml");
    std::fs::write(&path, format!("\u{feff}{}", text.replace('\n', "\r\n"))).expect("it can be written");
    path.display().to_string()
}

fn guide() -> String {
    let text = include_str!("../../docs/guide/apply.md")
        .split("```toml\n")
        .nth(1)
        .and_then(|it| it.split("```").next());
    text.expect("the guide has a file")
        .replace("password-variable = \"ALICE_PASSWORD\"", "password-file = \"passwords/alice\"")
}

#[test]
fn the_file_of_the_guide_is_applied_once_and_its_export_makes_the_same_cluster() {
    let (folder, first, second) =
        (TestDir::new("declared-files"), cluster("declared-first"), cluster("declared-second"));
    let file = save(&folder, &guide());
    assert!(first.refused(&format!("apply {file}")).contains("cluster.toml:13: the password of alice"));
    assert_eq!(first.expect("topic list", ""), "no topics\n");
    std::fs::create_dir(folder.0.join("passwords")).expect("a folder");
    ringlog_rt::write_private_file(&folder.0.join("passwords/alice"), b"secret\n").expect("a file");
    assert!(first.refused(&format!("plan {file} --check")).contains("differs"));
    assert_eq!(first.json(&format!("apply {file}"))["applied"], 6);
    assert_eq!(first.json(&format!("apply {file}"))["applied"], 0);
    assert_eq!(first.json(&format!("apply {file} --passwords"))["applied"], 1);

    let exported = first.expect("export", "");
    second.expect(&format!("apply {}", save(&folder, &exported)), "");
    assert_eq!(second.json(&format!("plan {file} --check")), json!({ "changes": [], "deletions": [] }));
    assert_eq!(second.expect("export", ""), exported);
    assert!(second.refused(&format!("apply {} --delete", save(&folder, ""))).contains("the file is empty"));
    assert_eq!(second.json(&format!("apply {} --delete", save(&folder, "topic = []")))["applied"], 6);
    assert!(!second.expect("export", "").contains("[["));
}

#[test]
fn no_record_is_lost_without_the_flag_and_a_refused_file_changes_nothing() {
    let (folder, cluster) = (TestDir::new("declared-loss-files"), cluster("declared-loss"));
    for topic in ["kept", "other"] {
        cluster.expect(&format!("topic create {topic} --set retention.ms=-1"), "");
        cluster.expect(&format!("produce {topic}"), "a\nb\n");
    }
    let before = cluster.expect("export", "");
    let with = |setting: &str| {
        save(&folder, &format!("[[topic]]\nname = 'new'\n[[topic]]\nname = 'kept'\nsettings.{setting}"))
    };
    let refusal = cluster.refused(&format!("apply {}", with("cleanup.policy = 'never'")));
    assert!(refusal.contains("cluster.toml:3: ") && refusal.contains("INVALID_CONFIG"), "{refusal}");
    let refusal = cluster.refused(&format!("apply {}", with("retention.ms = 1")));
    assert!(refusal.contains("needs --delete"), "{refusal}");
    cluster.expect(&format!("apply {} --delete --dry-run", with("retention.ms = 1")), "");
    assert_eq!(cluster.expect("export", ""), before);

    let applied = cluster.json(&format!("apply {}", with("retention.ms = -1")));
    assert!(
        applied["deletions"][0]["details"].as_str().is_some_and(|it| it.contains("2 records")),
        "{applied}"
    );
    assert_eq!(cluster.json("topic list")["topics"].as_array().map(Vec::len), Some(3));
}

#[test]
fn throttled_replicas_count_only_if_the_file_names_them() {
    let (folder, cluster) = (TestDir::new("declared-throttle-files"), cluster("declared-throttle"));
    cluster.expect("topic create t --set follower.replication.throttled.replicas=*", "");
    let text = "[[topic]]\nname = 't'\nsettings = { 'leader.replication.throttled.replicas' = '0:1' }\n";
    let apply = format!("apply {}", save(&folder, text));
    assert_eq!(cluster.json(&apply)["applied"], 1);
    assert_eq!(cluster.json(&apply)["applied"], 0);
    assert!(cluster.expect("topic describe t", "").contains("follower.replication.throttled.replicas"));
    assert!(!cluster.expect("export", "").contains("throttled"));
}

#[test]
fn a_pause_counts_only_if_the_file_names_it() {
    let (folder, cluster) = (TestDir::new("declared-pause-files"), cluster("declared-pause"));
    cluster.expect("config alter --group jobs --set share.paused=true", "");
    assert!(!cluster.expect("export", "").contains("paused"));
    for (settings, applied) in [("", 0), ("settings.share.paused = false", 1)] {
        let file = save(&folder, &format!("[[group]]\nname = 'jobs'\n{settings}"));
        assert_eq!(cluster.json(&format!("apply {file} --delete"))["applied"], applied);
    }
}

#[test]
fn a_standby_keeps_what_its_mirror_copies_and_loses_its_own_acls() {
    let (folder, source, copy) =
        (TestDir::new("declared-standby-files"), cluster("declared-primary"), cluster("declared-standby"));
    source.expect("topic create t --partitions 1", "");
    source.expect("acl add --user alice --operation read --topic t", "");
    source.expect("config alter --group jobs --set share.auto.offset.reset=earliest", "");
    copy.expect(&format!("mirror create m --source {} --acls", source.broker.address), "");
    wait_for("the ACL", || copy.expect("acl list", "").contains("alice").then_some(()));
    wait_for("the setting", || {
        copy.expect("config describe --group jobs", "").contains("earliest").then_some(())
    });
    copy.expect("acl add --user bob --operation read --topic t", "");
    assert_eq!(copy.json(&format!("apply {} --delete", save(&folder, "topic = []")))["applied"], 1);
    let acls = copy.expect("acl list", "");
    assert!(acls.contains("alice") && !acls.contains("bob"), "{acls}");
}

#[test]
fn a_cluster_with_copies_and_own_topics_resets_only_its_own_groups() {
    let (folder, source, copy) =
        (TestDir::new("declared-mixed-files"), cluster("declared-mixed-source"), cluster("declared-mixed"));
    for (cluster, name) in [(&source, "theirs"), (&copy, "ours")] {
        cluster.expect(&format!("topic create {name} --partitions 1"), "");
        cluster.expect(&format!("config alter --group {name} --set share.auto.offset.reset=earliest"), "");
        cluster.expect(&format!("produce {name}"), "job\n");
        cluster.expect(&format!("consume {name} --share {name} -n 1"), "");
    }
    source.expect("config alter --group unborn --set share.auto.offset.reset=earliest", "");
    copy.expect(&format!("mirror create m --source {}", source.broker.address), "");
    let is_set = |group| copy.expect(&format!("config describe --group {group}"), "").contains("earliest");
    let has_position =
        || String::from_utf8_lossy(&copy.run("group lag theirs", "").stdout).contains("START OFFSET");
    wait_for("the group", || (is_set("theirs") && is_set("unborn") && has_position()).then_some(()));
    let file = save(&folder, "[[topic]]\nname = 'ours'\n");
    assert_eq!(copy.json(&format!("apply {file} --delete"))["applied"], 1);
    assert_eq!(["theirs", "unborn", "ours"].map(is_set), [true, true, false]);
}

#[test]
fn an_export_beside_a_mirror_has_the_groups_that_have_not_begun() {
    let (folder, source, copy) =
        (TestDir::new("declared-early-files"), cluster("declared-early-source"), cluster("declared-early"));
    source.expect("topic create theirs --partitions 1", "");
    copy.expect("config alter --group early --set share.auto.offset.reset=earliest", "");
    copy.expect(&format!("mirror create m --source {}", source.broker.address), "");
    wait_for("the copy", || copy.expect("topic list", "").contains("theirs").then_some(()));
    assert!(copy.expect("export", "").contains("\n# [[group]]\n"), "with only copies");
    copy.expect("topic create ours --partitions 1", "");
    let exported = copy.expect("export", "");
    assert!(!exported.contains("theirs"), "{exported}");
    let (own, comments) = exported.split_once("# [[group]]").expect("the group is a comment");
    let exported = format!("{own}[[group]]{}", comments.replace("\n# ", "\n"));
    copy.expect("produce ours", "job\n");
    copy.expect("consume ours --share early -n 1", "");
    assert_eq!(copy.json(&format!("apply {} --delete", save(&folder, &exported)))["applied"], 0);
    assert!(copy.expect("config describe --group early", "").contains("earliest"));
}

#[test]
fn a_user_is_neither_removed_by_its_own_run_nor_told_that_a_hidden_lag_is_0() {
    let cluster = Cluster::start_in(TestDir::new("declared-own"), &|launch| {
        launch
            .set("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT")
            .set("sasl.enabled.mechanisms", "PLAIN")
            .set("super.users", "User:admin")
            .set("initial.users", "admin:admin-secret,alice:alice-secret")
    });
    let folder = TestDir::new("declared-own-files");
    let refusal = cluster.refused(&by("admin", &format!("apply {} --delete", save(&folder, "topic = []"))));
    assert!(refusal.contains("lacks the user admin") && refusal.contains("nothing was changed"), "{refusal}");

    cluster.expect(&by("admin", "topic create t --partitions 1"), "");
    cluster.expect(&by("admin", "produce t"), "a\nb\n");
    cluster.expect(&by("admin", "consume t --group g --from earliest -n 1"), "");
    cluster.expect(&by("admin", "acl add --user alice --operation describe --group g"), "");
    assert!(cluster.refused(&by("alice", "group lag g")).contains("none that you may see"));
}

#[test]
fn a_broker_without_a_controller_gives_no_plan_and_no_trusted_export() {
    #[expect(clippy::disallowed_types, reason = "both nodes must know the voter's port")]
    let voter =
        std::net::TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr()).expect("a free port");
    let node = |id: i32, peers: &str| {
        Cluster::start_in(TestDir::new(&format!("declared-stale-{id}")), &|launch| {
            let launch = launch.set("node.id", id).set("cluster.id", "R8bQ1lFhTSmZ0gqYc2m4Zw");
            launch.set("peer.listen", peers).set("coordinator.voters", format!("1@{voter}"))
        })
    };
    let (controller, broker) = (node(1, &voter.to_string()), node(2, "127.0.0.1:0"));
    let folder = TestDir::new("declared-stale-files");
    let file = save(&folder, "[[topic]]\nname = 't'\nreplicas = 2\n");
    wait_for("the topic", || broker.run(&format!("apply {file}"), "").status.success().then_some(()));
    broker.expect(&format!("plan {file} --check"), "");

    controller.kill();
    wait_for("the loss is noticed", || (!broker.run("topic list", "").status.success()).then_some(()));
    for command in ["export", &format!("plan {file}"), &format!("apply {file}"), "user list", "quota list"] {
        let why = broker.refused(command);
        assert!(why.contains("reaches no active controller"), "{command}: {why}");
    }
}
