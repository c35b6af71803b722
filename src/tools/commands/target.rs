//! Decides which cluster a command is for, and with which settings: from flags, variables and contexts.

use crate::context::{Context, Contexts};
use crate::settings::Assignment;
use clap::Args;
use ringlog_client::ClientSecurity;
use ringlog_conf::SchemaRegistrySettings;
use ringlog_schemas::{BrokerLogin, RegistryAccess};
use std::net::Ipv6Addr;

/// The environment variables that select a cluster for commands. They aren't broker settings.
pub const VARIABLES: [&str; 2] = [BOOTSTRAP_VARIABLE, CONTEXT_VARIABLE];
pub(crate) const BOOTSTRAP_VARIABLE: &str = "RINGLOG_BOOTSTRAP";
pub(crate) const CONTEXT_VARIABLE: &str = "RINGLOG_CONTEXT";

const DEFAULT_HOST: &str = "127.0.0.1";
const DEFAULT_PORT: u16 = 9092;

/// The heading of these flags in the help.
pub(crate) const HEADING: &str = "Cluster";

/// The flags that select a cluster, the security settings and the output format.
#[derive(Clone, Debug, Default, Args)]
pub struct BrokerFlags {
    /// Brokers of the cluster, separated by commas. One that answers is enough [default: RINGLOG_BOOTSTRAP, the
    /// current context, or 127.0.0.1:9092].
    #[arg(short, long, alias = "bootstrap-server", value_name = "HOST[:PORT]", value_delimiter = ',')]
    #[arg(value_parser = broker_address, help_heading = HEADING)]
    pub bootstrap: Vec<String>,
    /// Use the addresses and settings of this context (`ringlog context`).
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    pub context: Option<String>,
    /// Read the settings for TLS and SASL from this properties file, in the format of Apache Kafka's tools.
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    pub command_config: Option<String>,
    /// Set one of the settings for TLS, SASL and the schema registry, such as security.protocol=SSL.
    #[arg(id = "client_settings", short = 'X', value_name = "KEY=VALUE", help_heading = HEADING)]
    pub(crate) settings: Vec<Assignment>,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

/// The cluster that a command is for.
#[derive(Clone, Debug)]
pub struct Target {
    /// Never empty.
    pub bootstrap: Vec<String>,
    /// The admin address of the context.
    pub(crate) admin: Option<String>,
    pub security: ClientSecurity,
    /// The path of the properties file.
    pub command_config: Option<String>,
}

/// The values of `RINGLOG_BOOTSTRAP` and `RINGLOG_CONTEXT`.
#[derive(Debug, Default)]
pub(crate) struct Variables {
    pub(crate) bootstrap: Option<String>,
    pub(crate) context: Option<String>,
}

impl Variables {
    #[expect(clippy::disallowed_methods, reason = "the command line reads them before any shard runs")]
    pub(crate) fn read() -> Self {
        let read = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        Variables { bootstrap: read(BOOTSTRAP_VARIABLE), context: read(CONTEXT_VARIABLE) }
    }
}

impl BrokerFlags {
    /// Whether one of the flags was given.
    #[must_use]
    pub fn are_given(&self) -> bool {
        self.name_cluster() || self.json
    }

    /// Whether one of the flags says how to reach a cluster.
    #[must_use]
    pub fn name_cluster(&self) -> bool {
        let has_settings = self.command_config.is_some() || !self.settings.is_empty();
        !self.bootstrap.is_empty() || self.context.is_some() || has_settings
    }

    /// Whether the flags, a variable or the current context select a cluster.
    ///
    /// # Errors
    /// The contexts can't be read, or a variable is invalid.
    pub fn has_cluster(&self) -> Result<bool, String> {
        Ok(self.name_cluster() || !self.choose(&Variables::read(), &Contexts::load)?.bootstrap.is_empty())
    }

