//! `ringlog context`: names for clusters, each with its addresses and client settings.

use crate::pages::admin_address;
use crate::report::{Report, Table};
use crate::settings::Assignment;
use crate::target::{BOOTSTRAP_VARIABLE, CONTEXT_VARIABLE, Variables, broker_address};
use clap::{Args, Subcommand};
use ringlog_base::SortedMap;
use ringlog_client::ClientSecurity;
use ringlog_rt::{create_folder, read_private_file, write_private_file};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Maximum size of the file. Settings may contain certificates.
const FILE_BYTES_MAX: u64 = 4 << 20;

#[derive(Clone, Debug, Subcommand)]
pub enum ContextCommand {
    /// Give a name to a cluster's addresses and client settings.
    Add(AddContext),
    /// Make a context the current one, which commands use unless flags or variables name a cluster.
    Use {
        /// Name of the context.
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Have no current context.
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// List the contexts, without the values of their settings.
    List {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Remove a context.
    Remove {
        /// Name of the context.
        name: String,
    },
}

#[derive(Clone, Debug, Args)]
pub struct AddContext {
    /// Name of the context.
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    /// Brokers of the cluster, separated by commas.
    #[arg(short, long, required = true, value_name = "HOST[:PORT]", value_delimiter = ',', value_parser = broker_address)]
    bootstrap: Vec<String>,
    /// The admin.listen of one of the brokers, if commands can't guess it.
    #[arg(long, value_name = "ADDRESS", value_parser = admin_address)]
    admin: Option<String>,
    /// A properties file with the settings for TLS and SASL. The context keeps its path.
    #[arg(long, value_name = "FILE")]
    command_config: Option<String>,
    /// Keep one of the settings for TLS and SASL in the context, such as security.protocol=SSL.
    #[arg(short = 'X', value_name = "KEY=VALUE")]
    settings: Vec<Assignment>,
    /// Replace the context if it exists.
    #[arg(long)]
    replace: bool,
}

/// The addresses and client settings of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Context {
    pub(crate) bootstrap: Vec<String>,
    pub(crate) admin: Option<String>,
    pub(crate) command_config: Option<String>,
    #[serde(default, skip_serializing_if = "SortedMap::is_empty")]
    pub(crate) settings: SortedMap<String, String>,
}

/// The content of the file.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Contexts {
    current: Option<String>,
    #[serde(default)]
    contexts: SortedMap<String, Context>,
}

/// The path of the file, by the XDG Base Directory Specification. `None` if the user has no home.
fn path() -> Option<PathBuf> {
    let folder = |variable| std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    let config = folder("XDG_CONFIG_HOME").or_else(|| Some(folder("HOME")?.join(".config")))?;
    Some(config.join("ringlog/contexts.toml"))
}

impl Contexts {
    pub(crate) fn load() -> Result<Self, String> {
        let Some(path) = path().filter(|path| path.exists()) else { return Ok(Contexts::default()) };
        let content = read_private_file(&path, FILE_BYTES_MAX)?;
        Contexts::parse(&ringlog_conf::text::decode(&content))
            .map_err(|why| format!("{}: {why}", path.display()))
    }

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        // The parser's own text quotes the line, which may have a password.
        let mut all: Contexts = toml::from_str(text).map_err(|error| {
            let before = text.get(..error.span().map_or(0, |span| span.start)).unwrap_or_default();
            format!("line {}: {}", before.matches('\n').count() + 1, error.message())
        })?;
        for (name, context) in &mut all.contexts {
            let complete: Result<Vec<_>, _> = context.bootstrap.iter().map(|it| broker_address(it)).collect();
            context.bootstrap = complete.map_err(|why| format!("context {name}: {why}"))?;
            if context.bootstrap.is_empty() {
                return Err(format!("context {name}: bootstrap is empty"));
            }
        }
        Ok(all)
    }

    fn save(&self) -> Result<(), String> {
        let path = path().ok_or("there is no place for contexts: set HOME or XDG_CONFIG_HOME")?;
        let text = toml::to_string(self).map_err(|error| error.to_string())?;
        let folder = path.parent().unwrap_or(&path);
        let written = create_folder(folder).and_then(|()| folder.canonicalize()).and_then(|folder| {
            // The folder may be a link, which `write_private_file` doesn't follow.
            write_private_file(&folder.join(path.file_name().unwrap_or_default()), text.as_bytes())
        });
        written.map_err(|error| format!("{}: {error}", path.display()))
    }

    pub(crate) fn get(&self, name: &str) -> Result<&Context, String> {
        self.contexts.get(name).ok_or_else(|| {
            let names: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
            match names[..] {
                [] => format!("there is no context {name}; `ringlog context add` creates one"),
                _ => format!("there is no context {name}, only {}", names.join(", ")),
            }
        })
    }

    pub(crate) fn current(&self) -> Result<Option<&Context>, String> {
        self.current.as_deref().map(|name| self.get(name)).transpose()
    }

    fn table(&self) -> Table {
        let columns = &["name", "current", "bootstrap", "admin", "command config", "settings"];
        let mut table = Table::new("contexts", columns);
        for (name, context) in &self.contexts {
            let keys: Vec<&str> = context.settings.keys().map(String::as_str).collect();
            table.row([
                name.as_str().into(),
                (self.current.as_ref() == Some(name)).into(),
                context.bootstrap[..].into(),
                context.admin.as_deref().into(),
                context.command_config.as_deref().into(),
                keys[..].into(),
            ]);
        }
        table
    }
}

