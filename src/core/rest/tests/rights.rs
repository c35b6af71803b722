//! What a user with few rights can see and do.

use super::*;

/// The user may read and register `mine`, which refers to `part`, which refers to `atom`.
fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.register("atom", record("A", &[]));
    cluster.register("part", referring("P", "A", "atom"));
    cluster.register("mine", referring("M", "P", "part"));
    cluster.register("atom", record("A", &["secret"]));
    cluster.register("copy", referring("M", "P", "part"));
    cluster.register(":.eu:theirs", record("T", &[]));
    cluster.user =
        Some(User(|access, scope| scope == "mine" && matches!(access, Access::Read | Access::Register)));
    cluster
}

#[test]
fn lists_show_only_what_the_user_may_read() {
    let mut cluster = cluster();
    assert_eq!(cluster.get("/subjects"), json!(["mine"]));
    assert_eq!(cluster.get("/contexts"), json!(["."]));
    assert_eq!(cluster.get("/schemas?subjectPrefix=:*:").as_array().unwrap().len(), 1);
    assert_eq!(cluster.get("/schemas/ids/3?subject=copy")["subject"], "mine");
    assert_eq!(cluster.get("/schemas/ids/3/subjects"), json!(["mine"]));
    assert_eq!(cluster.get("/subjects/atom/versions/1/referencedby"), json!([]));
    assert_eq!(cluster.get("/associations/resources/-/theirs"), json!([]));
}

#[test]
fn a_reader_gets_what_its_schemas_refer_to_and_nothing_else() {
    let mut cluster = cluster();
    assert_eq!(cluster.get("/subjects/atom/versions/1")["id"], 1);
    let guid = cluster.broker.schema(&ringlog_registry::SchemaKey::of("atom", 4)).unwrap().guid;
    for target in [
        "/subjects/atom/versions/2",
        "/subjects/atom/versions/latest",
        "/subjects/atom/versions",
        "/subjects/unknown/versions/1",
        "/schemas/ids/4",
        "/schemas/ids/1?subject=:.eu:",
        &format!("/schemas/guids/{guid}"),
        "/config/atom",
    ] {
        cluster.fails(&format!("GET {target}"), NONE, 40301);
        assert_eq!(cluster.audit.take().unwrap().0, "schema.read");
    }
}

#[test]
fn neither_a_reference_nor_an_alias_widens_the_rights() {
    let mut cluster = cluster();
    let mut stealing = referring("M", "A", "atom");
    stealing["references"][0]["version"] = json!(2);
    cluster.fails("POST /subjects/mine/versions", stealing, 40301);
    cluster.fails("PUT /config/mine", json!({"alias": "atom"}), 40301);
    cluster.elsewhere("PUT /config/mine", json!({"alias": "atom"}));
    cluster.broker = cluster.controller.clone();
    cluster.fails("GET /subjects/mine/versions/2", NONE, 40301);
}

#[test]
fn a_denial_does_not_name_the_target_of_a_hidden_alias() {
    let mut cluster = cluster();
    cluster.elsewhere("PUT /config/old", json!({"alias": "copy"}));
    cluster.broker = cluster.controller.clone();
    for line in [
        "GET /subjects/old/versions/1",
        "POST /subjects/old/versions",
        "POST /compatibility/subjects/old/versions",
    ] {
        cluster.fails(line, record("R", &[]), 40301);
        assert_eq!(cluster.audit.take().unwrap().1, "old", "{line}");
    }
}

#[test]
fn each_change_needs_its_right() {
    let mut cluster = cluster();
    cluster.elsewhere("PUT /mode/mine?force=true", json!({"mode": "IMPORT"}));
    let before = cluster.controller.clone();
    for (line, action) in [
        ("POST /subjects/atom/versions", "schema.register"),
        ("POST /subjects/mine/versions", "schema.import"),
        ("POST /import", "schema.import"),
        ("DELETE /subjects/mine", "schema.delete"),
        ("DELETE /subjects/mine/versions/1", "schema.delete"),
        ("DELETE /contexts/.us", "schema.delete"),
        ("PUT /config/mine", "schema.config"),
        ("DELETE /config", "schema.config"),
        ("PUT /mode", "schema.mode"),
        ("DELETE /mode/mine", "schema.mode"),
    ] {
        cluster.fails(line, with(record("R", &[]), json!({"id": 77})), 40301);
        assert_eq!(cluster.audit.take().unwrap().0, action);
    }
    assert_eq!(cluster.controller, before);
}