    /// Applies the variables and contexts, and reads the files that the settings refer to.
    ///
    /// # Errors
    /// A message for the user.
    pub fn target(&self) -> Result<Target, String> {
        let Context { mut bootstrap, admin, command_config, settings } =
            self.choose(&Variables::read(), &Contexts::load)?;
        if let Some(path) = command_config.as_deref().filter(|_| bootstrap.is_empty()) {
            let list = ringlog_client::bootstrap_servers(path)?.unwrap_or_default();
            let addresses = list
                .split(',')
                .filter_map(|it| it.rsplit("://").next())
                .map(str::trim)
                .filter(|it| !it.is_empty());
            bootstrap = addresses
                .map(broker_address)
                .collect::<Result<_, _>>()
                .map_err(|why| format!("{path}: bootstrap.servers: {why}"))?;
        }
        if bootstrap.is_empty() {
            bootstrap.push(format!("{DEFAULT_HOST}:{DEFAULT_PORT}"));
        }
        Ok(Target {
            bootstrap,
            admin,
            security: ClientSecurity::new(command_config.as_deref(), &settings)?,
            command_config,
        })
    }

    /// The schema registry of the settings, or the one at `url`.
    pub(crate) fn schema_registry(&self, url: Option<&str>) -> Result<Option<RegistryAccess>, String> {
        let Context { command_config, settings, .. } = self.choose(&Variables::read(), &Contexts::load)?;
        let Some(settings) = ringlog_client::schema_registry(command_config.as_deref(), &settings, url)?
        else {
            return Ok(None);
        };
        let Target { bootstrap, security, .. } = self.target()?;
        Ok(Some(RegistryAccess {
            settings,
            brokers: BrokerLogin { bootstrap, login: security.page_login() },
        }))
    }

    /// Flags win over variables, and variables over the current context. An address never inherits a context from a
    /// weaker source, because the context's password would go to another cluster.
    fn choose(
        &self,
        variables: &Variables,
        load: &dyn Fn() -> Result<Contexts, String>,
    ) -> Result<Context, String> {
        let (bootstrap, name) = match (&self.bootstrap[..], &self.context, &variables.bootstrap) {
            ([], None, None) => (Vec::new(), variables.context.as_ref()),
            ([], None, Some(list)) => {
                let addresses: Result<_, _> = list.split(',').map(broker_address).collect();
                (addresses.map_err(|why| format!("{BOOTSTRAP_VARIABLE}: {why}"))?, variables.context.as_ref())
            }
            (addresses, name, _) => (addresses.to_vec(), name.as_ref()),
        };
        let mut context = match name {
            Some(name) => load()?.get(name)?.clone(),
            None if bootstrap.is_empty() => load()?.current()?.cloned().unwrap_or_default(),
            None => Context::default(),
        };
        if !bootstrap.is_empty() {
            (context.bootstrap, context.admin) = (bootstrap, None);
        }
        if self.command_config.is_some() {
            context.command_config.clone_from(&self.command_config);
            context.settings.clear();
        }
        context.settings.extend(self.settings.iter().map(|it| (it.name.clone(), it.value.clone())));
        Ok(context)
    }
}

/// Checks the form of each `-X` on a command line. The parser's own errors would quote the argument, which may have a
/// password.
///
/// # Errors
/// A message without any part of the argument.
pub fn check_client_settings(words: &[String]) -> Result<(), &'static str> {
    let mut words = words.iter().map(String::as_str).take_while(|word| *word != "--");
    while let Some(word) = words.next() {
        let setting = match word.strip_prefix("-X") {
            None => continue,
            Some("") => words.next().unwrap_or_default(),
            Some(attached) => attached.strip_prefix('=').unwrap_or(attached),
        };
        let is_key = |key: &str| {
            !key.is_empty() && key.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it))
        };
        // A password after a space would be reported as an unexpected argument.
        let lacks_password =
            matches!(setting.strip_suffix('='), Some("sasl.password" | SchemaRegistrySettings::USER_INFO));
        if lacks_password || !setting.split_once('=').is_some_and(|(key, _)| is_key(key)) {
            return Err("-X needs KEY=VALUE without spaces, such as -X security.protocol=SSL");
        }
    }
    Ok(())
}

/// Completes the address of a broker to HOST:PORT.
pub(crate) fn broker_address(text: &str) -> Result<String, String> {
    with_port(text, DEFAULT_PORT)
}

