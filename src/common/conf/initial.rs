//! What a broker creates before it accepts clients.

use super::layers::ConfigLayers;
use ringlog_base::limits::USER_BYTES_MAX;
use std::fmt;

pub(super) const TOPICS_KEY: &str = "initial.topics";
pub(super) const USERS_KEY: &str = "initial.users";
pub(super) const LISTENERS_KEY: &str = "initial.listener.users";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialTopic {
    pub name: String,
    /// `None` stands for the broker's default.
    pub partitions: Option<i32>,
    pub replication_factor: Option<i16>,
    pub cleanup_policy: Option<String>,
}

#[derive(Clone, PartialEq, Eq)]
pub struct InitialUser {
    pub name: String,
    pub password: String,
}

impl fmt::Debug for InitialUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InitialUser").field("name", &self.name).finish_non_exhaustive()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitialState {
    pub topics: Vec<InitialTopic>,
    pub users: Vec<InitialUser>,
    /// Pairs of a user and a listener that it may use. A user that appears here can't use any other listener.
    user_listeners: Vec<(String, String)>,
    /// Whether to create the internal topics, and to wait until their coordinators have loaded them.
    pub has_coordinators: bool,
}

impl InitialState {
    /// Whether the user is restricted to certain listeners, and this listener isn't one of them.
    #[must_use]
    pub fn bars(&self, user: &str, listener: &str) -> bool {
        let mut places = self.user_listeners.iter().filter(|(name, _)| name == user).peekable();
        places.peek().is_some() && !places.any(|(_, place)| place.eq_ignore_ascii_case(listener))
    }

    /// The users that are restricted to certain listeners of this broker.
    pub fn limited_users(&self) -> impl Iterator<Item = &str> {
        self.user_listeners.iter().map(|(name, _)| name.as_str())
    }

    pub(super) fn of(layers: &ConfigLayers, has_peers: bool, problems: &mut Vec<String>) -> Self {
        let (topics, source) = layers.value(TOPICS_KEY);
        let topic = |text| {
            let form = "NAME[:PARTITIONS[:REPLICAS[:POLICY]]], with compact or delete as the policy";
            read_topic(text).ok_or_else(|| format!("{TOPICS_KEY} ({source}): write {text} as {form}"))
        };
        let topics: Result<_, _> =
            topics.split(',').map(str::trim).filter(|it| !it.is_empty()).map(topic).collect();
        let (users, source) = layers.value(USERS_KEY);
        let users = read_users(users)
            .ok_or_else(|| format!("{USERS_KEY} ({source}): write each user as NAME:PASSWORD"));
        let (mut users, mut user_listeners) =
            (users.map_err(|why| problems.push(why)).unwrap_or_default(), Vec::new());
        let (limited, source) = layers.value(LISTENERS_KEY);
        let limited = read_listener_users(limited)
            .ok_or_else(|| format!("{LISTENERS_KEY} ({source}): write each entry as NAME:LISTENER:PASSWORD"));
        for (user, listener) in limited.map_err(|why| problems.push(why)).unwrap_or_default() {
            user_listeners.push((user.name.clone(), listener));
            match users.iter().find(|it| it.name == user.name) {
                None => users.push(user),
                Some(known) if *known == user => {}
                Some(_) => problems.push(format!("{LISTENERS_KEY} ({source}): {} is declared with two passwords; a user has one on all listeners", user.name)),
            }
        }
        InitialState {
            users,
            user_listeners,
            topics: topics.map_err(|why| problems.push(why)).unwrap_or_default(),
            // The first broker of a cluster would have to wait for the others.
            has_coordinators: layers.value("initial.coordinators").0 == "true" && !has_peers,
        }
    }
}

fn read_topic(text: &str) -> Option<InitialTopic> {
    let mut fields = text.split(':');
    let mut next = || fields.next().filter(|it| !it.is_empty());
    let topic = InitialTopic {
        name: next()?.to_owned(),
        partitions: next().map(str::parse).transpose().ok()?,
        replication_factor: next().map(str::parse).transpose().ok()?,
        cleanup_policy: next().map(str::to_owned),
    };
    let is_valid = topic.partitions.is_none_or(|it| it > 0)
        && topic.replication_factor.is_none_or(|it| it > 0)
        && topic.cleanup_policy.as_deref().is_none_or(|it| ["compact", "delete"].contains(&it));
    (is_valid && fields.next().is_none()).then_some(topic)
}

/// Reads `NAME:PASSWORD,...`. A backslash takes the next character literally.
fn read_users(text: &str) -> Option<Vec<InitialUser>> {
    let (mut users, mut name, mut word, mut rest) = (Vec::new(), None, String::new(), text.chars());
    loop {
        match rest.next() {
            None if text.is_empty() => return Some(users),
            Some('\\') => word.push(rest.next()?),
            Some(':') if name.is_none() => name = Some(std::mem::take(&mut word).trim().to_owned()),
            end @ (Some(',') | None) => {
                let name = name
                    .take()
                    .filter(|name| (1..=USER_BYTES_MAX).contains(&name.len()) && !word.is_empty())?;
                users.push(InitialUser { name, password: std::mem::take(&mut word) });
                if end.is_none() {
                    return Some(users);
                }
            }
            Some(other) => word.push(other),
        }
    }
}

/// Reads `NAME:LISTENER:PASSWORD,...`.
fn read_listener_users(text: &str) -> Option<Vec<(InitialUser, String)>> {
    let split = |InitialUser { name, password }| {
        let (listener, password) = password.split_once(':').filter(|it| !it.1.is_empty())?;
        Some((InitialUser { name, password: password.to_owned() }, listener.trim().to_owned()))
    };
    read_users(text)?.into_iter().map(split).collect()
}

/// The reverse of `read_users`.
pub(super) fn write_users(users: &[InitialUser]) -> String {
    let escaped =
        |text: &str| text.replace('\\', r"\\").replace(',', r"\,").replace(':', r"\:").replace('{', r"\{");
    Vec::from_iter(users.iter().map(|it| format!("{}:{}", escaped(&it.name), escaped(&it.password))))
        .join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_may_leave_out_any_field_after_its_name() {
        let read =
            |text| read_topic(text).map(|it| (it.partitions, it.replication_factor, it.cleanup_policy));
        assert_eq!(read("a"), Some((None, None, None)));
        assert_eq!(read("a:3::compact"), Some((Some(3), None, Some("compact".to_owned()))));
        assert_eq!(
            [":1", "a:x", "a:0", "a:1:1:keep", "a:1:1:delete:1"].map(read),
            [None, None, None, None, None]
        );
    }

    #[test]
    fn a_password_may_have_any_character() {
        let users = read_users(r"alice:a:b\,c\\, bob:${x}").unwrap();
        let pairs = Vec::from_iter(users.iter().map(|it| (it.name.as_str(), it.password.as_str())));
        assert_eq!(pairs, [("alice", r"a:b,c\"), ("bob", "${x}")]);
        assert_eq!(read_users(&write_users(&users)), Some(users));
        assert_eq!(["alice", "alice:", ":x", "a:b,"].map(read_users), [None, None, None, None]);
    }
}
