use super::*;

fn import(text: &str) -> Imported {
    import_properties(text.as_bytes(), "box").unwrap()
}

/// The lines of the configuration without the comments at its top.
fn settings(imported: &Imported) -> Vec<&str> {
    imported.config.lines().filter(|line| !line.starts_with('#')).collect()
}

/// The lines of the report under a title.
fn section<'a>(imported: &'a Imported, title: &str) -> Vec<&'a str> {
    let lines = imported.report.lines().skip_while(|line| !line.starts_with(title)).skip(1);
    lines.take_while(|line| !line.is_empty()).map(str::trim).collect()
}

const NODE_OF_THREE: &str = "\
process.roles=broker,controller
node.id=2
controller.quorum.voters=1@a:9093,2@b:9093,3@c:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
inter.broker.listener.name=PLAINTEXT
advertised.listeners=PLAINTEXT://b:9092
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
num.network.threads=3
log.dirs=/disk1/kafka,/disk2/kafka
num.partitions=6
min.insync.replicas=2
log.retention.hours=48
log.roll.hours=2
log.roll.ms=5000
unclean.leader.election.enable=true
delete.topic.enable=true
";

#[test]
fn a_member_of_a_cluster_keeps_its_place() {
    let imported = import(NODE_OF_THREE);
    assert_eq!(
        settings(&imported),
        [
            "node.id = 2",
            "listeners = \"PLAINTEXT://:9092\"",
            "advertised.listeners = \"PLAINTEXT://b:9092\"",
            "listener.security.protocol.map = \"PLAINTEXT:PLAINTEXT\"",
            "process.roles = \"broker,controller\"",
            "peer.listen = \"0.0.0.0:9093\"",
            "peer.advertised = \"b:9093\"",
            "coordinator.voters = \"1@a:9093,2@b:9093,3@c:9093\"",
            "log.dirs = \"/disk1/kafka-ringlog,/disk2/kafka-ringlog\"",
            "num.partitions = 6",
            "min.insync.replicas = 2",
            "log.retention.ms = 172800000",
            "log.roll.ms = 5000",
        ]
    );
    let missing = section(&imported, "Left out, and it may matter");
    assert_eq!(missing.len(), 1, "{missing:?}");
    assert!(missing[0].starts_with("unclean.leader.election.enable"));
    let open = section(&imported, "To do");
    assert_eq!(open.len(), 2, "{open:?}");
    assert!(open[0].starts_with("peer.secret.file") && open[1].starts_with("cluster.id: must be set"));
}

#[test]
fn a_configuration_without_open_points_is_complete() {
    let imported = import(
        "node.id=1\nprocess.roles=broker,controller\ncontroller.quorum.voters=1@h:9093\n\
         controller.listener.names=C\nlisteners=PLAINTEXT://h:9092,C://h:9093\nnum.io.threads=8\n",
    );
    let conf = single_broker(&imported);
    assert_eq!((conf.net.listeners.len(), conf.shards), (1, 0));
}

/// Checks that the import leaves no manual steps, and that the result is a valid single-broker configuration.
fn single_broker(imported: &Imported) -> BrokerConf {
    assert_eq!(section(imported, "To do"), [""; 0]);
    let mut layers = ConfigLayers::default();
    layers.add_toml(&imported.config, &ValueSource::File("f".into()));
    let conf = BrokerConf::check(layers, 1 << 30).unwrap();
    assert!(!conf.cluster.has_peers() && conf.cluster.roles.coordinator);
    conf
}

#[test]
fn the_files_that_come_with_kafka_are_for_a_single_broker() {
    let kraft = "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.bootstrap.servers=localhost:9093\n\
                 listeners=PLAINTEXT://:9092,CONTROLLER://:9093\ninter.broker.listener.name=PLAINTEXT\n\
                 advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093\n\
                 controller.listener.names=CONTROLLER\nlog.dirs=/tmp/kraft-combined-logs\n\
                 listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL\n";
    let zookeeper = "broker.id=0\nlog.dirs=/tmp/kafka-logs\nzookeeper.connect=localhost:2181\n\
                     zookeeper.connection.timeout.ms=18000\ngroup.initial.rebalance.delay.ms=0\n";
    for (text, host) in [(kraft, "localhost"), (zookeeper, "box")] {
        let conf = single_broker(&import(text));
        let advertised = conf.net.listeners.into_iter().map(|listener| listener.advertised);
        assert_eq!(advertised.collect::<Vec<_>>(), [Some((host.to_owned(), 9092))]);
    }
}

#[test]
fn a_file_with_a_secret_is_to_be_made_private() {
    let imported = import("node.id=1\ndelegation.token.secret.key=geheim\n");
    assert_eq!(section(&imported, "To do"), ["the file has a secret: run `chmod 600` on it"]);
    assert!(!imported.report.contains("geheim"));
}

