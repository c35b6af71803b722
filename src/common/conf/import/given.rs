//! Collects the settings that a container has for Kafka, from its variables and from a mounted `server.properties`, with the
//! precedence that they have in Kafka's images.

use super::super::layers::{ConfigLayers, ValueSource};
use super::super::properties::parse_properties;
use super::bitnami;
use super::cluster::parts;
use super::users::JAAS_OPTION;
use ringlog_base::SortedMap;

const PREFIX: &str = "KAFKA_";
const BITNAMI_PREFIX: &str = "KAFKA_CFG_";

/// The folder in which Apache's and Confluent's images look for the files that `SECRET_FILES` name.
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

/// Which counts if there are both a file and variables.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Precedence {
    /// Both do, and a variable wins.
    Merged,
    FileAlone,
    /// The image writes its own file from the variables. So the file counts only if they describe no broker.
    VariablesAlone,
}

/// The places of a mounted file in the images of Apache, Bitnami and Confluent. The first file that counts is read.
const PROPERTIES: [(&str, Precedence); 9] = [
    ("/mnt/shared/config/server.properties", Precedence::Merged),
    ("/bitnami/kafka/config/server.properties", Precedence::FileAlone),
    ("/bitnami/kafka/conf/server.properties", Precedence::FileAlone),
    ("/opt/bitnami/kafka/config/server.properties", Precedence::Merged),
    ("/opt/kafka/config/server.properties", Precedence::VariablesAlone),
    ("/etc/kafka/docker/server.properties", Precedence::VariablesAlone),
    ("/etc/kafka/kafka.properties", Precedence::VariablesAlone),
    ("/etc/kafka/server.properties", Precedence::VariablesAlone),
    ("/etc/kafka/kraft/server.properties", Precedence::VariablesAlone),
];

/// What the images take from variables even beside a file that replaces them.
const NOT_IN_FILES: [&str; 4] = ["cluster.id", "initial.controllers", "log.dir", "opts"];

/// A container that was set up for one of Kafka's images.
#[derive(Clone, Copy)]
pub struct Container<'a> {
    pub variables: &'a [(String, String)],
    pub host: &'a str,
    /// Whether this is the image for tests, which leaves open what Kafka leaves open.
    pub is_for_tests: bool,
    /// Returns the text of a file.
    pub read: &'a dyn Fn(&str) -> std::io::Result<String>,
}

impl Container<'_> {
    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        let (_, value) = self.variables.iter().rfind(|(it, _)| it == name)?;
        Some(value.trim()).filter(|it| !it.is_empty())
    }

    /// A file that can't be read counts, so that its reader reports it.
    pub(super) fn has_file(&self, path: &str) -> bool {
        !(self.read)(path).is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
    }
}

/// Settings under Kafka's names.
#[derive(Default)]
pub(super) struct Given {
    pub(super) values: SortedMap<String, String>,
    sources: SortedMap<String, ValueSource>,
}

