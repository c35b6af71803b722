//! The loggers of a broker. `log.level` sets their levels at the start. Clients can change them while the broker runs
//! (KIP-412).

use ringlog_base::SortedMap;
use std::cell::RefCell;
use std::fmt;
use std::str::FromStr;

/// The logger whose level applies to log lines that belong to no other logger, and to loggers without their own level.
pub const ROOT_LOGGER: &str = "root";

/// A part of the broker that can have its own log level.
#[derive(Clone, Copy, Debug)]
pub struct Logger {
    pub name: &'static str,
    /// The targets of this logger's lines: module paths, or names that the lines set explicitly.
    pub targets: &'static [&'static str],
}

/// All loggers but the root, sorted by name.
pub const LOGGERS: &[Logger] = &[
    Logger { name: "audit", targets: &["audit"] },
    Logger { name: "authorizer", targets: &["authorizer"] },
    Logger { name: "controller", targets: &["ringlog_shard_metadata"] },
    Logger { name: "coordinators", targets: &["ringlog_shard_coordinators"] },
    Logger { name: "network", targets: &["ringlog_rt::net"] },
    Logger {
        name: "partitions",
        targets: &[
            "ringlog_shard_partitions",
            "ringlog_shard_replicas",
            "ringlog_shard_tiering",
            "ringlog_storage",
        ],
    },
    Logger { name: "peers", targets: &["ringlog_shard_peers"] },
    Logger { name: "replication", targets: &["ringlog_shard_replication"] },
    Logger { name: "requests", targets: &["ringlog_api", "ringlog_shard_requests"] },
];

/// The logger that a line with this target belongs to.
#[must_use]
pub fn logger_of(target: &str) -> &'static str {
    let begins = |path: &&&str| {
        target.strip_prefix(**path).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
    };
    let logger = LOGGERS.iter().find(|logger| logger.targets.iter().any(|path| begins(&path)));
    logger.map_or(ROOT_LOGGER, |logger| logger.name)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

impl LogLevel {
    /// Apache Kafka's names of the log levels, in the order in which its error messages list them.
    pub const NAMES: [&str; 6] = ["DEBUG", "ERROR", "FATAL", "INFO", "TRACE", "WARN"];

    /// Parses one of Apache Kafka's names. Ringlog has no FATAL lines: ERROR is the highest level.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "FATAL" | "ERROR" => LogLevel::Error,
            "WARN" => LogLevel::Warn,
            "INFO" => LogLevel::Info,
            "DEBUG" => LogLevel::Debug,
            "TRACE" => LogLevel::Trace,
            _ => return None,
        })
    }
}

impl fmt::Display for LogLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LogLevel::Error => "ERROR",
            LogLevel::Warn => "WARN",
            LogLevel::Info => "INFO",
            LogLevel::Debug => "DEBUG",
            LogLevel::Trace => "TRACE",
        })
    }
}

/// The levels of all loggers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLevels {
    root: LogLevel,
    /// Loggers with their own level.
    own: SortedMap<&'static str, LogLevel>,
}

impl Default for LogLevels {
    fn default() -> Self {
        LogLevels { root: LogLevel::Info, own: SortedMap::new() }
    }
}

impl LogLevels {
    /// All loggers with the levels that apply to them, sorted by name.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, LogLevel)> {
        let loggers = LOGGERS.iter().map(|logger| (logger.name, self.own.get(logger.name).copied()));
        loggers.map(|(name, level)| (name, level.unwrap_or(self.root))).chain([(ROOT_LOGGER, self.root)])
    }

    /// The level for lines that belong to no other logger.
    #[must_use]
    pub fn root(&self) -> LogLevel {
        self.root
    }

    /// The configured levels by target. The root logger's level applies to all other targets.
    pub fn targets(&self) -> impl Iterator<Item = (&'static str, LogLevel)> {
        let own = LOGGERS.iter().filter_map(|logger| Some((logger, *self.own.get(logger.name)?)));
        own.flat_map(|(logger, level)| logger.targets.iter().map(move |target| (*target, level)))
    }

    /// Sets the level of a logger. With `None` it gets the root's level again. The root always has a level. Unknown
    /// loggers are ignored.
    pub fn set(&mut self, name: &str, level: Option<LogLevel>) {
        if name == ROOT_LOGGER {
            self.root = level.unwrap_or(self.root);
        } else if let Some(logger) = LOGGERS.iter().find(|logger| logger.name == name) {
            self.own.remove(logger.name);
            self.own.extend(level.map(|level| (logger.name, level)));
        }
    }
}

