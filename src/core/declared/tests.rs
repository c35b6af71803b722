use super::*;

const FILE: &str = r#"
unmanaged-topics = ["app-"]

[[topic]]
name = "shop.orders"
partitions = 3
replicas = 2
settings.retention.ms = "7d"
settings."cleanup.policy" = ["compact", "delete"]
settings."min.cleanable.dirty.ratio" = 0.5

[[group]]
name = "a \"b\"\n"
settings = { "share.auto.offset.reset" = "earliest" }

[[user]]
name = "../alice"
password-variable = "ALICE"
mechanisms = ["scram-sha-512"]

[[acl]]
principal = "User:alice"
operations = ["Read", "DescribeConfigs"]
resource = "topic"
name = "shop."
pattern = "prefixed"

[[acl]]
principal = "User:bob"
permission = "deny"
operations = ["all"]
resource = "cluster"

[[quota]]
user = "alice"
default-for = ["client-id"]
limits = { producer_byte_rate = "1MB", request_percentage = 12.5 }

[[subject]]
name = "orders-value"
schema-file = "Order.PROTO"
references = [{ name = "item.proto", subject = "item" }, { name = "b", subject = "b", version = 2 }]
level = "full-transitive"

[[subject]]
name = "orders-key"
schema = """
"string"
"""
"#;

/// The cluster that has what a file declares.
fn cluster_of(text: &str) -> Resources {
    let file = parse(text).unwrap();
    Resources {
        topics: file.topics.into_iter().map(|(name, it)| (name, it.value)).collect(),
        groups: file.groups.into_iter().map(|(name, it)| (name, it.value)).collect(),
        users: file.users.into_iter().map(|(name, it)| (name, it.value.0)).collect(),
        acls: file.acls.into_iter().map(|it| it.value).collect(),
        quotas: file.quotas.into_iter().map(|it| it.value).collect(),
        subjects: file.subjects.into_iter().flatten().map(|(name, it)| (name, it.value)).collect(),
        copies: Copies::default(),
    }
}

fn planned(text: &str, cluster: &Resources) -> [Vec<String>; 2] {
    let Plan { changes, deletions } = plan(&parse(text).unwrap(), cluster, false).unwrap();
    [changes.into_iter().map(|it| it.value).collect(), deletions]
        .map(|all| all.iter().map(|it| it.words().join(" ")).collect())
}

#[test]
fn an_export_reads_back_as_the_same_cluster() {
    let cluster = cluster_of(FILE);
    assert_eq!(cluster.topics["shop.orders"].settings["retention.ms"], "604800000");
    let text = export(&cluster);
    assert_eq!(cluster_of(&text), cluster);
    assert_eq!(cluster_of(&FILE.replace("\n[", "\r\n\r\n[")), cluster);
    assert_eq!(
        parse(&text).unwrap().users["../alice"].value.1,
        Password::File("passwords/%2E%2E%2Falice".into())
    );
}