impl Given {
    /// Reports to `layers` what can't be read, and what is passed over.
    pub(super) fn of(container: Container<'_>, layers: &mut ConfigLayers) -> Self {
        let mut given = Given::default();
        let is_bitnami = bitnami::is_meant(container);
        given.add_variables(container, is_bitnami);
        let is_file_alone = given.add_properties(container, layers);
        given.read_secret_files(container, layers);
        if is_bitnami && !is_file_alone {
            given.translate_bitnami(container, layers);
        }
        given.add_bitnami_jaas_file(container);
        given.derive_voters();
        given.derive_listeners();
        given
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    pub(super) fn insert(&mut self, name: &str, value: &str, source: ValueSource) {
        self.values.insert(name.to_owned(), value.to_owned());
        self.sources.insert(name.to_owned(), source);
    }

    /// Sets a value that follows from the setting `cause`, unless there is one.
    pub(super) fn imply(&mut self, name: &str, value: &str, cause: &str) {
        if !self.values.contains_key(name) {
            self.insert(name, value, self.source(cause));
        }
    }

    /// Where a setting came from, or the variable that would give it.
    pub(super) fn source(&self, name: &str) -> ValueSource {
        let spelled = name.replace('_', "__").replace('-', "___").replace('.', "_").to_uppercase();
        self.sources.get(name).cloned().unwrap_or(ValueSource::Environment(format!("{PREFIX}{spelled}")))
    }

    /// A setting as its author wrote it.
    pub(super) fn spelled(&self, name: &str) -> String {
        match self.source(name) {
            ValueSource::Environment(variable) => variable,
            _ => name.to_owned(),
        }
    }

    /// A setting with its place, for a message.
    pub(super) fn described(&self, name: &str) -> String {
        match self.source(name) {
            ValueSource::File(path) => format!("setting {name} in {path}"),
            source => source.to_string(),
        }
    }

    fn add_variables(&mut self, container: Container<'_>, is_bitnami: bool) {
        let source = |variable: &str| ValueSource::Environment(variable.to_owned());
        // Of the two spellings of a setting, the image's own one comes last, and wins.
        for has_bitnami_prefix in [!is_bitnami, is_bitnami] {
            for (variable, value) in container.variables {
                if let Some(name) = setting_of(variable)
                    && variable.starts_with(BITNAMI_PREFIX) == has_bitnami_prefix
                    && !value.trim().is_empty()
                    && !describes_service(variable, value)
                {
                    self.insert(&name, value.trim(), source(variable));
                }
            }
        }
        for variable in JAVA_OPTIONS {
            if let Some(options) = container.variable(variable).filter(|it| it.contains(JAAS_OPTION)) {
                let all = format!("{} {options}", self.get("opts").unwrap_or_default());
                self.insert("opts", &all, source(variable));
            }
        }
        self.values.remove("kraft.cluster.id");
        for variable in ["KAFKA_KRAFT_CLUSTER_ID", "CLUSTER_ID"] {
            if let Some(id) = container.variable(variable) {
                self.insert("cluster.id", id, source(variable));
            }
        }
        let format = container.variable("STORAGE_FORMAT_ARGS").unwrap_or_default().split([' ', '=']);
        if let Some(voters) = format.skip_while(|it| !["--initial-controllers", "-I"].contains(it)).nth(1) {
            self.insert("initial.controllers", voters, source("STORAGE_FORMAT_ARGS"));
        }
    }

    /// Returns whether the file has replaced the variables. `KAFKA_CONF_FILE` names a file at any other place.
    fn add_properties(&mut self, container: Container<'_>, layers: &mut ConfigLayers) -> bool {
        let named = self.values.remove("conf.file");
        let has_broker = ["listeners", "advertised.listeners"].iter().any(|it| self.get(it).is_some());
        let mounted = PROPERTIES.into_iter().filter(|(path, _)| container.has_file(path));
        for (path, precedence) in
            named.as_deref().map(|it| (it, Precedence::Merged)).into_iter().chain(mounted)
        {
            if precedence == Precedence::VariablesAlone && has_broker {
                layers
                    .add_hint(format!("ignoring {path}, because variables replace it, as in Kafka's image"));
                continue;
            }
            let text = (container.read)(path).map_err(|error| error.to_string());
            match text.and_then(|text| parse_properties(text.as_bytes())) {
                Ok(file) => self.add_file(path, &file, precedence, layers),
                Err(why) => layers.add_problem(format!("{path}: {why}")),
            }
            return precedence == Precedence::FileAlone;
        }
        false
    }

    fn add_file(
        &mut self,
        path: &str,
        file: &SortedMap<String, String>,
        precedence: Precedence,
        layers: &mut ConfigLayers,
    ) {
        let is_replaced = |name: &str| precedence == Precedence::FileAlone && !NOT_IN_FILES.contains(&name);
        let replaced =
            Vec::from_iter(self.values.keys().filter(|it| is_replaced(it)).map(|it| self.spelled(it)));
        if !replaced.is_empty() {
            let list = replaced.join(", ");
            layers.add_hint(format!("ignoring {list}, because {path} replaces them, as in Bitnami's image"));
        }
        self.values.retain(|name, _| !is_replaced(name));
        for (name, value) in file.iter().filter(|(_, value)| !value.trim().is_empty()) {
            // The image for tests sets `KAFKA_LOG_DIR` itself, which must not beat the file.
            let name = if name == "log.dir" && !file.contains_key("log.dirs") { "log.dirs" } else { name };
            if self.get(name).is_none() {
                self.insert(name, value.trim(), ValueSource::File(path.to_owned()));
            }
        }
    }

    fn read_secret_files(&mut self, container: Container<'_>, layers: &mut ConfigLayers) {
        for (name, setting) in SECRET_FILES {
            let Some(path) = self.values.remove(name).map(|file| format!("{SECRETS}/{file}")) else {
                continue;
            };
            match if setting.ends_with("password") { (container.read)(&path) } else { Ok(path) } {
                Ok(text) => self.insert(setting, text.trim_end_matches(['\r', '\n']), self.source(name)),
                // The value may be a password that was mistaken for a file's name.
                Err(why) => layers.add_problem(format!(
                    "{}: its file can't be read ({why}); set it to the name of a file in {SECRETS}",
                    self.described(name)
                )),
            }
        }
    }

    /// A dynamic quorum (KIP-853) has its first voters as `ID@HOST:PORT:DIRECTORY`.
    fn derive_voters(&mut self) {
        let Some(first) = self.values.remove("initial.controllers") else { return };
        let voters =
            Vec::from_iter(parts(&first).map(|it| it.rsplit_once(':').map_or(it, |(voter, _)| voter)));
        self.imply("controller.quorum.voters", &voters.join(","), "initial.controllers");
    }

    /// Without `KAFKA_LISTENERS`, the images listen on the advertised ports of all addresses.
    fn derive_listeners(&mut self) {
        let listener = |part: &str| {
            let port = part.rsplit_once(':')?.1.parse::<u16>().ok()?;
            Some(format!("{}://0.0.0.0:{port}", part.split_once("://")?.0))
        };
        let Some(advertised) = self.get("advertised.listeners") else { return };
        if let Some(listeners) = parts(advertised).map(listener).collect::<Option<Vec<_>>>() {
            self.imply("listeners", &listeners.join(","), "advertised.listeners");
        }
    }
}

/// The name of a setting in a variable: `_` stands for a dot, `__` for `_`, and `___` for `-`.
fn setting_of(variable: &str) -> Option<String> {
    let name = variable.strip_prefix(BITNAMI_PREFIX).or(variable.strip_prefix(PREFIX))?.to_lowercase();
    let name = name.replace("___", "-").replace('_', ".").replace("..", "_");
    // Bitnami's image knows these two names of listeners without the second `_`.
    Some(
        name.replace(".name.sasl.plaintext.", ".name.sasl_plaintext.")
            .replace(".name.sasl.ssl.plain.", ".name.sasl_ssl.plain."),
    )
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
