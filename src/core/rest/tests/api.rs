//! What one client sees.

use super::*;

#[test]
fn known_schemas_need_neither_the_parser_nor_a_proposal() {
    let mut cluster = Cluster::default();
    let answer = cluster.ok("POST /subjects/a%2Fb/versions", json!({"schema": r#" {"type": "int"}"#}));
    // The GUID is the MD5 hash of `"int"`.
    assert_eq!(answer, json!({"id": 1, "version": 1, "guid": "ef524ea1-b91e-7317-3d93-8ade36c1db32"}));
    assert_eq!(cluster.effects, "?p");
    let details = json!({"id": 1, "version": 1, "guid": answer["guid"]});
    assert_eq!(cluster.audit, Some(("schema.register", "a/b".to_owned(), details)));
    assert_eq!(cluster.register("a%2Fb", json!({"schema": "\"int\""})), [1, 1]);
    assert_eq!((&*cluster.effects, &cluster.audit), ("c", &None));
    let by_guid = format!("GET /schemas/guids/{}", answer["guid"].as_str().unwrap());
    for line in ["GET /schemas/ids/1?subject=other&format=serialized", "POST /subjects/a%2Fb", &by_guid] {
        assert_eq!(cluster.ok(line, json!({"schema": "\"int\""}))["schema"], "\"int\"");
        assert_eq!(cluster.effects, "", "{line}");
    }
}

#[test]
fn a_refusal_names_the_field_the_types_and_the_version() {
    let mut cluster = Cluster::default();
    cluster.register("s", record("Order", &["price:string"]));
    cluster.register("s", record("Order", &[]));
    cluster.register("s", record("Order", &["a"]));
    let new = record("Order", &["price"]);
    assert_eq!(
        cluster.ok("POST /compatibility/subjects/s/versions", new.clone()),
        json!({"is_compatible": true})
    );
    cluster.ok("PUT /config", json!({"compatibility": "backward_transitive"}));
    let message = cluster.fails("POST /subjects/s/versions", new.clone(), 40901);
    assert_has(
        &message,
        &["price` is string in version 1 and int in the new schema", "errorType:'TYPE_MISMATCH'"],
    );
    assert_eq!(cluster.effects, "????c");
    for (version, is_compatible) in [("1", false), ("latest", true)] {
        let answer = cluster.ok(&format!("POST /compatibility/subjects/s/versions/{version}"), new.clone());
        assert_eq!(answer["is_compatible"], is_compatible);
    }
    cluster.ok("DELETE /subjects/s/versions/1", NONE);
    assert_eq!(cluster.register("s", new), [4, 4]);
}

#[test]
fn a_warning_is_reported_and_a_strict_subject_refuses_it() {
    let money = |scale: u8| json!({"schema": json!({"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": scale}).to_string()});
    let mut cluster = Cluster::default();
    cluster.register("s", money(2));
    let warnings = cluster.ok("POST /compatibility/subjects/s/versions/1", money(3))["warnings"].clone();
    assert_has(warnings[0].as_str().unwrap(), &["version 1"]);
    assert_eq!(cluster.ok("POST /subjects/s/versions", money(3))["warnings"], warnings);
    assert_eq!(cluster.audit.take().unwrap().2["warnings"], warnings);
    cluster.ok("PUT /config/s", json!({"strict": true}));
    assert_has(&cluster.fails("POST /subjects/s/versions", money(4), 40901), &["`strict`"]);
}

#[test]
fn a_lookup_that_misses_names_the_nearest_version() {
    let mut cluster = Cluster::default();
    for fields in [&[][..], &["a", "b"], &["a", "b", "c", "d", "e"]] {
        cluster.register("s", record("R", fields));
    }
    let message = cluster.fails("POST /subjects/s", record("R", &["a", "x"]), 40403);
    assert_has(&message, &["The nearest is version 2", r#""name":"b""#, r#""name":"x""#]);
    cluster.ok("DELETE /subjects/s/versions/2", NONE);
    assert_has(
        &cluster.fails("POST /subjects/s", record("R", &["a", "b"]), 40403),
        &["2 has it, but is deleted"],
    );
    assert_eq!(cluster.ok("POST /subjects/s?deleted=True", record("R", &["a", "b"]))["version"], 2);
}

#[test]
fn a_soft_deleted_schema_keeps_its_id_and_a_removed_one_never_lends_it() {
    let mut cluster = Cluster::default();
    cluster.register("s", record("R", &[]));
    cluster.ok("PUT /config/s", json!({"compatibility": "FULL"}));
    cluster.fails("DELETE /subjects/s?permanent=true", NONE, 40405);
    assert_eq!(cluster.ok("DELETE /subjects/s", NONE), json!([1]));
    assert_eq!(cluster.get("/subjects"), json!([]));
    assert_eq!(cluster.get("/subjects?deletedOnly=true"), json!(["s"]));
    assert_eq!(cluster.get("/schemas/ids/1")["deleted"], true);
    assert_eq!(cluster.register("s", record("R", &[])), [1, 2]);
    assert_eq!(cluster.get("/subjects/s/versions?deleted=true"), json!([2]));
    cluster.ok("DELETE /subjects/s/versions/latest", NONE);
    cluster.ok("DELETE /subjects/s/versions/2?permanent=true", NONE);
    cluster.fails("GET /config/s", NONE, 40408);
    cluster.register(":.eu:s", record("Other", &[]));
    cluster.fails("GET /schemas/ids/1", NONE, 40403);
    assert_eq!(cluster.register("s", record("R", &[])), [2, 1]);
}

#[test]
fn references_are_pinned_resolved_and_kept() {
    let mut cluster = Cluster::default();
    cluster.fails("POST /subjects/whole/versions", referring("W", "P", "part"), 42201);
    cluster.register("part", record("P", &[]));
    let mut whole = referring("W", "P", "part");
    whole["references"][0]["version"] = json!(-1);
    assert_eq!(cluster.register("whole", whole), [2, 1]);
    assert_eq!(cluster.get("/subjects/part/versions/1/referencedby"), json!([2]));
    let resolved = cluster.get("/schemas/ids/2?format=resolved");
    assert_eq!(resolved["references"], referring("W", "P", "part")["references"]);
    assert_eq!(cluster.ok("POST /subjects/whole", json!({"schema": resolved["schema"]}))["id"], 2);
    cluster.fails("DELETE /subjects/part", NONE, 42206);
    cluster.fails("DELETE /subjects/part/versions/1?permanent=true&force=true", NONE, 42206);
    assert_eq!(cluster.get("/subjects/part/versions"), json!([1]));
    cluster.ok("DELETE /subjects/whole", NONE);
    cluster.ok("DELETE /subjects/part", NONE);
    assert_has(
        &cluster.fails("POST /subjects/new/versions", referring("N", "P", "part"), 42201),
        &["deleted"],
    );
}

#[test]
fn contexts_count_their_own_ids_and_aliases_lead_to_their_subjects() {
    let mut cluster = Cluster::default();
    cluster.register("a", record("A", &[]));
    assert_eq!(cluster.ok("POST /contexts/.eu/subjects/b/versions", record("B", &[]))["id"], 1);
    assert_eq!(cluster.get("/contexts"), json!([".", ".eu"]));
    assert_eq!(cluster.get("/subjects?offset=1&limit=5"), json!(["a"]));
    assert_eq!(cluster.get("/subjects?subjectPrefix=:*:b"), json!([":.eu:b"]));
    for (query, subject) in
        [("", "a"), ("?subject=b", ":.eu:b"), ("?subject=:.eu:", ":.eu:b"), ("?subject=x", "a")]
    {
        assert_eq!(cluster.get(&format!("/schemas/ids/1{query}"))["subject"], subject);
    }
    assert_eq!(cluster.get("/subjects/b/versions/latest")["subject"], ":.eu:b");
    cluster.register(":.eu:c", referring("C", "B", "b"));
    let qualified = cluster.get("/subjects/c/versions/1?referenceFormat=qualified");
    assert_eq!(qualified["references"][0]["subject"], ":.eu:b");
    cluster.fails("DELETE /subjects/b", NONE, 40401);
    cluster.fails("DELETE /contexts/.eu", NONE, 42211);
    cluster.ok("PUT /config/nick", json!({"alias": "a"}));
    assert_eq!(cluster.register("nick", record("A", &["x"])), [2, 2]);
    cluster.fails("DELETE /subjects/nick", NONE, 40401);
    let listed = cluster.get("/schemas?aliases=true&latestOnly=true");
    assert_eq!(
        [&listed[0]["version"], &listed[0]["aliases"], &listed[1]],
        [&json!(2), &json!(["nick"]), &NONE]
    );
}

#[test]
fn metadata_and_rules_are_inherited_configured_and_kept() {
    let properties = |it: Value| json!({"properties": it});
    let rules =
        |name: &str, expr: &str| json!({"domainRules": [{"name": name, "type": "CEL", "expr": expr}]});
    let mut cluster = Cluster::default();
    let defaults =
        json!({"defaultMetadata": properties(json!({"major": "1"})), "defaultRuleSet": rules("r", "a")});
    cluster.ok("PUT /config", with(defaults, json!({"compatibilityGroup": "major"})));
    cluster.ok("PUT /config/s", json!({"overrideMetadata": properties(json!({"owner": "ops"}))}));
    let contract = json!({"metadata": properties(json!({"owner": "me"})), "ruleSet": rules("r", "b")});
    let first = with(record("R", &[]), contract);
    cluster.register("s", first.clone());
    let second = cluster.ok("POST /subjects/s/versions", record("R", &["a"]));
    assert_eq!(second["metadata"], properties(json!({"major": "1", "owner": "ops"})));
    assert_eq!(second["ruleSet"], rules("r", "b"));
    assert_eq!(cluster.register("s", first), [1, 1]);
    cluster.fails("POST /subjects/s/versions", record("R", &["z:long"]), 40901);
    let next_major = json!({"metadata": properties(json!({"major": 2}))});
    assert_eq!(cluster.register("s", with(record("R", &["z:long"]), next_major)), [3, 3]);
    assert_eq!(cluster.get("/subjects/s/metadata?key=major&value=1")["version"], 2);
    assert_eq!(cluster.ok("POST /subjects/s", record("R", &[]))["version"], 1);
    assert_eq!(cluster.get("/schemas?ruleType=ENCRYPT"), json!([]));
    assert_eq!(cluster.register("s", json!({"ruleSet": rules("other", "c")})), [4, 4]);
}

#[test]
fn an_old_text_becomes_the_latest_version_only_on_demand() {
    let mut cluster = Cluster::default();
    cluster.register("s", record("R", &[]));
    cluster.register("s", record("R", &["a"]));
    cluster.fails("POST /subjects/s/versions", with(record("R", &[]), json!({"version": 9})), 42201);
    for version in [-1, -1, 3] {
        assert_eq!(cluster.register("s", with(record("R", &[]), json!({"version": version}))), [3, 3]);
    }
    assert_eq!(cluster.register("s", record("R", &[])), [1, 1]);
}

#[test]
fn a_setting_without_effect_is_named_and_left_out() {
    let mut cluster = Cluster::default();
    let answer = cluster.ok("PUT /config", json!({"normalize": true, "validateFields": true, "alias": "a"}));
    assert_has(&answer["warnings"].to_string(), &["validateFields", "alias"]);
    assert_eq!(cluster.get("/config"), json!({"compatibilityLevel": "BACKWARD", "normalize": true}));
    cluster.fails("PUT /config/:.__GLOBAL:", json!({"compatibility": "NONE"}), 42208);
}

#[test]
fn a_read_only_subject_gives_only_what_it_has() {
    let mut cluster = Cluster::default();
    cluster.register("s", record("R", &[]));
    cluster.ok("PUT /mode/s", json!({"mode": "READWRITE"}));
    cluster.ok("PUT /mode", json!({"mode": "READONLY_OVERRIDE"}));
    assert_eq!(cluster.register("s", record("R", &[])), [1, 1]);
    for line in ["POST /subjects/s/versions", "DELETE /subjects/s", "PUT /config/s"] {
        cluster.fails(line, record("R", &["a"]), 42205);
    }
    cluster.ok("DELETE /mode?recursive=true", NONE);
    cluster.fails("GET /mode/s", NONE, 40409);
    assert_eq!(cluster.register("s", record("R", &["a"])), [2, 2]);
}

#[test]
fn bad_input_gets_its_cause_and_changes_nothing() {
    let register = "POST /subjects/s/versions";
    let long_name = format!("POST /subjects/{}/versions", "s".repeat(1025));
    let reference = json!({"name": "n", "subject": "t", "version": 1});
    let mut cluster = Cluster::default();
    for (line, body, code, cause) in [
        (&*long_name, record("R", &[]), 42208, "1024 bytes"),
        ("POST /subjects/a%0Ab/versions", record("R", &[]), 42208, "control character"),
        ("POST /subjects/:.eu:/versions", record("R", &[]), 42208, "no name"),
        ("POST /subjects/%FF/versions", record("R", &[]), 400, "UTF-8"),
        (register, json!([]), 400, "JSON object"),
        (register, json!({}), 42201, "no schema"),
        (register, json!({"schema": {"type": "int"}}), 42201, "must be a string"),
        (register, json!({"schema": "x".repeat((2 << 20) + 1)}), 42201, "2 MiB"),
        (register, json!({"schema": "\"int\"", "references": vec![reference; 201]}), 42201, "200"),
        (register, json!({"schema": "\"int\"", "ruleSet": {"domainRules": [1]}}), 42201, "name"),
        (register, json!({"ruleSet": {"domainRules": [{"name": "r", "mode": "write"}]}}), 42201, "WRITEREAD"),
        (register, json!({"schemaTagsToAdd": [{}]}), 42201, "schemaTagsToAdd"),
        (register, json!({"x": vec![0; 100_001]}), 413, "values"),
        ("PUT /config", json!({"compatibilityGroup": "x".repeat(64 << 10)}), 42209, "64 KiB"),
        ("PUT /config", json!({"compatibility": "odd"}), 42203, "FULL_TRANSITIVE"),
        ("GET /subjects?limit=many", NONE, 400, "limit"),
        ("GET /subjects/s/versions/0", NONE, 42202, "latest"),
    ] {
        assert_has(&cluster.fails(line, body, code), &[cause]);
    }
    assert!(cluster.controller.is_empty());
    let with_mark = "\u{feff}{\"schema\":\"\\\"int\\\"\"}\r\n";
    assert_eq!(cluster.respond(register, with_mark.into(), &mut |_| {}).status, 200);
}

#[test]
fn protobuf_is_read_in_the_form_that_the_client_wants() {
    let protobuf = |text: &Value| json!({"schemaType": "PROTOBUF", "schema": text});
    let text = json!("syntax = \"proto3\"; message M { string b = 2; int32 a = 1; }");
    let mut cluster = Cluster::default();
    cluster.register("s", protobuf(&text));
    let descriptor = cluster.get("/schemas/ids/1?format=serialized")["schema"].clone();
    assert_eq!(cluster.register("s", protobuf(&descriptor)), [1, 1]);
    let answer = cluster.ok("POST /subjects/s/versions?normalize=true", protobuf(&text));
    assert_eq!([&answer["version"], &answer["schema"]], [&json!(2), &NONE]);
    let tagged = with(protobuf(&descriptor), json!({"metadata": {"tags": {"M.a": ["PII"]}}}));
    assert_eq!(cluster.ok("POST /subjects/s/versions", tagged)["schema"], descriptor);
    assert_has(&cluster.fails("POST /subjects/s/versions", record("R", &[]), 40901), &["Protobuf", "Avro"]);
}

#[test]
fn a_lenient_subject_lets_an_open_json_object_gain_a_property() {
    let object = |properties: Value| json!({"schemaType": "JSON", "schema": json!({"type": "object", "properties": properties}).to_string()});
    let mut cluster = Cluster::default();
    cluster.register("s", object(json!({})));
    cluster.fails("POST /subjects/s/versions", object(json!({"a": {"type": "string"}})), 40901);
    cluster.ok("PUT /config/s", json!({"compatibilityPolicy": "LENIENT"}));
    assert_eq!(cluster.register("s", object(json!({"a": {"type": "string"}}))), [2, 2]);
}
