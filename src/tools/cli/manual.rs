//! Manual pages, and completion for shells. Both are made from the definition of the command line.

use crate::args::Cli;
use clap::{Command, CommandFactory};
use clap_complete::Shell;
use ringlog_rt::print_line;
use std::path::Path;

/// Prints the completion script of a shell.
pub(super) fn completion(shell: Shell) {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "ringlog", &mut script);
    print_line(&String::from_utf8_lossy(&script));
}

/// Prints the manual page of a command, or writes the pages of all commands to a folder.
#[expect(clippy::disallowed_methods, reason = "this command runs no shard")]
pub(super) fn manual(words: &[String], dir: Option<&Path>) -> Result<(), Vec<String>> {
    if let Some(dir) = dir {
        let written =
            std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(Cli::command(), dir));
        return written.map_err(|error| vec![format!("{}: {error}", dir.display())]);
    }
    let mut page = Vec::new();
    let written = clap_mangen::Man::new(find(words)?).render(&mut page);
    written.map_err(|error| vec![error.to_string()])?;
    print_line(&String::from_utf8_lossy(&page));
    Ok(())
}

/// Finds a subcommand by its words, such as `topic create`.
fn find(words: &[String]) -> Result<Command, Vec<String>> {
    let mut root = Cli::command();
    // Gives the commands their full names and usage lines.
    root.build();
    let mut found = &root;
    for word in words {
        found = found.find_subcommand(word).ok_or_else(|| {
            vec![format!("there is no command {}; `ringlog --help` lists the commands", words.join(" "))]
        })?;
    }
    let full_name = found.get_bin_name().unwrap_or("ringlog").replace(' ', "-");
    Ok(found.clone().name(full_name))
}

#[cfg(test)]
#[path = "../../../tests/reference/command_line.rs"]
mod reference;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_is_current() {
        expect_test::expect_file!["../../../docs/reference/commands.md"]
            .assert_eq(&reference::page(Cli::command(), "ringlog-cli"));
    }

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn pages_are_found_by_the_words_of_the_command() {
        let words = ["topic".to_owned(), "create".to_owned()];
        assert_eq!(find(&words).unwrap().get_name(), "ringlog-topic-create");
        assert_eq!(find(&[]).unwrap().get_name(), "ringlog");
        assert!(find(&["no".to_owned()]).unwrap_err()[0].contains("no command no"));
    }
}
