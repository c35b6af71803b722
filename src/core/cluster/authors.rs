//! Records which user created a topic or a group's settings. Only users with limited rights are recorded. They get a
//! share of the cluster's limits, and the broker acts for them only within their own rights (`docs/guide/security.md`).

use crate::{ClusterState, Command, ConfigTarget, MetadataRecord, is_internal_topic};
use ringlog_base::{SortedMap, TopicId};
use ringlog_wire::Str;

/// What can have an author.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Authored {
    /// A topic's replicas.
    Topic(TopicId),
    /// A group that has settings. The number of such groups is limited.
    GroupSettings(Str),
    /// A group's settings for dead letters.
    Letters(Str),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Author {
    /// A principal. In a record, an empty one removes the author.
    pub user: Str,
    pub host: Str,
}

impl Author {
    /// Stands for a user of another cluster, whose settings a mirror has copied.
    pub const OF_MIRROR: &str = "Mirror:";
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Authors {
    /// Each subject's author, and how much the subject counts towards that author's share.
    all: SortedMap<Authored, (Author, u64)>,
    /// For each user: the number of replicas, and the number of groups with settings.
    totals: SortedMap<Str, [u64; 2]>,
}

impl Authored {
    fn total_index(&self) -> usize {
        usize::from(!matches!(self, Authored::Topic(_)))
    }
}

impl Authors {
    pub(crate) fn get(&self, subject: &Authored) -> Option<&(Author, u64)> {
        self.all.get(subject)
    }

    /// A user's total for subjects of the same kind as `like`.
    pub(crate) fn total(&self, user: &str, like: &Authored) -> u64 {
        self.totals.get(user).map_or(0, |it| it[like.total_index()])
    }

    pub(crate) fn set(&mut self, subject: &Authored, author: &Author, amount: u64) {
        self.remove(subject);
        if author.user.is_empty() {
            return;
        }
        if amount > 0 {
            self.totals.entry(author.user.clone()).or_default()[subject.total_index()] += amount;
        }
        self.all.insert(subject.clone(), (author.clone(), amount));
    }

    pub(crate) fn remove(&mut self, subject: &Authored) {
        if let Some((Author { user, .. }, amount)) = self.all.remove(subject)
            && let Some(total) = self.totals.get_mut(&user)
        {
            total[subject.total_index()] -= amount;
            if *total == [0, 0] {
                self.totals.remove(&user);
            }
        }
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = MetadataRecord> {
        let all = self.all.clone().into_iter();
        all.map(|(subject, (author, amount))| MetadataRecord::Author { subject, author, amount })
    }
}

impl Command {
    /// Wraps the command in `ForUser` if it creates something that can have an author.
    #[must_use]
    pub fn authored_by(self, author: &Author) -> Command {
        match &self {
            Command::CreateTopic { topic, .. } if is_internal_topic(&topic.name) => self,
            Command::CreateTopic { .. }
            | Command::AddPartitions { .. }
            | Command::SetConfigs { target: ConfigTarget::Group(_), .. }
            | Command::EditConfigs { target: ConfigTarget::Group(_), .. } => {
                Command::ForUser { author: author.clone(), command: Box::new(self) }
            }
            _ => self,
        }
    }
}

impl ClusterState {
    /// The user with whose rights a group's dead letters are written. `None` if that user's rights have no limit.
    #[must_use]
    pub fn author_of_letters(&self, group: &Str) -> Option<&Author> {
        self.authors.get(&Authored::Letters(group.clone())).map(|(author, _)| author)
    }

    /// Whether `new` changes the group's dead-letter topic, or whether letters include their records.
    pub(crate) fn changes_letters(&self, group: &Str, new: &SortedMap<String, String>) -> bool {
        let differs =
            |key: &&str| self.group_configs().get(group).and_then(|it| it.get(*key)) != new.get(*key);
        [ringlog_conf::share::LETTER_TOPIC_KEY, ringlog_conf::share::LETTER_COPY_KEY].iter().any(differs)
    }
}