/// Whether a logger has this name.
#[must_use]
pub fn is_logger(name: &str) -> bool {
    name == ROOT_LOGGER || LOGGERS.iter().any(|logger| logger.name == name)
}

impl FromStr for LogLevels {
    type Err = String;

    /// Parses `log.level`: a default level, and optional levels for single loggers, such as `info,replication=debug`.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut levels = LogLevels::default();
        for part in text.split(',').map(str::trim) {
            let (name, level) = part.split_once('=').unwrap_or((ROOT_LOGGER, part));
            if !is_logger(name) {
                let known: Vec<&str> = levels.all().map(|(name, _)| name).collect();
                return Err(format!("unknown logger {name}; the loggers are {}", known.join(", ")));
            }
            let level = LogLevel::parse(&level.to_uppercase());
            let level = level.ok_or("Expected error, warn, info, debug or trace, or LOGGER=LEVEL")?;
            levels.set(name, Some(level));
        }
        Ok(levels)
    }
}

/// Access to the log levels of the running process.
pub trait LogControl: fmt::Debug {
    fn levels(&self) -> LogLevels;

    /// Changes the levels. `change` may be called again if another shard changes them at the same time.
    fn change(&self, change: &dyn Fn(&mut LogLevels));
}

/// Stores log levels without applying them, for simulated processes.
impl LogControl for RefCell<LogLevels> {
    fn levels(&self) -> LogLevels {
        self.borrow().clone()
    }

    fn change(&self, change: &dyn Fn(&mut LogLevels)) {
        change(&mut self.borrow_mut());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logger_has_the_roots_level_unless_it_has_its_own() {
        let mut levels: LogLevels = "warn, replication=debug,partitions=Trace".parse().unwrap();
        let level = |levels: &LogLevels, name| levels.all().find(|(known, _)| *known == name).unwrap().1;
        assert_eq!(level(&levels, "replication"), LogLevel::Debug);
        assert_eq!(level(&levels, "peers"), LogLevel::Warn);
        let trace = LogLevel::Trace;
        let expected = [
            ("ringlog_shard_partitions", trace),
            ("ringlog_shard_replicas", trace),
            ("ringlog_shard_tiering", trace),
            ("ringlog_storage", trace),
            ("ringlog_shard_replication", LogLevel::Debug),
        ];
        assert_eq!(levels.targets().collect::<Vec<_>>(), expected);
        levels.set("replication", None);
        levels.set(ROOT_LOGGER, Some(LogLevel::Error));
        assert_eq!(level(&levels, "replication"), LogLevel::Error);
        assert_eq!((levels.root(), level(&levels, "root")), (LogLevel::Error, LogLevel::Error));
    }

    #[test]
    fn mistakes_in_log_level_are_explained() {
        let problem = |text: &str| text.parse::<LogLevels>().unwrap_err();
        assert!(problem("loud").contains("error, warn, info"));
        assert!(problem("").contains("error, warn, info"));
        assert!(
            problem("replica=debug")
                .contains("unknown logger replica; the loggers are audit, authorizer, controller")
        );
    }

    #[test]
    fn a_line_belongs_to_the_logger_of_its_module() {
        assert_eq!(logger_of("ringlog_shard_replication::isr"), "replication");
        assert_eq!(logger_of("authorizer"), "authorizer");
        assert_eq!(logger_of("ringlog_shard_partitionsx"), ROOT_LOGGER);
        assert_eq!(logger_of("ringlog_node::start"), ROOT_LOGGER);
    }
}
