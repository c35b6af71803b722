//! The step before a command destroys something: it says what will be lost, and asks on a terminal.

use super::report::{Report, Table};
use super::session::Session;
use clap::Args;
use ringlog_base::escape::printable;
use ringlog_client::ClientError;
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use std::io::IsTerminal as _;

/// The most losses that precede the question. More would scroll the first ones off the screen.
const LINES_MAX: usize = 20;

/// The most names in one sentence.
const NAMES_MAX: usize = 5;

// The flags of every command that can destroy something. Clap would use a doc comment as the help of these commands.
#[derive(Clone, Debug, Default, Args)]
pub struct ConfirmFlags {
    /// Don't ask before destroying something. The command asks only if its standard input is a terminal.
    #[arg(long, short)]
    yes: bool,
    /// Say what would happen, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[arg(skip)]
    is_without_loss: bool,
}

impl ConfirmFlags {
    /// The same flags, for a command that can't be undone but destroys nothing.
    pub(crate) fn without_loss(&self) -> Self {
        ConfirmFlags { is_without_loss: true, ..self.clone() }
    }

    pub(crate) fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    pub(crate) fn asks(&self) -> bool {
        !self.yes && std::io::stdin().is_terminal()
    }

    /// Prints the losses to standard error, and returns whether the user accepts them.
    fn accepts(&self, losses: &[String]) -> bool {
        if losses.is_empty() {
            return true;
        }
        eprint!(
            "{}",
            announcement(if self.is_without_loss { "This can't be undone" } else { "This destroys" }, losses)
        );
        if !self.asks() {
            return true;
        }
        eprint!("Continue? [y/N] ");
        let mut answer = String::new();
        std::io::stdin().read_line(&mut answer).is_ok() && is_yes(&answer)
    }

    /// Decides whether a command goes on. With `--dry-run` it doesn't, and gets the report to end with.
    pub(crate) fn decide(&self, subject: &str, losses: &[String]) -> Result<Option<Report>, ClientError> {
        if self.dry_run {
            let report = Report::default().fact("would change", subject);
            let mut table = Table::new(
                "losses",
                if self.is_without_loss { &["would happen"] } else { &["would destroy"] },
            );
            losses.iter().for_each(|loss| table.row([loss.as_str().into()]));
            return Ok(Some(if losses.is_empty() { report } else { report.table(table) }));
        }
        if !self.accepts(losses) {
            return Err(ClientError::Missing { what: "cancelled", why: "nothing was changed".to_owned() });
        }
        Ok(None)
    }

    /// Returns whether a command that works on files goes on. With `--dry-run`, prints what would happen.
    ///
    /// # Errors
    /// The user has declined.
    pub fn review_without_cluster(&self, subject: &str, losses: &[String]) -> Result<bool, String> {
        let preview = self.decide(subject, losses).map_err(|error| error.to_string())?;
        Ok(preview.inspect(|preview| super::print(&preview.text())).is_none())
    }

    /// Like `decide`, for a command that works on a cluster.
    pub(crate) async fn review(
        &self,
        session: &mut Session,
        subject: &str,
        losses: &[String],
    ) -> Result<Option<Report>, ClientError> {
        let preview = self.decide(subject, losses)?;
        if preview.is_none() && !losses.is_empty() && self.asks() {
            session.resume().await;
        }
        Ok(preview)
    }
}

// The flags of the commands that can destroy records of topics.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct TopicConfirmFlags {
    #[command(flatten)]
    confirm: ConfirmFlags,
    /// Allow the command to destroy records of internal topics, such as __consumer_offsets. --yes isn't enough.
    #[arg(long)]
    allow_internal: bool,
}

impl TopicConfirmFlags {
    pub(crate) fn without_loss(&self) -> Self {
        TopicConfirmFlags { confirm: self.confirm.without_loss(), ..self.clone() }
    }

    /// Like `ConfirmFlags::review`, but first refuses if one of the topics that lose records is internal.
    pub(crate) async fn review(
        &self,
        session: &mut Session,
        subject: &str,
        losses: &[String],
        topics: &[MetadataResponseTopic],
    ) -> Result<Option<Report>, ClientError> {
        if let Some(topic) = topics.iter().find(|topic| topic.is_internal && !self.allow_internal) {
            let name = topic.name.as_deref().unwrap_or_default();
            let content = match name {
                "__consumer_offsets" => "the committed offsets of all groups",
                "__transaction_state" => "the state of all transactions",
                "__share_group_state" => "which records the share groups have finished",
                _ => "state of the cluster itself",
            };
            let why = format!("{name} is internal, and holds {content}; add --allow-internal if you mean it");
            return Err(ClientError::Missing { what: "nothing was changed", why });
        }
        self.confirm.review(session, subject, losses).await
    }
}

fn announcement(heading: &str, losses: &[String]) -> String {
    let mut text = format!("{heading}:\n");
    losses.iter().take(LINES_MAX).for_each(|loss| text += &format!("  {}\n", printable(loss)));
    if losses.len() > LINES_MAX {
        text += &format!("  and {} more, which --dry-run lists\n", losses.len() - LINES_MAX);
    }
    text
}

fn is_yes(answer: &str) -> bool {
    matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
}

/// A number with its noun, such as "1 record" or "2 records".
pub(crate) fn counted(count: impl ToString, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// Names things in a sentence, such as "topic a" or "7 topics (a, b, c, d, e, ...)".
pub(crate) fn named(noun: &str, names: &[String]) -> String {
    match names {
        [name] => format!("{noun} {name}"),
        _ if names.len() > NAMES_MAX => {
            format!("{} ({}, ...)", counted(names.len(), noun), names[..NAMES_MAX].join(", "))
        }
        _ => format!("{} ({})", counted(names.len(), noun), names.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clear_yes_accepts() {
        assert!(is_yes("y\n") && is_yes(" YES\n"));
        assert!(!is_yes("") && !is_yes("\n") && !is_yes("n\n") && !is_yes("yes, but\n"));
    }

    #[test]
    fn announcements_fit_on_a_screen_and_are_harmless() {
        let text = announcement("", &vec!["group \x1b[2J".to_owned(); 25]);
        assert_eq!(text.lines().count(), 22);
        assert!(text.ends_with("and 5 more, which --dry-run lists\n") && !text.contains('\x1b'), "{text}");
    }
}
