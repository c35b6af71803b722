use super::nodes::DEFAULT_CLUSTER_ID;
use super::*;
use crate::authorizer::ALLOW_KEY;
use crate::jaas::{PLAIN_MODULE, SCRAM_MODULE};
use crate::{ClientAuth, InitialUser, KeySource};

const SINGLE: &str =
    "KAFKA_NODE_ID=1 KAFKA_PROCESS_ROLES=broker,controller KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER
    KAFKA_CONTROLLER_QUORUM_VOTERS=1@kafka:9093 KAFKA_LISTENERS=IN://:9092,CONTROLLER://:9093
    KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=IN:PLAINTEXT,CONTROLLER:PLAINTEXT";

const VOTERS: &str = "KAFKA_CONTROLLER_QUORUM_VOTERS=1@kafka:9093,2@other:9093";

/// `words` are variables, or files as `/PATH=TEXT`, separated by spaces. In a value, `~` is a space and `|` a new line. A
/// later variable replaces an earlier one.
fn layers(words: &[&str], is_for_tests: bool) -> ConfigLayers {
    let pairs = words.iter().flat_map(|it| it.split_whitespace()).filter_map(|it| it.split_once('='));
    let pairs = pairs.map(|(name, value)| (name.to_owned(), value.replace('~', " ").replace('|', "\n")));
    let variables = &Vec::from_iter(pairs);
    let read = &|path: &str| match path {
        "/jaas" => Ok(format!(r#"KafkaServer {{ {PLAIN_MODULE} required user_alice="a,b"; }};"#)),
        "/etc/kafka/secrets/password" => Ok("geheim\n".to_owned()),
        _ => variables
            .iter()
            .find(|it| it.0 == path)
            .map(|it| it.1.clone())
            .ok_or(std::io::ErrorKind::NotFound.into()),
    };
    let mut layers = ConfigLayers::default();
    layers.add_kafka_settings(Container { variables, host: "container", is_for_tests, read });
    layers
}

fn check(mut layers: ConfigLayers) -> Result<BrokerConf, String> {
    layers.add_image_defaults();
    BrokerConf::check(layers, 1 << 30).map_err(|problems| problems.join("\n"))
}

fn conf(words: &[&str]) -> Result<BrokerConf, String> {
    check(layers(words, false))
}

fn in_tests(words: &[&str]) -> Result<BrokerConf, String> {
    check(layers(words, true))
}

#[test]
fn every_variable_is_applied_or_listed() {
    let more = "KAFKA_LOG_RETENTION_HOURS=1 KAFKA_LOG_DIRS=/data KAFKA_HEAP_OPTS=-Xmx1g KAFKA_NUM_IO_THREADS=2
        KAFKA_NUM_PARTITION=3 KAFKA_PORT=tcp://10.0.0.1:9092 KAFKA_SSL_SERVICE_HOST=10.0.0.1 CLUSTER_ID=short";
    let conf = conf(&[SINGLE, more]).unwrap();
    assert_eq!((conf.data_dir.as_str(), conf.layers.value("log.retention.ms").0), ("/data", "3600000"));
    assert!(
        !conf.cluster.has_peers() && conf.net.listeners.len() == 1 && conf.net.listeners[0].follows_arrival
    );
    let hints = conf.layers.hints().join("\n");
    let ignored = ["KAFKA_HEAP_OPTS", "KAFKA_NUM_IO_THREADS", "KAFKA_NUM_PARTITION:", "variable CLUSTER_ID"];
    assert!(ignored.iter().all(|it| hints.contains(it)) && conf.layers.hints().len() == 3, "{hints}");
}

#[test]
fn a_further_broker_of_a_zookeeper_refuses_to_be_a_cluster_of_its_own() {
    let start = |id: u16| conf(&[&format!("KAFKA_ZOOKEEPER_CONNECT=zk:2181 KAFKA_BROKER_ID={id}")]).is_ok();
    assert_eq!([1, 1001, 2, 102].map(start), [true, true, false, false]);
    let refusal =
        conf(&["KAFKA_ZOOKEEPER_CONNECT=zk:2181 KAFKA_DEFAULT_REPLICATION_FACTOR='1'"]).unwrap_err();
    assert!(refusal.contains("KAFKA_DEFAULT_REPLICATION_FACTOR"), "{refusal}");
}

#[test]
fn the_nodes_of_a_cluster_start_with_any_text_as_its_id() {
    let voters = "KAFKA_CONTROLLER_QUORUM_VOTERS=1@kafka:9093,2@other:9093 CLUSTER_ID=our-cluster";
    assert_eq!(conf(&[SINGLE, voters]).unwrap().layers.value("cluster.id").0, DEFAULT_CLUSTER_ID);
}

#[test]
fn advertised_listeners_alone_open_their_ports() {
    let listener = conf(&["KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://kafka:1"]).unwrap().net.listeners.remove(0);
    assert_eq!((listener.listen.as_str(), listener.advertised), ("0.0.0.0:1", Some(("kafka".to_owned(), 1))));
}

#[test]
fn controllers_and_brokers_may_be_separate_nodes() {
    let controller =
        conf(&[SINGLE, "KAFKA_PROCESS_ROLES=controller KAFKA_LISTENERS=CONTROLLER://:9093"]).unwrap();
    let broker = "KAFKA_NODE_ID=2 KAFKA_PROCESS_ROLES=broker KAFKA_LISTENERS=IN://:9092
        KAFKA_ADVERTISED_LISTENERS=IN://b:9092 KAFKA_INTER_BROKER_LISTENER_NAME=IN";
    let broker = conf(&[SINGLE, broker]).unwrap();
    assert_eq!(
        [controller.cluster.peer_advertised, broker.cluster.peer_advertised],
        ["kafka:9093", "b:9645"]
    );
    assert_eq!(controller.cluster_id, broker.cluster_id);
}

#[test]
fn users_and_secrets_come_from_variables_and_files() {
    let sasl = "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=IN:SASL_SSL KAFKA_SASL_ENABLED_MECHANISMS=PLAIN
        KAFKA_SSL_KEYSTORE_FILENAME=k.jks KAFKA_SSL_KEYSTORE_CREDENTIALS=password";
    let inline = format!(
        r#"KAFKA_LISTENER_NAME_IN_PLAIN_SASL_JAAS_CONFIG={}~required~user_alice="a,b";"#,
        PLAIN_MODULE
    );
    for users in [inline.as_str(), "KAFKA_OPTS=-Djava.security.auth.login.config=/jaas"] {
        let conf = conf(&[SINGLE, sasl, users]).unwrap();
        assert_eq!(
            conf.initial.users,
            [InitialUser { name: "alice".to_owned(), password: "a,b".to_owned() }]
        );
        assert_eq!(conf.layers.value("ssl.keystore.password").0, "geheim");
        assert!(conf.net.listeners[0].authenticates());
    }
}

#[test]
fn a_user_may_log_in_only_where_plain_declares_it() {
    let start = |more: &str| {
        let listeners = "KAFKA_LISTENERS=IN://:1,OUT://:2 KAFKA_INTER_BROKER_LISTENER_NAME=IN
            KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=IN:SASL_PLAINTEXT,OUT:SASL_PLAINTEXT";
        let more = more.replace("@", "_SASL_JAAS_CONFIG=").replace("%", "KAFKA_LISTENER_NAME_");
        let more = more.replace("=P~", &format!("={PLAIN_MODULE}~required~"));
        let initial =
            conf(&[listeners, &more.replace("=S~", &format!("={SCRAM_MODULE}~required~"))]).ok()?.initial;
        let places =
            |name: &str| ["IN", "OUT"].map(|it| if initial.bars(name, it) { "" } else { it }).concat();
        Some(
            Vec::from_iter(initial.users.iter().map(|it| format!("{}:{}", it.name, places(&it.name))))
                .join(" "),
        )
    };
    assert_eq!(start("%IN_PLAIN@P~user_a=a~user_b=b; %OUT_PLAIN@P~user_b=b;").unwrap(), "a:IN b:INOUT");
    assert_eq!(start("%IN_PLAIN@P~user_a=a; %OUT_SCRAM___SHA___512@S~user_b=b;").unwrap(), "a:IN");
    assert_eq!(start("KAFKA@P~user_a=a; %OUT_SASL_ENABLED_MECHANISMS=SCRAM-SHA-512").unwrap(), "a:IN");
    assert_eq!(start("%IN_PLAIN@P~user_a=a; %OUT_PLAIN@P~user_a=other;"), None);
    assert_eq!(start("EXTRA_ARGS=-Djava.security.auth.login.config=/jaas").unwrap(), "alice:INOUT");
}

#[test]
fn no_dialect_hides_a_demand_for_logins() {
    assert!(conf(&["KAFKA_CFG_LISTENERS=SASL_PLAINTEXT://:1"]).unwrap().net.listeners[0].authenticates());
    assert!(
        conf(&["KAFKA_CONF_LISTENERS=SASL_PLAINTEXT://:1"]).is_err()
            && conf(&["KAFKA_CLIENT_USERS=a"]).is_err()
    );
}

#[test]
fn an_authorizer_of_another_layer_ends_the_implied_permission() {
    let mut layers = layers(&["KAFKA_LISTENERS=SASL_PLAINTEXT://:1"], false);
    assert_eq!(layers.value(ALLOW_KEY).0, "true");
    layers.set(
        crate::authorizer::CLASS_KEY,
        crate::authorizer::STANDARD_CLASS,
        ValueSource::Flag("--set".into()),
    );
    layers.add_image_defaults();
    assert_eq!(layers.value(ALLOW_KEY).0, "false");
}

#[test]
fn a_demand_for_security_or_a_wrong_value_is_never_ignored() {
    for variable in [
        "KAFKA_AUTHORIZER_CLASS_NAME=com.example.Guard",
        "KAFKA_SSL_CIPHER_SUITES=TLS_AES_256_GCM_SHA384",
        "KAFKA_SASL_KERBEROS_SERVICE_NAME=kafka",
        "KAFKA_TLS_CLIENT_AUTH=required",
        "KAFKA_LISTENER_NAME_IN_PLAIN_SASL_SERVER_CALLBACK_HANDLER_CLASS=com.example.Ldap",
        "KAFKA_LISTENER_NAME_OTHER_SSL_CLIENT_AUTH=required",
        "KAFKA_LISTENER_NAME_TCP_SSL_CLIENT_AUTH=required",
        "KAFKA_SECURITY_INTER_BROKER_PROTOCOL=SASL_SSL",
        "KAFKA_SASL_JAAS_CONFIG=org.apache.kafka.common.security.plain.PlainLoginModule~required~user_a='${env:A}';",
        "KAFKA_SASL_JAAS_CONFIG=com.example.Module~required;",
        "KAFKA_OPTS=-Djava.security.auth.login.config=/missing",
        "KAFKA_OPTS=-Djava.security.krb5.conf=/krb5.conf",
        "KAFKA_SSL_KEY_CREDENTIALS=missing",
        "KAFKA_CREATE_TOPIC_POLICY_CLASS_NAME=com.example.Policy",
        "KAFKA_DELETE_TOPIC_ENABLE=false",
        "KAFKA_NUM_PARTITIONS=many",
        "KAFKA_LOG_RETENTION_HOURS=long",
        "KAFKA_ADVERTISED_LISTENERS=kafka:9092",
        "KAFKA_ADVERTISED_LISTENERS=OTHER://kafka:9092",
        "KAFKA_CREATE_TOPICS=a:b",
        "KAFKA_LOG_DIRS=/a,/a/b",
    ] {
        let problems = conf(&[SINGLE, variable]).unwrap_err();
        assert!(problems.contains(variable.split_once('=').unwrap().0), "{variable}: {problems}");
    }
}

#[test]
fn a_mounted_file_has_the_precedence_of_its_image() {
    let partitions = |path: &str, variables: &str| {
        let file = format!("{path}=\u{feff}listeners=PLAINTEXT://:1|num.partitions~=~2|log.dir=/data");
        let conf = conf(&[&file, "KAFKA_LOG_DIR=/image", variables]).unwrap();
        format!(
            "{} {} {}",
            conf.net.listeners[0].listen,
            conf.layers.value("num.partitions").0,
            conf.data_dir
        )
    };
    let (some, all) = ("KAFKA_NUM_PARTITIONS=3", "KAFKA_LISTENERS=PLAINTEXT://:2");
    assert_eq!(partitions("/mnt/shared/config/server.properties", some), ":1 3 /data");
    assert_eq!(partitions("/mnt/shared/config/server.properties", all), ":2 2 /data");
    assert_eq!(
        partitions("/bitnami/kafka/config/server.properties", "KAFKA_CFG_NUM_PARTITIONS=3"),
        ":1 2 /data"
    );
    assert_eq!(partitions("/etc/kafka/server.properties", ""), ":1 2 /data");
    assert_eq!(partitions("/etc/kafka/server.properties", all), ":2 1 /image");
    assert_eq!(partitions("/own", "KAFKA_CONF_FILE=/own"), ":1 2 /data");
    assert!(conf(&["KAFKA_CONF_FILE=/missing"]).unwrap_err().starts_with("/missing: "));
    let refusal = conf(&["/mnt/shared/config/server.properties=ssl.cipher.suites=x"]).unwrap_err();
    assert!(
        refusal.starts_with("setting ssl.cipher.suites in /mnt/shared/config/server.properties"),
        "{refusal}"
    );
}

#[test]
fn the_spelling_of_the_image_wins() {
    let both = "KAFKA_CFG_NUM_PARTITIONS=2 KAFKA_NUM_PARTITIONS=3";
    let partitions = |more| conf(&[both, more]).unwrap().layers.value("num.partitions").0.to_owned();
    assert_eq!([SINGLE, "KAFKA_CFG_LISTENERS=PLAINTEXT://:1,CONTROLLER://:2"].map(partitions), ["3", "2"]);
}

#[test]
fn bitnamis_users_and_certificates_are_taken() {
    let secure = "KAFKA_CFG_LISTENERS=SASL_SSL://:1,SSL://:2 KAFKA_CERTIFICATE_PASSWORD=geheim
        /bitnami/kafka/config/certs/kafka.keystore.jks= /opt/bitnami/kafka/config/certs/kafka.truststore.jks=";
    let users = |conf: BrokerConf| {
        Vec::from_iter(conf.initial.users.iter().map(|it| format!("{}:{}", it.name, it.password)))
    };
    let named =
        conf(&[secure, "KAFKA_CLIENT_USERS=a,b KAFKA_CLIENT_PASSWORDS=x;y KAFKA_CLIENT_LISTENER_NAME=SSL"])
            .unwrap();
    assert_eq!(named.net.listeners[1].tls.as_ref().unwrap().client_auth, ClientAuth::Required);
    assert_eq!(users(named), ["a:x", "b:y"]);
    assert_eq!(users(in_tests(&[secure]).unwrap()), ["user:bitnami"]);
    assert!(users(conf(&[secure]).unwrap()).is_empty());
    assert!(
        conf(&[secure, "KAFKA_CLIENT_USERS=a,b KAFKA_CLIENT_PASSWORDS=x"]).unwrap_err().contains("each user")
    );
}

#[test]
fn a_node_that_names_others_is_a_member_or_calls_the_roll_or_refuses() {
    let fate = |words: &[&str]| {
        let conf = conf(words).ok()?;
        Some((conf.cluster.has_peers(), conf.layers.roll_call.map(|it| it.part)))
    };
    let (first, joining) =
        (Some((false, Some(RollCallPart::AloneIfFirst))), Some((true, Some(RollCallPart::Joining))));
    let zookeeper = "KAFKA_ZOOKEEPER_CONNECT=zk:2181";
    assert_eq!(fate(&[zookeeper, "KAFKA_BROKER_ID=0"]), first);
    assert_eq!(fate(&[zookeeper, "KAFKA_BROKER_ID=2 KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=1"]), first);
    assert_eq!(fate(&[zookeeper, "KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR=3"]), first);
    assert_eq!(fate(&[zookeeper, "KAFKA_DEFAULT_REPLICATION_FACTOR=2"]), None);
    assert_eq!(fate(&[SINGLE]), Some((false, Some(RollCallPart::Alone))));
    let replicas = "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=2";
    assert_eq!(fate(&[SINGLE, replicas]), Some((false, Some(RollCallPart::Alone))));
    assert_eq!(fate(&[SINGLE, replicas, "RINGLOG_PEER_SECRET_FILE=/secret"]), Some((true, None)));
    assert_eq!(
        fate(&[SINGLE, "KAFKA_NODE_ID=2 KAFKA_ADVERTISED_LISTENERS=IN://b:1,CONTROLLER://b:2"]),
        joining
    );
    let dynamic = &SINGLE.replace("VOTERS=1@", "BOOTSTRAP_SERVERS=");
    assert_eq!(fate(&[dynamic]), first);
    assert_eq!(fate(&[dynamic, "STORAGE_FORMAT_ARGS=--no-initial-controllers"]), None);
    let several = "KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS=kafka:9093,other:9093";
    assert_eq!(fate(&[dynamic, several]), None);
    let voters = "STORAGE_FORMAT_ARGS=--initial-controllers~1@kafka:9093:A,2@other:9093:B";
    assert_eq!(fate(&[dynamic, several, voters]), Some((true, None)));
}

#[test]
fn a_sole_voter_that_takes_in_brokers_doesnt_wait_for_them() {
    let factors = |more: &str| {
        let cluster = in_tests(&[SINGLE, "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=3", more]).unwrap().cluster;
        assert!(cluster.has_peers());
        [1, 2].map(|brokers| cluster.internal_replication_factor(3, brokers))
    };
    assert_eq!(factors(""), [1, 3]);
    assert_eq!(factors(VOTERS), [3, 3]);
    assert_eq!(factors("KAFKA_NODE_ID=2 KAFKA_PROCESS_ROLES=broker KAFKA_LISTENERS=IN://b:1"), [3, 3]);
}

#[test]
fn zookeeper_clusters_and_kerberos_get_one_sentence() {
    for (words, word) in [
        ("KAFKA_ZOOKEEPER_CONNECT=zk:2181 KAFKA_BROKER_ID=2", "no ZooKeeper"),
        ("KAFKA_SASL_ENABLED_MECHANISMS=GSSAPI KAFKA_SASL_KERBEROS_SERVICE_NAME=kafka", "no Kerberos"),
    ] {
        let refusal = conf(&[words, "KAFKA_SSL_CIPHER_SUITES=x"]).unwrap_err();
        assert!(refusal.contains(word) && refusal.lines().count() == 1, "{refusal}");
    }
}

#[test]
fn only_in_tests_the_nodes_are_as_open_as_the_controller_listener() {
    let acls = "KAFKA_AUTHORIZER_CLASS_NAME=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    assert!(conf(&[SINGLE, VOTERS, acls]).unwrap_err().contains("need a shared secret"));
    assert!(in_tests(&[SINGLE, VOTERS, acls]).unwrap().cluster.accepts_strangers());
    let logins = "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=IN:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT";
    assert!(in_tests(&[SINGLE, VOTERS, logins]).unwrap_err().contains("need a shared secret"));
    let jaas = format!(
        "KAFKA_LISTENER_NAME_CONTROLLER_PLAIN_SASL_JAAS_CONFIG={PLAIN_MODULE}~required~password=geheim;"
    );
    let closed = in_tests(&[SINGLE, VOTERS, logins, &jaas]).unwrap();
    assert!(
        !closed.cluster.accepts_strangers() && closed.layers.derived_peer_secret.unwrap().contains("geheim")
    );
}

#[test]
fn only_in_tests_kafkas_unsigned_tokens_are_accepted() {
    let tokens = "KAFKA_LISTENERS=SASL_PLAINTEXT://:1 KAFKA_SASL_ENABLED_MECHANISMS=OAUTHBEARER
        KAFKA_SASL_JAAS_CONFIG=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule~required;";
    let keys = |conf: Result<BrokerConf, String>| Some(conf.ok()?.net.listeners.remove(0).sasl?.tokens?.keys);
    assert_eq!(keys(in_tests(&[tokens])), Some(KeySource::Unsigned));
    assert_eq!(keys(conf(&[tokens])), None);
    let any = "KAFKA_SASL_OAUTHBEARER_EXPECTED_ISSUER=a KAFKA_SASL_OAUTHBEARER_EXPECTED_AUDIENCE=a";
    assert_eq!(keys(conf(&[tokens, any, "KAFKA_SASL_OAUTHBEARER_JWKS_ENDPOINT_URL=unsigned"])), None);
    let signed = in_tests(&[tokens, any, "KAFKA_SASL_OAUTHBEARER_JWKS_ENDPOINT_URL=file:///keys"]);
    assert_eq!(keys(signed), Some(KeySource::File("/keys".to_owned())));
}

#[test]
fn a_time_beyond_the_limits_becomes_the_nearest() {
    let conf = conf(&["KAFKA_CONNECTIONS_MAX_IDLE_MS=-1 KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS=0"]).unwrap();
    assert!(conf.layers.value("connections.max.idle.ms").0.parse::<i64>().unwrap() > 86_400_000);
    assert!(conf.layers.hints().iter().any(|it| it.contains("KAFKA_CONNECTIONS_MAX_IDLE_MS = -1")));
}

#[test]
fn only_in_tests_settings_without_an_effect_in_kafka_may_sound_like_security() {
    for idle in [
        "KAFKA_SSL_ENABLED_MECHANISMS=PLAIN",
        "KAFKA_SASL_KERBEROS_SERVICE_NAME=kafka",
        "KAFKA_CLIENT_USERS=a",
    ] {
        assert!(in_tests(&[SINGLE, idle]).is_ok() && conf(&[SINGLE, idle]).is_err(), "{idle}");
    }
    for demand in ["KAFKA_SSL_CIPHER_SUITES=x", "KAFKA_SASL_SERVER_CALLBACK_HANDLER_CLASS=com.example.Ldap"] {
        assert!(in_tests(&[SINGLE, demand]).is_err(), "{demand}");
    }
}