#[test]
fn the_data_is_never_in_a_folder_of_kafka() {
    for (text, data_dir) in [
        ("log.dirs=/data/", Some("/data-ringlog")),
        ("log.dirs=/data/,/data2", Some("/data-ringlog,/data2-ringlog")),
        ("log.dirs=/disk/kafka,/disk", None),
        ("log.dir=/\n", None),
        ("log.dirs=/disk/kafka\nmetadata.log.dir=/disk", None),
        ("log.dirs=,", None),
    ] {
        let imported = import(text);
        let found = imported
            .config
            .lines()
            .find_map(|line| line.strip_prefix("data.dir = ").or(line.strip_prefix("log.dirs = ")));
        assert_eq!(found, data_dir.map(|dir| format!("\"{dir}\"")).as_deref(), "{text}");
        let is_open = section(&imported, "To do").iter().any(|line| line.contains(": name a folder"));
        assert_eq!(is_open, data_dir.is_none() && !text.ends_with(','), "{text}");
    }
}

#[test]
fn a_file_for_zookeeper_is_recognized() {
    let imported = import("broker.id=0\nzookeeper.connect=z:2181\nlog.dir=/data/\n");
    assert!(imported.report.starts_with("This file is for an Apache Kafka with ZooKeeper."));
    assert_eq!(
        settings(&imported),
        [
            "node.id = 0",
            "listeners = \"PLAINTEXT://:9092\"",
            "advertised.listeners = \"PLAINTEXT://box:9092\"",
            "data.dir = \"/data-ringlog\""
        ]
    );
    let unnamed = import_properties(b"broker.id=0\n", "").unwrap();
    assert!(section(&unnamed, "To do").is_empty(), "a single broker needs no advertised host");
}

#[test]
fn security_is_never_weaker_than_the_file_says() {
    let imported = import(
        "listeners=OUT://h:1,IN://h:2\nlistener.security.protocol.map=OUT:SASL_SSL,IN:SSL\nssl.client.auth=required\n\
         ssl.keystore.location=/k.jks\nssl.keystore.password=geheim\nssl.truststore.type=PEM\n\
         ssl.truststore.location=/ca.pem\nlistener.name.out.ssl.keystore.type=PEM\n\
         listener.name.out.ssl.keystore.location=/k.pem\nsasl.enabled.mechanisms=GSSAPI\n\
         listener.name.out.plain.sasl.jaas.config=X required user_a=\"geheim\";\n",
    );
    let config = &imported.config;
    assert!(
        config.contains("ssl.truststore.location = \"/ca.pem\"") && config.contains("\"/k.pem\""),
        "{config}"
    );
    assert!(
        config.contains("ssl.keystore.location = \"/k.jks\"\nssl.keystore.password = \"geheim\""),
        "{config}"
    );
    assert!(config.contains("allow.everyone.if.no.acl.found = true"), "{config}");
    let missing = section(&imported, "Left out, and it may matter").join("\n");
    for part in ["create the users with `ringlog user add`: a", "sasl.enabled.mechanisms = GSSAPI"] {
        assert!(missing.contains(part), "{missing}");
    }
    assert!(!imported.report.contains("geheim"), "passwords aren't printed");
    assert!(section(&imported, "To do")[0].contains("sasl.enabled.mechanisms: must not be empty"));
    assert!(section(&imported, "To do").join("\n").contains("chmod 600"));
    for without_need in [
        "authorizer.class.name=kafka.security.authorizer.AclAuthorizer\nlisteners=SASL_PLAINTEXT://h:1\n",
        "listeners=PLAINTEXT://h:1\nlistener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL\n",
    ] {
        assert!(!import(without_need).config.contains("allow.everyone"), "{without_need}");
    }
}

#[test]
fn encryption_between_the_nodes_is_kept() {
    let tls = NODE_OF_THREE.replace("listener.name=PLAINTEXT", "listener.name=NODES")
        + "\
        listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,NODES:SSL\n\
        ssl.keystore.password=geheim\nssl.truststore.location=/all.jks\nssl.truststore.password=other\n\
        listener.name.nodes.ssl.truststore.location=/nodes.p12\nlistener.name.nodes.ssl.truststore.password=own\n";
    let without_key = import(&tls);
    let open = section(&without_key, "To do").join("\n");
    assert!(open.contains("name files here") && !without_key.config.contains("peer.ssl"), "{open}");
    let imported = import(&(tls + "ssl.keystore.location=/k.jks\n"));
    for line in [
        "peer.ssl.keystore.location = \"/k.jks\"",
        "peer.ssl.keystore.password = \"geheim\"",
        "peer.ssl.truststore.location = \"/nodes.p12\"",
        "peer.ssl.truststore.password = \"own\"",
    ] {
        assert!(imported.config.contains(line), "{}", imported.config);
    }
    assert!(!imported.report.contains("geheim"), "passwords aren't printed");
    let open = section(&imported, "To do").join("\n");
    assert!(open.contains("peer.ssl.allowed.names") && !open.contains("peer.secret.file"), "{open}");
}

