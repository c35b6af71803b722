//! Takes the `KAFKA_*` variables of Apache Kafka's and Confluent's images. A variable is applied, or is listed as ignored. A
//! variable that asks for security is applied, or keeps the broker from starting.

use super::super::address::{host_of, is_unspecified, join_host_port};
use super::super::authorizer::ALLOW_KEY;
use super::super::cluster::is_cluster_id;
use super::super::initial::TOPICS_KEY;
use super::super::kafka_names::Counterpart;
use super::super::keys::ConfigType;
use super::super::layers::{ConfigLayers, LISTENER_PREFIX, ValueSource};
use super::super::listeners::SecurityProtocol;
use super::cluster::parts;
use super::{Import, counterpart_of_listener, known_key};
use ringlog_base::SortedMap;

const PREFIX: &str = "KAFKA_";

/// The ID that Apache Kafka's image gives to a cluster without `CLUSTER_ID`.
const DEFAULT_CLUSTER_ID: &str = "5L6g3nShT-eMCtK--X86sw";

/// The port of `peer.listen` for a broker that isn't a controller. Kafka's brokers use a listener for clients instead.
const BROKER_PEER_PORT: u16 = 9645;

/// The folder in which both images look for the files that `SECRET_FILES` name.
const SECRETS: &str = "/etc/kafka/secrets";

/// Variables of the images that name a file. The setting is the file's path, or its content for a password.
const SECRET_FILES: [(&str, &str); 5] = [
    ("ssl.keystore.filename", "ssl.keystore.location"),
    ("ssl.keystore.credentials", "ssl.keystore.password"),
    ("ssl.key.credentials", "ssl.key.password"),
    ("ssl.truststore.filename", "ssl.truststore.location"),
    ("ssl.truststore.credentials", "ssl.truststore.password"),
];

/// Variables other than `KAFKA_OPTS` that pass options to the JVM.
const JAVA_OPTIONS: [&str; 4] =
    ["EXTRA_ARGS", "JAVA_TOOL_OPTIONS", "KAFKA_HEAP_OPTS", "KAFKA_JVM_PERFORMANCE_OPTS"];

/// Settings that restrict clients, although their names don't look like security settings.
pub(super) const GUARDS: [&str; 2] = ["delete.topic.enable", "errors.deadletterqueue.topic.name.prefix"];
/// Beginnings of the words that mark a name as a demand for security.
const SECURITY_WORDS: [&str; 15] = [
    "acl",
    "authentic",
    "authoriz",
    "credential",
    "delegation",
    "jaas",
    "kerberos",
    "krb5",
    "password",
    "principal",
    "sasl",
    "secur",
    "ssl",
    "tls",
    "users",
];

/// Beginnings of the names that configure Java, or programs beside the broker.
const FOREIGN: [&str; 10] =
    ["debug", "gc.", "heap.", "home", "jmx.", "jvm.", "log4j.", "rest.", "tools.", "zookeeper."];

/// Endings of the names that restrict no client. Most concern Kafka's traffic between nodes, and `Import::cluster` secures
/// `peer.listen` instead.
const NOT_FOR_CLIENTS: [&str; 7] = [
    "sasl.inter.broker.protocol",
    "sasl.mechanism",
    "sasl.mechanism.controller.protocol",
    "sasl.mechanism.inter.broker.protocol",
    "ssl.endpoint.identification.algorithm",
    "ssl.protocol",
    "ssl.secure.random.implementation",
];

/// Names whose value is a security protocol. They need nothing more if a listener has that protocol.
const PROTOCOLS: [&str; 2] = ["security.inter.broker.protocol", "security.protocol"];

/// Returns the text of a file, or why it can't be read.
pub(super) type ReadFile<'a> = &'a dyn Fn(&str) -> Result<String, String>;

/// The name of a setting in a variable: `_` stands for a dot, `__` for `_`, and `___` for `-`. Bitnami's image
/// has `KAFKA_CFG_` in front.
fn setting_of(variable: &str) -> Option<String> {
    let name = variable.strip_prefix("KAFKA_CFG_").or(variable.strip_prefix(PREFIX))?.to_lowercase();
    Some(name.replace("___", "-").replace('_', ".").replace("..", "_"))
}

fn variable_of(name: &str) -> String {
    format!("{PREFIX}{}", name.replace('_', "__").replace('-', "___").replace('.', "_").to_uppercase())
}

