//! Changes of dynamic settings. The active controller applies them one after the other. If two clients change different
//! settings of a topic at the same time, both changes take effect.

use super::record::MetadataRecord;
use super::state::ClusterState;
use ringlog_base::{NodeId, SortedMap, SortedSet, TopicId};
use ringlog_wire::Str;

static NONE: SortedMap<String, String> = SortedMap::new();

/// Which entity the settings belong to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigTarget {
    Topic(TopicId),
    /// Defaults for all brokers.
    Brokers,
    Broker(NodeId),
    Group(Str),
}

/// One operation of IncrementalAlterConfigs on one setting (KIP-339).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigEdit {
    Set(String),
    /// Remove the setting, so that the inherited value applies again.
    Remove,
    /// Append items to a list-valued config.
    Append {
        /// The items to append, separated by commas.
        words: String,
        /// The inherited list, used if the target has no value of its own.
        otherwise: String,
    },
    /// Remove items from a list-valued config.
    Subtract {
        /// The items to remove, separated by commas.
        words: String,
        /// The inherited list, used if the target has no value of its own.
        otherwise: String,
    },
}

pub fn apply_edit(configs: &mut SortedMap<String, String>, name: &str, edit: &ConfigEdit) {
    let list = |text: &str| -> Vec<String> {
        text.split(',').map(|word| word.trim().to_owned()).filter(|word| !word.is_empty()).collect()
    };
    let now = |otherwise: &String| list(configs.get(name).unwrap_or(otherwise));
    let value = match edit {
        ConfigEdit::Remove => {
            configs.remove(name);
            return;
        }
        ConfigEdit::Set(value) => value.clone(),
        ConfigEdit::Append { words, otherwise } => {
            let mut all = now(otherwise);
            let mut known: SortedSet<String> = all.iter().cloned().collect();
            all.extend(list(words).into_iter().filter(|word| known.insert(word.clone())));
            all.join(",")
        }
        ConfigEdit::Subtract { words, otherwise } => {
            let gone: SortedSet<String> = list(words).into_iter().collect();
            let mut all = now(otherwise);
            all.retain(|word| !gone.contains(word));
            all.join(",")
        }
    };
    configs.insert(name.to_owned(), value);
}

impl ClusterState {
    /// The target's own settings, without inherited values. `None` if the target doesn't exist.
    #[must_use]
    pub fn configs_of(&self, target: &ConfigTarget) -> Option<&SortedMap<String, String>> {
        match target {
            ConfigTarget::Topic(id) => self.topic_by_id(*id).map(|topic| &topic.configs),
            ConfigTarget::Brokers => Some(self.broker_configs()),
            ConfigTarget::Broker(id) => Some(self.node_configs(*id)),
            ConfigTarget::Group(name) => Some(self.group_configs().get(name).unwrap_or(&NONE)),
        }
    }
}

/// The record that replaces all settings of a target.
pub(super) fn record(target: ConfigTarget, configs: SortedMap<String, String>) -> MetadataRecord {
    match target {
        ConfigTarget::Topic(topic) => MetadataRecord::TopicConfigs { topic, configs },
        ConfigTarget::Brokers => MetadataRecord::BrokerConfigs { configs },
        ConfigTarget::Broker(id) => MetadataRecord::NodeConfigs { id, configs },
        ConfigTarget::Group(group) => MetadataRecord::GroupConfigs { group, configs },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_set_remove_and_edit_lists() {
        let mut configs = SortedMap::new();
        let words = |words: &str| (words.to_owned(), "delete".to_owned());
        let append = |list| {
            let (words, otherwise) = words(list);
            ConfigEdit::Append { words, otherwise }
        };
        let subtract = |list| {
            let (words, otherwise) = words(list);
            ConfigEdit::Subtract { words, otherwise }
        };
        for (change, after) in [
            (append("compact"), Some("delete,compact")),
            (append("compact, compact"), Some("delete,compact")),
            (subtract("delete"), Some("compact")),
            (subtract("delete"), Some("compact")),
            (subtract("compact"), Some("")),
            (ConfigEdit::Set("delete".to_owned()), Some("delete")),
            (ConfigEdit::Remove, None),
            (subtract("compact"), Some("delete")),
        ] {
            apply_edit(&mut configs, "cleanup.policy", &change);
            assert_eq!(configs.get("cleanup.policy").map(String::as_str), after, "{change:?}");
        }
    }
}