/// The configuration with which a node starts after the import.
fn started(text: &str) -> Result<BrokerConf, String> {
    let mut layers = ConfigLayers::default();
    layers.add_toml(&import_properties(text.as_bytes(), "box")?.config, &ValueSource::File("f".into()));
    layers.set("cluster.id", "AAAAAAAAAAAAAAAAAAAAAA", ValueSource::Flag("test".into()));
    BrokerConf::check(layers, 1 << 30).map_err(|problems| problems.join("\n"))
}

#[test]
fn a_cluster_that_denies_by_default_still_does() {
    let standard = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n";
    let (sasl, allow) = ("listeners=SASL_PLAINTEXT://h:1\n", "allow.everyone.if.no.acl.found=true\n");
    let deny = "allow.everyone.if.no.acl.found=false\n";
    for (lines, allows) in [
        (&[standard][..], false),
        (&[standard, deny], false),
        (&[standard, allow], true),
        (&[sasl, deny], false),
        (&[sasl], true),
        (&["authorizer.class.name=example.Authorizer\n", allow], false),
        (&[sasl, "principal.builder.class=example.Builder\n"], false),
        (&[sasl, "listener.name.a.oauthbearer.sasl.server.callback.handler.class=example.Handler\n"], false),
    ] {
        let text = lines.concat();
        assert_eq!(
            started(&text).unwrap().authorizer.map(|it| it.allow_without_acls),
            Some(allows),
            "{text}"
        );
        assert!(!section(&import(&text), "Left out, because").concat().contains("class"), "{text}");
    }
    assert!(started(deny).unwrap_err().contains("would have no effect"));
}

#[test]
fn the_peer_port_of_a_closed_cluster_is_closed() {
    let controller =
        |protocol: &str| NODE_OF_THREE.replace("CONTROLLER:PLAINTEXT", &format!("CONTROLLER:{protocol}"));
    let stores = "ssl.keystore.type=PEM\nssl.keystore.location=/k\nssl.truststore.type=PEM\nssl.truststore.location=/t\n\
                  listener.name.controller.ssl.client.auth=required\n";
    for (text, has_secret, has_tls) in [
        (controller("PLAINTEXT"), false, false),
        (controller("PLAINTEXT") + "authorizer.class.name=A\n", true, false),
        (controller("SASL_PLAINTEXT"), true, false),
        (controller("SSL") + "ssl.client.auth=required\n", true, false),
        (controller("SSL") + stores, false, true),
        (controller("SASL_SSL") + stores, true, true),
    ] {
        let cluster = started(&text).unwrap().cluster;
        assert_eq!(
            (cluster.peer_secret_file.is_some(), cluster.peer_tls.is_some()),
            (has_secret, has_tls),
            "{text}"
        );
    }
}

#[test]
fn a_restriction_is_never_replaced_by_its_default() {
    let common = "listeners=SASL_SSL://h:1\nssl.keystore.type=PEM\nssl.keystore.location=/k\n\
                  ssl.truststore.type=PEM\nssl.truststore.location=/t\n";
    let conf = started(&format!(
        "{common}listener.name.sasl_ssl.ssl.client.auth=REQUIRED\nssl.enabled.protocols=TLSv1.3,TLSv1.1\n\
         sasl.enabled.mechanisms=GSSAPI,PLAIN\nlistener.name.sasl_ssl.plain.connections.max.reauth.ms=5\n\
         max.connections=9\nmax.connections.per.ip=0\nmax.connections.per.ip.overrides=10.0.0.1:5\n"
    ));
    let listener = conf.unwrap().net.listeners.remove(0);
    let (tls, sasl) = (listener.tls.unwrap(), listener.sasl.unwrap());
    assert_eq!((tls.client_auth, tls.versions), (crate::ClientAuth::Required, (false, true)));
    assert!(sasl.mechanisms == ["PLAIN"] && sasl.session_max("PLAIN").unwrap().as_millis() == 5);
    assert_eq!(started("host.name=127.0.0.1\nport=1\n").unwrap().net.listeners[0].listen, "127.0.0.1:1");
    for line in [
        "ssl.client.auth=true",
        "listener.name.SASL_SSL.ssl.client.auth=none",
        "listener.name.sasl_ssl.max.connections=0",
        "max.connections.per.ip.overrides=intruder.example:0",
        "max.connections.per.ip.overrides=10.0.0.7:2,batch.example:5",
        "delegation.token.secret.key=${file:/hush:key}",
        "super.users=${env:hush}",
        "authorizer.class.name=${hush}",
        "controller.listener.names=${env:hush}",
    ] {
        let refusal = import_properties(format!("{common}{line}").as_bytes(), "box").unwrap_err();
        let name = line.split_once('=').unwrap().0;
        assert!(refusal.contains(&format!("\n  {name}: ")) && !refusal.contains("hush"), "{refusal}");
    }
    assert!(
        started(&format!("{common}num.io.threads=${{env:N}}\nsasl.jaas.config=${{file:/a:b}}\n")).is_ok()
    );
}