/// Kubernetes and Docker's links set such variables for a service whose name begins with `kafka`.
fn describes_service(variable: &str, value: &str) -> bool {
    let has_number = |rest: &str| rest.starts_with(|it: char| it.is_ascii_digit());
    let is_link = variable.ends_with("_PORT") && (value.starts_with("tcp://") || value.starts_with("udp://"))
        || variable.split("_PORT_").skip(1).any(has_number)
        || variable.ends_with("_SERVICE_HOST")
        || variable.contains("_SERVICE_PORT");
    is_link && !variable.starts_with("KAFKA_LISTENER_NAME_")
}

pub(super) fn asks_for_security(name: &str) -> bool {
    let is_marked = |word: &str| SECURITY_WORDS.iter().any(|it| word.starts_with(it));
    name.split(|it: char| !it.is_ascii_alphanumeric()).any(is_marked)
        || name.ends_with(".policy.class.name")
        || GUARDS.contains(&name)
}

impl ConfigLayers {
    /// Adds the settings that the `KAFKA_*` variables stand for. `host` is the name of this container.
    pub fn add_kafka_variables(&mut self, variables: &[(String, String)], host: &str, read: ReadFile<'_>) {
        let mut kafka: SortedMap<String, String> = variables
            .iter()
            .filter(|(variable, value)| !value.trim().is_empty() && !describes_service(variable, value))
            .filter_map(|(variable, value)| Some((setting_of(variable)?, value.trim().to_owned())))
            .collect();
        if kafka.is_empty() {
            return;
        }
        let mut sources = SortedMap::from([
            ("data.dir", variable_of(if kafka.contains_key("log.dirs") { "log.dirs" } else { "log.dir" })),
            ("coordinator.voters", variable_of("controller.quorum.voters")),
            ("peer.listen", variable_of("listeners")),
            (TOPICS_KEY, variable_of("create.topics")),
        ]);
        let has_jaas = |(name, value): &&(String, String)| {
            JAVA_OPTIONS.contains(&name.as_str()) && value.contains(super::users::JAAS_OPTION)
        };
        for (variable, options) in variables.iter().filter(has_jaas) {
            *kafka.entry("opts".to_owned()).or_default() += &format!(" {options}");
            sources.insert("opts", variable.clone());
        }
        if let Some((variable, id)) =
            variables.iter().find(|(name, id)| name == "CLUSTER_ID" && !id.is_empty())
        {
            kafka.insert("cluster.id".to_owned(), id.clone());
            sources.insert("cluster.id", variable.clone());
        }
        self.read_secret_files(&mut kafka, read);
        derive_listeners(&mut kafka);
        let mut import = Import::new(&kafka, host);
        import.variables(read);
        if let Some(file) = import.settings.remove("peer.secret.file")
            && self.value("peer.secret.file").0.is_empty()
            && !variables.iter().any(|(name, _)| name == "RINGLOG_PEER_SECRET_FILE")
        {
            let why = format!(
                "the nodes of a cluster with logins or ACLs need a shared secret; mount one, as at {file}, and name it in RINGLOG_PEER_SECRET_FILE"
            );
            import.refuse("controller.quorum.voters", &why);
        }
        let spelled = |usual: String| {
            let same = variables
                .iter()
                .rfind(|(it, _)| setting_of(it).is_some() && setting_of(it) == setting_of(&usual));
            same.map_or(usual, |(it, _)| it.clone())
        };
        let variable = |name: &str| spelled(sources.get(name).cloned().unwrap_or_else(|| variable_of(name)));
        // Each line of the import begins with the name of a setting.
        let named = |line: &str| {
            let (name, rest) = line.split_at(line.find([':', ' ']).unwrap_or(line.len()));
            format!("environment variable {}{rest}", variable(name))
        };
        import.refusals.take().iter().for_each(|line| self.add_problem(named(line)));
        import.missing.iter().for_each(|line| self.add_hint(format!("ignoring the {}", named(line))));
        if !import.unneeded.is_empty() {
            let list = Vec::from_iter(import.unneeded.iter().map(|name| variable(name))).join(", ");
            self.add_hint(format!(
                "ignoring these environment variables, which Ringlog doesn't need: {list}"
            ));
        }
        for (name, value) in &import.settings {
            // `add_image_defaults` withdraws this implied permission if another layer names an authorizer.
            let is_implied = name == ALLOW_KEY && !kafka.contains_key(name);
            self.set(
                name,
                value,
                if is_implied { ValueSource::Image } else { ValueSource::Environment(variable(name)) },
            );
        }
    }

