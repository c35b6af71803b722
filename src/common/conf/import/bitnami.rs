//! Translates the variables and the defaults that only Bitnami's image has into Kafka's settings.

use super::super::initial::{InitialUser, USERS_KEY, write_users};
use super::super::layers::{ConfigLayers, LISTENER_PREFIX, ValueSource};
use super::super::listeners::{SecurityProtocol, protocol_of};
use super::cluster::parts;
use super::given::{Container, Given};
use super::users::JAAS_OPTION;

/// Files for other images have stray variables with `KAFKA_CFG_` too, but not these.
const MARKS: [&str; 7] = [
    "KAFKA_CFG_ADVERTISED_LISTENERS",
    "KAFKA_CFG_LISTENERS",
    "KAFKA_CFG_PROCESS_ROLES",
    "KAFKA_CFG_ZOOKEEPER_CONNECT",
    "KAFKA_CERTIFICATE_PASSWORD",
    "KAFKA_CLIENT_USERS",
    "KAFKA_ENABLE_KRAFT",
];

/// The image copies the first folder over the second.
const FOLDERS: [&str; 2] = ["/bitnami/kafka/config", "/opt/bitnami/kafka/config"];

const JAAS_FILE: &str = "kafka_jaas.conf";

/// The login that the image has unless variables name another.
const DEFAULT_USER: &str = "user";
const DEFAULT_PASSWORD: &str = "bitnami";

/// The variables with users, and those with their passwords.
const LOGINS: [(&str, &str); 3] = [
    ("client.users", "client.passwords"),
    ("broker.user", "broker.password"),
    ("inter.broker.user", "inter.broker.password"),
];

/// These are 1 in the image's own `server.properties`.
const FACTORS: [&str; 3] = [
    "offsets.topic.replication.factor",
    "transaction.state.log.min.isr",
    "transaction.state.log.replication.factor",
];

/// Whether the variables were written for Bitnami's image.
pub(super) fn is_meant(container: Container<'_>) -> bool {
    MARKS.iter().any(|it| container.variable(it).is_some())
}

fn mounted(container: Container<'_>, name: &str) -> Option<String> {
    FOLDERS.iter().map(|folder| format!("{folder}/{name}")).find(|path| container.has_file(path))
}

impl Given {
    pub(super) fn translate_bitnami(&mut self, container: Container<'_>, layers: &mut ConfigLayers) {
        // Older versions of the image write this file from the variables with users.
        if let Some(options) = self.values.get_mut("opts")
            && mounted(container, JAAS_FILE).is_none()
        {
            *options = options.replace(&format!("{JAAS_OPTION}{}/{JAAS_FILE}", FOLDERS[1]), "");
        }
        self.imply("controller.listener.names", "CONTROLLER", "listeners");
        if container.is_for_tests {
            FACTORS.iter().for_each(|name| self.imply(name, "1", name));
        }
        if self.has_protocol(SecurityProtocol::has_sasl) {
            self.imply("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512", "listeners");
            self.imply("controller.password", DEFAULT_PASSWORD, "listeners");
            self.translate_users(container, layers);
        }
        if self.has_protocol(SecurityProtocol::has_tls) {
            self.translate_tls(container);
        }
    }

    /// The image passes this file to Java if it exists.
    pub(super) fn add_bitnami_jaas_file(&mut self, container: Container<'_>) {
        let options = self.get("opts").unwrap_or_default();
        if let Some(path) = mounted(container, JAAS_FILE)
            && !options.contains(JAAS_OPTION)
        {
            self.insert("opts", &format!("{options} {JAAS_OPTION}{path}"), ValueSource::File(path));
        }
    }

    fn has_protocol(&self, is_wanted: fn(SecurityProtocol) -> bool) -> bool {
        let map = self.get("listener.security.protocol.map").unwrap_or_default();
        let listeners = parts(self.get("listeners").or(self.get("advertised.listeners")).unwrap_or_default());
        let controllers = parts(self.get("controller.listener.names").unwrap_or_default());
        let names = listeners.filter_map(|it| Some(it.split_once("://")?.0)).chain(controllers);
        names.filter_map(|it| protocol_of(&it.to_uppercase(), map).ok()).any(is_wanted)
    }