/// Runs the command and prints its result.
///
/// # Errors
/// What went wrong, for the user.
pub fn run(command: &ContextCommand) -> Result<(), Vec<String>> {
    let report = perform(command).map_err(|problem| vec![problem])?;
    let Variables { bootstrap, context } = Variables::read();
    let overriding = bootstrap.map(|_| BOOTSTRAP_VARIABLE).or(context.map(|_| CONTEXT_VARIABLE));
    if let (Some(variable), ContextCommand::Use { .. } | ContextCommand::List { .. }) = (overriding, command)
    {
        eprintln!("ringlog: {variable} is set, and wins over the current context");
    }
    crate::finish(&report, matches!(command, ContextCommand::List { json: true }))
}

fn perform(command: &ContextCommand) -> Result<Report, String> {
    let mut all = Contexts::load()?;
    let report = match command {
        ContextCommand::List { .. } => return Ok(Report::default().table(all.table())),
        ContextCommand::Add(flags) => {
            let name = &flags.name;
            if all.contexts.insert(name.clone(), new_context(flags)?).is_some() && !flags.replace {
                return Err(format!("there is a context {name} already; --replace replaces it"));
            }
            Report::default().fact("added", name.as_str()).fact("current", all.current.as_deref())
        }
        ContextCommand::Use { name, .. } => {
            all.current.clone_from(name);
            all.current()?;
            Report::default().fact("current", name.as_deref())
        }
        ContextCommand::Remove { name } => {
            all.get(name)?;
            all.contexts.remove(name);
            all.current.take_if(|current| current == name);
            Report::default().fact("removed", name.as_str()).fact("current", all.current.as_deref())
        }
    };
    all.save().map(|()| report)
}

/// Checks the settings, and makes paths absolute, because the context will be used in other folders.
fn new_context(flags: &AddContext) -> Result<Context, String> {
    let absolute = |path: &String| match std::path::absolute(path) {
        Ok(path) => Ok(path.display().to_string()),
        Err(error) => Err(format!("{path}: {error}")),
    };
    let mut settings = SortedMap::new();
    for Assignment { name, value } in &flags.settings {
        settings
            .insert(name.clone(), if name.ends_with(".location") { absolute(value)? } else { value.clone() });
    }
    let command_config = flags.command_config.as_ref().map(absolute).transpose()?;
    ClientSecurity::new(command_config.as_deref(), &settings)?;
    let admin = match &flags.admin {
        Some(socket) if !socket.contains(':') => Some(absolute(socket)?),
        other => other.clone(),
    };
    Ok(Context { bootstrap: flags.bootstrap.clone(), admin, command_config, settings })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_the_list_nor_an_error_shows_a_password() {
        let text = "[contexts.\"a.b\"]\nbootstrap = [\"h\"]\nsettings = { \"sasl.password\" = \"secret\" }\n";
        let all = Contexts::parse(text).unwrap();
        assert_eq!(Contexts::parse(&toml::to_string(&all).unwrap()).as_ref(), Ok(&all));
        let list = Report::default().table(all.table()).text();
        assert!(
            list.contains("h:9092") && list.contains("sasl.password") && !list.contains("secret"),
            "{list}"
        );
        let problem = Contexts::parse(&text.replace(" }", " x")).unwrap_err();
        assert!(problem.starts_with("line 3") && !problem.contains("secret"), "{problem}");
    }
}