#[test]
fn values_that_brokers_tidy_are_no_difference() {
    let typed = FILE.replace(r#"["compact", "delete"]"#, r#""compact, delete""#).replace("0.5", r#""0.50""#);
    assert_eq!(planned(&typed, &cluster_of(FILE)), [[""; 0]; 2]);
    let with_policy = |policy| FILE.replace(r#"["compact", "delete"]"#, policy);
    let changes = |policy| planned(&with_policy(policy), &cluster_of(&with_policy("'delete'")))[0].len();
    assert_eq!(["'delete,delete'", "'delete,compact,delete'"].map(changes), [0, 1]);
    let [one, other] = ["9223372036854775806", "9223372036854775807"].map(|it| FILE.replace(r#""7d""#, it));
    assert_eq!(planned(&one, &cluster_of(&other))[0].len(), 1);
}

#[test]
fn what_the_file_lacks_is_a_deletion_unless_it_is_unmanaged() {
    let mut cluster = cluster_of(FILE);
    cluster.topics.insert("app-changelog".into(), Topic::default());
    let [changes, deletions] = planned("unmanaged-topics = ['app-']", &cluster);
    assert_eq!((changes.len(), deletions.len()), (0, 7), "{deletions:?}");
    assert_eq!(deletions[0], "delete topic shop.orders with all its records");
    assert!(deletions[6].contains("deny User:bob"), "denials go last");
    assert!(planned(FILE, &Resources::default())[0][4].contains("deny User:bob"), "and come first");
}

#[test]
fn a_changed_topic_says_what_happens_to_its_keys_and_settings() {
    let text = FILE.replace("partitions = 3", "partitions = 4").replace("settings.retention.ms = \"7d\"", "");
    let [changes, _] = planned(&text, &cluster_of(FILE));
    assert!(changes[0].contains("3 -> 4") && changes[0].contains("tombstones miss"), "{changes:?}");
    assert_eq!(changes[1..], ["change topic shop.orders retention.ms: 604800000 -> (default)"]);
}

#[test]
fn a_mistake_has_its_line_and_its_cause() {
    for (right, wrong, line, cause) in [
        ("partitions = 3", "partition = 3", 6, "unknown field `partition`"),
        ("partitions = 3", "partitions = 2", 4, "can't be removed"),
        ("replicas = 2", "replicas = 0", 4, "at least one"),
        ("\"7d\"", "\"7GB\"", 4, "retention.ms: must be"),
        ("[[group]]", "[[topic]]\nname = 'shop.orders'\n[[group]]", 12, "already on line 4"),
        ("password-variable = \"ALICE\"", "", 16, "password-file or"),
        ("\"Read\"", "\"any\"", 21, "no operation is called any"),
        ("User:bob", "bob", 28, "write User:NAME"),
        ("\"shop.\"", "\"shop.*\"", 21, "without the *"),
        ("\"app-\"", "\"app-*\"", 2, "without the *"),
        ("\"shop.\"", "\"shop. \"", 21, "spaces around"),
        ("user = \"alice\"", "user = \"User:alice\"", 34, "quotas of client-id (default) and user alice?"),
        ("[[group]]", "[[topic]]\nname = 'a.b'\n[[topic]]\nname = 'a_b'\n[[group]]", 14, "collides with a.b"),
        ("[[group]]", "[[topic]]\nname = '__consumer_offsets'\n[[group]]", 12, "itself"),
        ("../alice", "User:alice", 16, "did you mean alice?"),
        ("../alice", "alice ", 16, "did you mean alice?"),
        ("[[group]]", "[[group]]\nname = ''\n[[group]]", 12, "needs a name"),
        ("12.5", "-1", 34, "above 0"),
        (
            "producer_byte_rate",
            "producer_rate",
            34,
            "no quota is called producer_rate; there are producer_byte_rate",
        ),
        ("Order.PROTO", "Order.txt", 39, "type is needed"),
        ("full-transitive", "most", 39, "the levels are"),
        ("level =", "schema = ''\nlevel =", 39, "either schema or schema-file"),
        ("orders-key", ":.:orders-value", 45, "already on line 39"),
    ] {
        let mistakes = parse(&FILE.replace(right, wrong))
            .and_then(|file| plan(&file, &cluster_of(FILE), false))
            .unwrap_err();
        assert!(
            mistakes.len() == 1 && mistakes[0].line == line && mistakes[0].value.contains(cause),
            "{wrong}: {mistakes:?}"
        );
    }
}

#[test]
fn subjects_stay_if_something_needs_them_and_go_before_what_they_need() {
    let has = [
        ("item", "unit"),
        ("unit", "unit"),
        (":.eu:app-x", "b"),
        ("c", ""),
        ("d", "c"),
        ("a", "d"),
        ("b", ""),
    ];
    let has = has.map(|(name, needs)| (name.to_owned(), vec![needs.to_owned()])).into();
    assert_eq!(surplus_subjects(&parse(FILE).unwrap(), &Copies::default(), &has), ["a", "d", "c"]);
    assert_eq!(surplus_subjects(&parse("subject = []").unwrap(), &Copies::default(), &has).len(), 7);
    assert!(surplus_subjects(&parse("topic = []").unwrap(), &Copies::default(), &has).is_empty());
    let copies = Copies { topics: ["d".to_owned()].into(), ..Copies::default() };
    assert_eq!(surplus_subjects(&parse(FILE).unwrap(), &copies, &has), ["a"]);
}
