//! The flags that say how records are printed.

use clap::{Args, ValueEnum};
use ringlog_lines::{RecordFormat, Template};
use std::io::IsTerminal as _;

/// A field that `--show` can put before the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Field {
    Topic,
    Partition,
    Offset,
    Time,
    Key,
    Headers,
}

/// The flags that say how records are printed, unless `--json` does.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct FormatFlags {
    /// Show these before the value, separated by tabs.
    #[arg(long, value_name = "FIELDS", value_enum, value_delimiter = ',')]
    show: Vec<Field>,
    /// Print each record in this format, such as '%k=%s\n'. %t: topic, %p: partition, %o: offset, %d: date and time,
    /// %T: timestamp in ms, %k: key, %s: value, %K and %S: their sizes, %h: headers, %%: %. \n, \t, \r, \0 and \\ are
    /// as in C.
    #[arg(short, long, value_name = "FORMAT", conflicts_with_all = ["show", "json"])]
    format: Option<Template>,
}

impl FormatFlags {
    /// The format for standard output.
    pub(crate) fn format(&self, as_json: bool) -> RecordFormat {
        let shown = self.show.iter().map(|field| match field {
            Field::Topic => "%t\t",
            Field::Partition => "%p\t",
            Field::Offset => "%o\t",
            Field::Time => "%d\t",
            Field::Key => "%k\t",
            Field::Headers => "%h\t",
        });
        let line = || String::from_iter(shown.chain(["%s\n"])).parse().expect("the placeholders exist");
        let template = (!as_json).then(|| self.format.clone().unwrap_or_else(line));
        RecordFormat { template, is_terminal: std::io::stdout().is_terminal() }
    }
}
