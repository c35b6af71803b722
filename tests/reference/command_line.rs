//! Renders a program's help as a page of `docs/reference`. The tests of `ringlog` and `ringlog-load` include this file.

use clap::{Arg, Command};
use std::fmt::Write;

/// A flag that this many commands have is described once, at the end of the page.
const COMMON_MIN: usize = 4;

/// The page for the program and all its subcommands. `package` is the one whose test compares the page.
pub(crate) fn page(mut program: Command, package: &str) -> String {
    program.build();
    let mut commands = Vec::new();
    collect(&program, &mut commands);
    let all: Vec<String> = commands.iter().flat_map(|command| arguments(command)).map(entry).collect();
    let mut common = Vec::new();
    let mut page = format!(
        "<!-- Generated from the help. `UPDATE_EXPECT=1 cargo test -p {package} reference` rewrites it. -->\n"
    );
    for command in commands {
        let level = if command.get_name() == program.get_name() { "#" } else { "\n##" };
        let _ = writeln!(page, "{level} {}\n", command.get_bin_name().unwrap_or(command.get_name()));
        if let Some(about) = command.get_long_about().or(command.get_about()) {
            let _ = writeln!(page, "{}", sentence(&about.to_string()));
        }
        if let Some(after) = command.get_after_help() {
            let _ = writeln!(page, "\n```text\n{after}\n```");
        }
        let (mut own, mut shared) = (String::new(), Vec::new());
        for argument in arguments(command) {
            let entry = entry(argument);
            if !argument.is_positional() && all.iter().filter(|other| **other == entry).count() >= COMMON_MIN
            {
                shared.push(format!("`{argument}`"));
                common.push(entry);
            } else {
                own += &entry;
            }
        }
        if !own.is_empty() {
            let _ = write!(page, "\n{own}");
        }
        if !shared.is_empty() {
            let _ = writeln!(page, "\n[Common flags](#common-flags): {}", shared.join(", "));
        }
    }
    page += "\n## Common flags\n\n";
    for (index, entry) in common.iter().enumerate() {
        if !common[..index].contains(entry) {
            page += entry;
        }
    }
    page
}

fn collect<'a>(command: &'a Command, found: &mut Vec<&'a Command>) {
    found.push(command);
    for subcommand in command.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help") {
        collect(subcommand, found);
    }
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|it| !it.is_hide_set() && it.get_id() != "help")
}

/// One item of a list, with the argument's form, meaning, values and default.
fn entry(argument: &Arg) -> String {
    let short = match (argument.get_short(), argument.get_long()) {
        (Some(short), Some(_)) => format!("`-{short}`, "),
        _ => String::new(),
    };
    let help = argument.get_long_help().or(argument.get_help()).map(ToString::to_string).unwrap_or_default();
    let mut entry = format!("- {short}`{argument}`: {}", sentence(&help.replace("\n\n", " ")));
    if argument.get_action().takes_values() {
        let values: Vec<_> = argument
            .get_possible_values()
            .iter()
            .map(|value| match value.get_help() {
                Some(help) => format!("`{}` ({help})", value.get_name()),
                None => format!("`{}`", value.get_name()),
            })
            .collect();
        if !values.is_empty() {
            let _ = write!(entry, " Values: {}.", values.join(", "));
        }
        if let [default] = argument.get_default_values() {
            let _ = write!(entry, " Default: `{}`.", default.to_string_lossy());
        }
    }
    entry + "\n"
}

/// Restores the full stop that clap removes, and keeps Markdown from taking `<` for a tag or `*` for emphasis.
fn sentence(help: &str) -> String {
    let stop = if help.ends_with(['.', ']']) { "" } else { "." };
    let parts = help.split('`').enumerate().map(|(index, part)| {
        let is_code = index % 2 == 1;
        if is_code {
            part.to_owned()
        } else {
            part.replace('\\', r"\\").replace('<', r"\<").replace('*', r"\*")
        }
    });
    parts.collect::<Vec<_>>().join("`") + stop
}