/// Completes HOST, :PORT or HOST:PORT to HOST:PORT. An IPv6 address needs brackets only if it has a port.
pub(crate) fn with_port(text: &str, default_port: u16) -> Result<String, String> {
    let text = text.trim();
    if let Ok(host) = text.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        return Ok(format!("[{host}]:{default_port}"));
    }
    match text.rsplit_once(':') {
        _ if text.is_empty() || text.contains('/') => Err(format!("{text:?} isn't HOST or HOST:PORT")),
        None => Ok(format!("{text}:{default_port}")),
        Some((_, port)) if port.parse::<u16>().is_err() => Err(format!("{port:?} isn't a port")),
        Some(("", port)) => Ok(format!("{DEFAULT_HOST}:{port}")),
        Some(_) => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: BrokerFlags,
    }

    const CONTEXTS: &str = r#"
        current = "prod"
        contexts.prod = { bootstrap = ["p"], admin = "p:1", settings = { "sasl.password" = "secret" } }
        contexts.test = { bootstrap = ["t:2"], command-config = "/t" }"#;

    /// The chosen addresses, file and settings, in one line.
    fn chosen(words: &str, bootstrap: Option<&str>, context: Option<&str>) -> String {
        let flags = Line::parse_from(format!("ringlog {words}").split_whitespace()).flags;
        let variables = Variables { bootstrap: bootstrap.map(Into::into), context: context.map(Into::into) };
        match flags.choose(&variables, &|| Contexts::parse(CONTEXTS)) {
            Ok(Context { bootstrap, admin, command_config, settings }) => {
                let parts = bootstrap.into_iter().chain(admin).chain(command_config);
                parts.chain(settings.into_values()).collect::<Vec<_>>().join(" ")
            }
            Err(problem) => problem,
        }
    }

    #[test]
    fn flags_win_over_variables_and_those_over_the_current_context() {
        assert_eq!(chosen("", None, None), "p:9092 p:1 secret");
        assert_eq!(chosen("", None, Some("test")), "t:2 /t");
        assert_eq!(chosen("--context test", Some("v"), Some("prod")), "t:2 /t");
        assert_eq!(chosen("-X sasl.password=other", None, None), "p:9092 p:1 other");
        assert_eq!(chosen("--command-config /own", None, None), "p:9092 p:1 /own");
        assert!(chosen("--context no", None, None).contains("prod, test"));
        assert!(chosen("", Some("v:x"), None).starts_with("RINGLOG_BOOTSTRAP"));
    }

    #[test]
    fn a_password_goes_to_another_address_only_on_request() {
        assert_eq!(chosen("-b f", None, None), "f:9092");
        assert_eq!(chosen("-b f", Some("v"), Some("prod")), "f:9092");
        assert_eq!(chosen("", Some("v,w:3"), None), "v:9092 w:3");
        assert_eq!(chosen("-b f --context prod", None, None), "f:9092 secret");
        assert_eq!(chosen("", Some("v"), Some("prod")), "v:9092 secret");
    }

    #[test]
    fn the_port_or_the_host_may_be_left_out() {
        for (text, address) in [
            ("h", "h:9092"),
            (":1", "127.0.0.1:1"),
            ("::1", "[::1]:9092"),
            ("[::1]", "[::1]:9092"),
            ("[::1]:5", "[::1]:5"),
        ] {
            assert_eq!(broker_address(text).as_deref(), Ok(address));
        }
        assert!(["", "h:", "h:70000", "SSL://h:1"].iter().all(|text| broker_address(text).is_err()));
    }

    #[test]
    fn a_mistyped_setting_is_refused_before_the_parser_quotes_it() {
        let is_ok =
            |line: &str| check_client_settings(&line.split(' ').map(Into::into).collect::<Vec<_>>()).is_ok();
        for line in ["-X sasl.password=a:b=c", "-Xa.b=", "-X=a=b -b h", "-- -X"] {
            assert!(is_ok(line), "{line}");
        }
        for rest in [":secret", ":sec=ret", " secret", "= secret", " = secret"] {
            assert!(
                !is_ok(&format!("-X a=b -X sasl.password{rest}"))
                    && !is_ok(&format!("-Xsasl.password{rest}")),
                "{rest}"
            );
        }
        assert!(!is_ok("-X =secret"));
    }
}