    fn read_secret_files(&mut self, kafka: &mut SortedMap<String, String>, read: ReadFile<'_>) {
        for (name, setting) in SECRET_FILES {
            let Some(path) = kafka.remove(name).map(|file| format!("{SECRETS}/{file}")) else { continue };
            match if setting.ends_with("password") { read(&path) } else { Ok(path.clone()) } {
                Ok(text) => drop(kafka.insert(setting.to_owned(), text.trim_end_matches(['\r', '\n']).to_owned())),
                // The value may be a password that was mistaken for a file's name.
                Err(why) => self.add_problem(format!(
                    "environment variable {}: its file can't be read ({why}); set it to the name of a file in {SECRETS}",
                    variable_of(name)
                )),
            }
        }
    }
}

/// Without `KAFKA_LISTENERS`, both images listen on the advertised ports of all addresses.
fn derive_listeners(kafka: &mut SortedMap<String, String>) {
    let Some(advertised) = kafka.get("advertised.listeners").filter(|_| !kafka.contains_key("listeners"))
    else {
        return;
    };
    let listener = |part: &str| {
        Some(format!(
            "{}://0.0.0.0:{}",
            part.split_once("://")?.0,
            part.rsplit_once(':')?.1.parse::<u16>().ok()?
        ))
    };
    if let Some(listeners) = parts(advertised).map(listener).collect::<Option<Vec<_>>>() {
        kafka.insert("listeners".to_owned(), listeners.join(","));
    }
}

impl<'a> Import<'a> {
    /// Imports everything. `unneeded` gets only names.
    fn variables(&mut self, read: ReadFile<'_>) {
        self.times();
        std::mem::take(&mut self.missing)
            .into_iter()
            .for_each(|line| self.refusals.get_mut().push(line + "; set a whole number"));
        self.cluster();
        self.authorization();
        self.missing.clear();
        for guard in self.foreign_guards() {
            self.refusals
                .get_mut()
                .push(format!("{guard}: Java classes can't be loaded; remove the variable, and use ACLs"));
        }
        if self.peek("cluster.id").is_some_and(|id| !is_cluster_id(id)) {
            self.take("cluster.id");
            self.missing.push("cluster.id: an ID has 22 characters of URL-safe base64".to_owned());
        }
        if self.settings.contains_key("coordinator.voters") {
            self.member_of_cluster()
        } else {
            self.single_broker()
        }
        self.users(read);
        let single = self.take("log.dir");
        match self.take("log.dirs").or(single) {
            Some(dirs) if parts(dirs).count() > 1 => self.set("log.dirs", dirs),
            Some(dir) => self.set("data.dir", dir),
            None => {}
        }
        // The variable of the image wurstmeister/kafka, which many Compose files still have.
        if let Some(topics) = self.take("create.topics") {
            self.set(TOPICS_KEY, topics);
        }
        for (name, value) in self.kafka {
            if !self.done.contains(&name.as_str()) {
                self.variable(name, value);
            }
        }
    }

    fn single_broker(&mut self) {
        if self.peek("controller.quorum.bootstrap.servers").is_some_and(|it| parts(it).count() > 1)
            || self
                .peek("process.roles")
                .is_some_and(|it| !it.contains("broker") || !it.contains("controller"))
        {
            self.refuse(
                "controller.quorum.voters",
                "is missing; name the cluster's controllers as ID@HOST:PORT",
            );
        }
        let has_replicas = |name: &&str| self.peek(name).is_some_and(|it| it != "1");
        // Brokers of one ZooKeeper don't name each other. Lone and first ones have IDs such as 0, 1, 101 and 1001.
        let is_further =
            self.peek("broker.id").and_then(|id| id.parse::<i32>().ok()).is_some_and(|id| id % 100 > 1);
        let factors = [
            "offsets.topic.replication.factor",
            "default.replication.factor",
            "transaction.state.log.replication.factor",
        ];
        if self.peek("zookeeper.connect").is_some() && (is_further || factors.iter().any(has_replicas)) {
            let why = "Ringlog has no ZooKeeper; for several brokers, set KAFKA_CONTROLLER_QUORUM_VOTERS and a controller listener, and for one, remove this variable";
            self.refuse("zookeeper.connect", why);
        }
        let has_tls = self.has_listener(SecurityProtocol::has_tls);
        // The address at which a client arrives serves it better than the container's name.
        if self.peek("advertised.listeners").is_none() && !has_tls {
            self.settings.remove("advertised.listeners");
        }
        if ["listeners", "host.name", "port"].iter().all(|name| self.peek(name).is_none()) {
            self.settings.remove("listeners");
        }
    }

