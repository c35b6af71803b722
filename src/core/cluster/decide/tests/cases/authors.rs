//! Tests of what the metadata knows about users: their shares, and the brokers' lists.

use super::*;
use crate::{Author, ConfigEdit, ConfigTarget, CredentialChange};
use ringlog_security::sasl::{ITERATIONS_MIN, ScramCredential, ScramMechanism};

impl Cluster {
    /// Returns whether the command was accepted.
    fn run_as(&mut self, user: Option<&str>, command: Command) -> bool {
        let author = user.map(|it| Author { user: it.into(), host: "h".into() });
        let command =
            author.into_iter().fold(command, |it, author| Command::ForUser { author, command: Box::new(it) });
        let outcome = self.run(command);
        assert_eq!(ClusterState::decode(self.0.encode()).as_ref(), Ok(&self.0));
        !matches!(outcome, CommandOutcome::Refused(_))
    }
}

fn create(id: u8, partitions: i32) -> Command {
    let (name, id) = (format!("t{id}").into(), TopicId([id; 16]));
    let topic = NewTopic {
        name,
        id,
        partitions,
        replication_factor: 1,
        assignment: SortedMap::new(),
        configs: SortedMap::new(),
    };
    Command::CreateTopic { topic, validate_only: false }
}

#[test]
fn a_tenant_leaves_as_many_replicas_as_it_takes() {
    let mut it = Cluster::new(1, &[1], 1);
    it.run(Command::LimitReplicas { broker: NodeId(1), count: 101 });
    assert!(it.run_as(Some("a"), create(2, 50)) && !it.run_as(Some("a"), create(3, 1)));
    let grow =
        Command::AddPartitions { name: "t2".into(), count: 51, assignment: None, validate_only: false };
    assert!(!it.run_as(Some("a"), grow));
    assert!(it.run_as(Some("b"), create(3, 25)));
    assert!(!it.run_as(None, create(4, 26)) && it.run_as(None, create(4, 5)));
    it.run(Command::DeleteTopic { topic: TopicId([2; 16]) });
    assert!(it.run_as(Some("a"), create(2, 35)));
}

#[test]
fn whoever_changes_the_dead_letters_answers_for_them() {
    let mut it = Cluster::new(1, &[1], 1);
    let mut set = |user, key: &str, value: &str| {
        let edits = vec![(key.to_owned(), ConfigEdit::Set(value.to_owned()))];
        assert!(it.run_as(user, Command::EditConfigs { target: ConfigTarget::Group("g".into()), edits }));
        it.0.author_of_letters(&"g".into()).map(|author| author.user.to_string())
    };
    let (topic, copy) = (ringlog_conf::share::LETTER_TOPIC_KEY, ringlog_conf::share::LETTER_COPY_KEY);
    assert_eq!(set(None, topic, "letters"), None);
    assert_eq!(set(Some("a"), "share.order", "key"), None);
    assert_eq!(set(Some("a"), copy, "true").as_deref(), Some("a"));
    assert_eq!(set(None, "share.order", "none").as_deref(), Some("a"));
    assert_eq!(set(Some("b"), topic, "others").as_deref(), Some("b"));
    assert_eq!(set(Some("a"), topic, "others").as_deref(), Some("a"), "the same value takes them over");
    assert_eq!(set(None, topic, "others"), None);
}

#[test]
fn a_user_goes_with_the_first_list_that_drops_it() {
    let mut it = Cluster::new(2, &[1], 1);
    for name in ["a", "b", "own"] {
        let credential = ScramCredential::from_salted_password(
            ScramMechanism::Sha256,
            &[1; 32],
            "salt".into(),
            ITERATIONS_MIN,
        );
        it.run(Command::AlterUser { name: name.into(), change: CredentialChange::Set(credential) });
    }
    for (broker, names, left) in
        [(1, "a b", "a b own"), (2, "a b", "a b own"), (1, "a", "a own"), (2, "", "own")]
    {
        let users = names.split_whitespace().map(|it| (it.into(), broker == 1)).collect();
        assert!(it.run_as(None, Command::DeclareUsers { broker: NodeId(broker), users }));
        assert_eq!(Vec::from_iter(it.0.users().keys().map(Str::as_str)).join(" "), left);
        assert_eq!(it.0.is_user_limited("a"), !names.is_empty());
    }
}