    fn translate_users(&mut self, container: Container<'_>, layers: &mut ConfigLayers) {
        let has_jaas = mounted(container, JAAS_FILE).is_some()
            || self
                .values
                .iter()
                .any(|(name, value)| name.ends_with("jaas.config") || value.contains(JAAS_OPTION));
        // A password that everybody knows is only good for tests.
        if container.is_for_tests && !has_jaas && self.get("broker.user").is_none() {
            self.imply("client.users", DEFAULT_USER, "client.users");
            self.imply("client.passwords", DEFAULT_PASSWORD, "client.passwords");
        }
        let mut users = Vec::<InitialUser>::new();
        for (names_key, passwords_key) in LOGINS {
            let [names, passwords] = [names_key, passwords_key].map(|key| {
                let list = self.values.remove(key).unwrap_or_default();
                Vec::from_iter(list.split([',', ';', ' ']).filter(|it| !it.is_empty()).map(str::to_owned))
            });
            // Ringlog's nodes need no user, so theirs may be incomplete.
            if names.len() != passwords.len() && !names_key.starts_with("inter.") {
                let (names, passwords) = (self.described(names_key), self.spelled(passwords_key));
                layers.add_problem(format!("{names}: give {passwords} one password for each user"));
            }
            for (name, password) in names.into_iter().zip(passwords) {
                if users.iter().all(|it| it.name != name) {
                    users.push(InitialUser { name, password });
                }
            }
        }
        if !users.is_empty() {
            self.imply(USERS_KEY, &write_users(&users), "client.users");
        }
    }

    fn translate_tls(&mut self, container: Container<'_>) {
        let kind = self.values.remove("tls.type");
        let ending = if kind.is_some_and(|it| it.eq_ignore_ascii_case("PEM")) { "pem" } else { "jks" };
        if let Some(path) = self.values.remove("tls.truststore.file") {
            self.imply("ssl.truststore.location", &path, "tls.truststore.file");
        }
        let files = [
            ("ssl.keystore.location", format!("certs/kafka.keystore.{ending}")),
            ("ssl.truststore.location", format!("certs/kafka.truststore.{ending}")),
        ];
        let key = (ending == "pem").then(|| ("ssl.key.location", "certs/kafka.keystore.key".to_owned()));
        for (setting, name) in files.into_iter().chain(key) {
            if let Some(path) = mounted(container, &name) {
                self.imply(setting, &path, "listeners");
            }
        }
        if let Some(password) = self.values.remove("certificate.password") {
            let settings = ["ssl.key.password", "ssl.keystore.password", "ssl.truststore.password"];
            for setting in &settings[..if ending == "pem" { 1 } else { 3 }] {
                self.imply(setting, &password, "certificate.password");
            }
        }
        let is_auth = |name: &&String| name.starts_with("tls.") && name.ends_with(".client.auth");
        for name in Vec::from_iter(self.values.keys().filter(is_auth).cloned()) {
            let value = self.values.remove(&name).unwrap_or_default();
            let setting = match name["tls.".len()..].strip_suffix(".client.auth") {
                Some(listener) => format!("{LISTENER_PREFIX}{listener}.ssl.client.auth"),
                None => "ssl.client.auth".to_owned(),
            };
            self.imply(&setting, &value, &name);
        }
        self.imply("ssl.client.auth", "required", "tls.client.auth");
    }
}

/// Whether the image looks at a variable only if a listener has SASL or TLS.
pub(super) fn is_for_protocol(name: &str) -> bool {
    let is_login = LOGINS.iter().any(|(users, passwords)| [users, passwords].contains(&&name));
    is_login || name == "certificate.password" || name.starts_with("tls.")
}

/// Whether a variable of the image restricts no client, because it only concerns the scripts, or the logins of nodes.
pub(super) fn is_unneeded(name: &str) -> bool {
    [
        "client.listener.name",
        "client.sasl.mechanism",
        "client.sasl.mechanisms",
        "controller.user",
        "enable.kraft",
        "inter.broker.password",
        "inter.broker.user",
        "skip.kraft.storage.init",
    ]
    .contains(&name)
}