    fn member_of_cluster(&mut self) {
        self.set("cluster.id", DEFAULT_CLUSTER_ID);
        if !self.settings.contains_key("peer.listen") {
            let inside = format!("{}://", self.peek("inter.broker.listener.name").unwrap_or("PLAINTEXT"));
            let advertised = parts(self.peek("advertised.listeners").unwrap_or_default());
            let host =
                advertised.filter_map(|it| it.strip_prefix(&inside)).map(host_of).find(|it| !it.is_empty());
            let listeners = parts(self.peek("listeners").unwrap_or_default());
            let bound =
                listeners.filter_map(|it| it.strip_prefix(&inside)).map(host_of).find(|it| !it.is_empty());
            self.set("peer.listen", join_host_port(bound.unwrap_or("0.0.0.0"), BROKER_PEER_PORT));
            self.set(
                "peer.advertised",
                join_host_port(
                    host.or(bound.filter(|it| !is_unspecified(it))).unwrap_or(self.host),
                    BROKER_PEER_PORT,
                ),
            );
        }
        let has_tls =
            self.node_listeners().iter().filter_map(|it| self.protocol(it)).any(SecurityProtocol::has_tls);
        if has_tls && !self.settings.contains_key("peer.ssl.keystore.location") {
            let why = "the nodes are to use TLS with each other; set KAFKA_SSL_KEYSTORE_LOCATION and KAFKA_SSL_TRUSTSTORE_LOCATION";
            self.refuse("listener.security.protocol.map", why);
        }
        let controllers =
            self.peek("controller.listener.names").and_then(|it| self.protocol(parts(it).next()?));
        if has_tls
            && self.peek("process.roles") == Some("broker")
            && !controllers.is_some_and(SecurityProtocol::has_tls)
        {
            let why = "brokers and controllers share one kind of connection here; give the controller listener SSL too";
            self.refuse("listener.security.protocol.map", why);
        }
    }

    fn has_listener(&self, is_wanted: impl Fn(SecurityProtocol) -> bool) -> bool {
        let listeners = self.settings.get("listeners").map_or("", String::as_str);
        parts(listeners).filter_map(|it| self.protocol(it.split_once("://")?.0)).any(is_wanted)
    }

    /// Whether a setting belongs to a controller listener, which `peer.listen` replaces.
    pub(super) fn is_of_controllers(&self, name: &str) -> bool {
        let mut controllers = parts(self.peek("controller.listener.names").unwrap_or_default());
        controllers.any(|it| name.starts_with(&format!("{LISTENER_PREFIX}{}.", it.to_lowercase())))
    }

    /// Imports a setting that doesn't depend on other settings. `ConfigLayers::set` reports an invalid value.
    fn variable(&mut self, name: &'a str, value: &str) {
        let is_met =
            |protocol: &str| protocol == "PLAINTEXT" || self.has_listener(|it| it.name() == protocol);
        if PROTOCOLS.contains(&name)
            && !is_met(&value.to_uppercase())
            && self.settings.contains_key("listeners")
        {
            return self.refuse(
                name,
                "no listener has this protocol; give it to one in KAFKA_LISTENER_SECURITY_PROTOCOL_MAP",
            );
        }
        if name == "opts"
            || PROTOCOLS.contains(&name)
                && (is_met(&value.to_uppercase()) || self.peek("process.roles") == Some("controller"))
            || FOREIGN.iter().any(|it| name.starts_with(it))
            || NOT_FOR_CLIENTS.iter().any(|it| name.ends_with(it))
            || self.is_of_controllers(name)
        {
            return self.unneeded.push(name.to_owned());
        }
        if let Some(key) = known_key(name) {
            let value = key.kind.normalize(value);
            return match key.kind {
                // Fewer protocols or mechanisms, and smaller requests, admit no further client.
                ConfigType::ListOf(_) if asks_for_security(name) && key.kind.check(&value).is_err() => {
                    self.invalid(name, key, &value, "")
                }
                ConfigType::Int { max, .. }
                    if name == "socket.request.max.bytes" && value.parse().is_ok_and(|it: i64| it > max) =>
                {
                    self.missing.push(format!("{name} above {max}, the largest request here"));
                    self.set(name, max.to_string());
                }
                _ => self.set(name, value),
            };
        }
        let why = match counterpart_of_listener(name) {
            Some(Counterpart::Renamed(key)) if !name.starts_with(LISTENER_PREFIX) => {
                return self.set(key, value);
            }
            Some(Counterpart::Always(only, _)) if value.eq_ignore_ascii_case(only) => return,
            Some(Counterpart::Unneeded(_)) if !asks_for_security(name) => {
                return self.unneeded.push(name.to_owned());
            }
            Some(Counterpart::Always(only, why)) => format!("it is always {only}, because {why}"),
            Some(Counterpart::OfTopics(key)) => format!("set {key} for each topic instead"),
            Some(Counterpart::Unneeded(why) | Counterpart::Missing(why)) => why.to_owned(),
            _ => "Ringlog has no such setting".to_owned(),
        };
        // The variables of an unknown image may name a protocol.
        if asks_for_security(name) || ["SASL_", "SSL://", ":SSL"].iter().any(|it| value.contains(it)) {
            self.refuse(
                name,
                &format!("asks for security that this broker can't give ({why}); remove it to start without"),
            );
        } else {
            self.missing.push(format!("{name}: {why}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jaas::{PLAIN_MODULE, SCRAM_MODULE};
    use crate::{BrokerConf, InitialUser};

    const SINGLE: &str =
        "KAFKA_NODE_ID=1 KAFKA_PROCESS_ROLES=broker,controller KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER
        KAFKA_CONTROLLER_QUORUM_VOTERS=1@kafka:9093 KAFKA_LISTENERS=IN://:9092,CONTROLLER://:9093
        KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=IN:PLAINTEXT,CONTROLLER:PLAINTEXT";

    /// The configuration for variables that are separated by spaces. A later variable replaces an earlier one.
    fn conf(variables: &[&str]) -> Result<BrokerConf, String> {
        let pairs = variables.iter().flat_map(|it| it.split_whitespace()).filter_map(|it| it.split_once('='));
        let pairs = Vec::from_iter(pairs.map(|(name, value)| (name.to_owned(), value.replace('~', " "))));
        let read = |path: &str| match path {
            "/jaas" => Ok(format!(r#"KafkaServer {{ {} required user_alice="a,b"; }};"#, PLAIN_MODULE)),
            "/etc/kafka/secrets/password" => Ok("geheim\n".to_owned()),
            _ => Err("no such file".to_owned()),
        };
        let mut layers = ConfigLayers::default();
        layers.add_kafka_variables(&pairs, "container", &read);
        layers.add_image_defaults();
        BrokerConf::check(layers, 1 << 30).map_err(|problems| problems.join("\n"))
    }

    #[test]
    fn every_variable_is_applied_or_listed() {
        let more = "KAFKA_LOG_RETENTION_HOURS=1 KAFKA_LOG_DIRS=/data KAFKA_HEAP_OPTS=-Xmx1g KAFKA_NUM_IO_THREADS=2
            KAFKA_NUM_PARTITION=3 KAFKA_PORT=tcp://10.0.0.1:9092 KAFKA_SSL_SERVICE_HOST=10.0.0.1 CLUSTER_ID=short";
        let conf = conf(&[SINGLE, more]).unwrap();
        assert_eq!((conf.data_dir.as_str(), conf.layers.value("log.retention.ms").0), ("/data", "3600000"));
        assert!(
            !conf.cluster.has_peers()
                && conf.net.listeners.len() == 1
                && conf.net.listeners[0].follows_arrival
        );
        let hints = conf.layers.hints().join("\n");
        let ignored =
            ["KAFKA_HEAP_OPTS", "KAFKA_NUM_IO_THREADS", "KAFKA_NUM_PARTITION:", "variable CLUSTER_ID"];
        assert!(ignored.iter().all(|it| hints.contains(it)) && conf.layers.hints().len() == 3, "{hints}");
    }

    #[test]
    fn a_further_broker_of_a_zookeeper_refuses_to_be_a_cluster_of_its_own() {
        let start =
            |id: u16| conf(&[&format!("KAFKA_ZOOKEEPER_CONNECT=zk:2181 KAFKA_BROKER_ID={id}")]).is_ok();
        assert_eq!([1, 1001, 2, 102].map(start), [true, true, false, false]);
    }

    #[test]
    fn the_nodes_of_a_cluster_start_with_any_text_as_its_id() {
        let voters = "KAFKA_CONTROLLER_QUORUM_VOTERS=1@kafka:9093,2@other:9093 CLUSTER_ID=our-cluster";
        assert_eq!(conf(&[SINGLE, voters]).unwrap().layers.value("cluster.id").0, DEFAULT_CLUSTER_ID);
    }

    #[test]
    fn advertised_listeners_alone_open_their_ports() {
        let listener =
            conf(&["KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://kafka:1"]).unwrap().net.listeners.remove(0);
        assert_eq!(
            (listener.listen.as_str(), listener.advertised),
            ("0.0.0.0:1", Some(("kafka".to_owned(), 1)))
        );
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
        let mut layers = ConfigLayers::default();
        layers.add_kafka_variables(
            &[("KAFKA_LISTENERS".to_owned(), "SASL_PLAINTEXT://:1".to_owned())],
            "",
            &|_| Ok(String::new()),
        );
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
}
