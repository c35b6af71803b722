//! Finds the changes that make a cluster equal to a file.

use super::{Declaration, Lined, Mistake, Resources, Settings, Topic};
use ringlog_admin::acls::Acl;
use ringlog_admin::quotas::{self, Entity, Quotas};
use ringlog_admin::settings::Resource;
use ringlog_admin::topics::keys_move;
use ringlog_base::{Order, SortedMap, SortedSet, is_internal_topic};
use ringlog_security::acl::Permission;
use std::fmt::Display;

/// A name is never corrected silently, because a trimmed prefix would grant more.
const UNTIDY: &str = "a name has spaces around it, or a wrong User: in front";

/// A setting or a limit that changes. `None` means that it isn't set.
#[derive(Clone, Debug, PartialEq)]
pub struct Alteration<T> {
    pub name: String,
    pub from: Option<T>,
    pub to: Option<T>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    CreateTopic(String, Topic),
    AddPartitions { topic: String, from: i32, to: i32, is_compacted: bool },
    SetReplicas { topic: String, from: Option<i16>, to: i16 },
    AlterSettings(Resource, Vec<Alteration<String>>),
    AlterQuotas(Entity, Vec<Alteration<f64>>),
    SetPassword { user: String, mechanism: &'static str },
    AddAcl(Acl),
    SetLevel { subject: String, from: Option<String>, to: String },
    RegisterSchema { subject: String, version: i32, difference: Vec<String> },
    DeleteTopic(String),
    RemovePassword { user: String, mechanism: &'static str },
    RemoveAcl(Acl),
    DeleteSubject(String),
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// What the file asks for.
    pub changes: Vec<Lined<Change>>,
    /// The changes that remove whatever the file doesn't list.
    pub deletions: Vec<Change>,
}

impl Change {
    /// The action, its object, and the details.
    #[must_use]
    pub fn words(&self) -> [String; 3] {
        let (action, object, details) = match self {
            Change::CreateTopic(name, Topic { partitions, replicas, settings }) => {
                let numbers = [
                    partitions.map(|it| format!("partitions={it}")),
                    replicas.map(|it| format!("replicas={it}")),
                ];
                let all = numbers
                    .into_iter()
                    .flatten()
                    .chain(settings.iter().map(|(name, it)| format!("{name}={it}")));
                ("create", format!("topic {name}"), Vec::from_iter(all).join(", "))
            }
            Change::AddPartitions { topic, from, to, is_compacted } => (
                "change",
                format!("topic {topic}"),
                format!("partitions: {from} -> {to}; {}", keys_move(*is_compacted)),
            ),
            Change::SetReplicas { topic, from, to } => {
                let from = from.map_or_else(|| "various".to_owned(), |it| it.to_string());
                ("change", format!("topic {topic}"), format!("replicas: {from} -> {to}"))
            }
            Change::AlterSettings(resource, all) => ("change", resource.text(), alterations_text(all)),
            Change::AlterQuotas(entity, all) => ("change", entity_text(entity), alterations_text(all)),
            Change::SetPassword { user, mechanism } => {
                ("set password", format!("user {user}"), (*mechanism).to_owned())
            }
            Change::AddAcl(acl) => ("create", "ACL".to_owned(), acl.text()),
            Change::SetLevel { subject, from, to } => (
                "change",
                format!("subject {subject}"),
                format!("level: {} -> {to}", from.as_deref().unwrap_or("(default)")),
            ),
            Change::RegisterSchema { subject, version, .. } => {
                ("register", format!("subject {subject}"), format!("version {version}"))
            }
            Change::DeleteSubject(name) => {
                ("delete", format!("subject {name}"), "softly, so that records stay readable".to_owned())
            }
            Change::DeleteTopic(name) => {
                ("delete", format!("topic {name}"), "with all its records".to_owned())
            }
            Change::RemovePassword { user, mechanism } => {
                ("delete", format!("user {user}"), (*mechanism).to_owned())
            }
            Change::RemoveAcl(acl) => ("delete", "ACL".to_owned(), acl.text()),
        };
        [action.to_owned(), object, details]
    }
}

fn alterations_text<T: Display>(all: &[Alteration<T>]) -> String {
    let text = |value: &Option<T>| value.as_ref().map_or_else(|| "(default)".to_owned(), T::to_string);
    Vec::from_iter(all.iter().map(|it| format!("{}: {} -> {}", it.name, text(&it.from), text(&it.to))))
        .join(", ")
}

fn entity_text(entity: &Entity) -> String {
    let parts =
        entity.iter().map(|(kind, name)| format!("{kind} {}", name.as_deref().unwrap_or("(default)")));
    format!("quotas of {}", Vec::from_iter(parts).join(" and "))
}

/// Whether two texts are the same value. Brokers normalize numbers, booleans and lists, and Apache Kafka drops
/// the repeated entries of a list.
fn is_same(one: &String, other: &String) -> bool {
    let is_same_word = |one: &str, other: &str| match (one.parse::<i128>(), other.parse::<i128>()) {
        (Ok(one), Ok(other)) => one == other,
        _ if ["true", "false"].contains(&one.to_lowercase().as_str()) => one.eq_ignore_ascii_case(other),
        _ => one == other || one.parse::<f64>().is_ok_and(|one| other.parse() == Ok(one)),
    };
    let [one, other] = [one, other].map(|text| {
        let mut seen = SortedSet::new();
        Vec::from_iter(text.split(',').map(str::trim).filter(|word| seen.insert(*word)))
    });
    one.len() == other.len() && one.into_iter().zip(other).all(|(one, other)| is_same_word(one, other))
}

fn alterations<T: Clone>(
    from: Option<&SortedMap<String, T>>,
    to: &SortedMap<String, T>,
    is_same: fn(&T, &T) -> bool,
) -> Option<Vec<Alteration<T>>> {
    let names: SortedSet<&String> = from.into_iter().flat_map(SortedMap::keys).chain(to.keys()).collect();
    let changed =
        names.into_iter().filter_map(|name| match (from.and_then(|it| it.get(name)), to.get(name)) {
            (Some(from), Some(to)) if is_same(from, to) => None,
            (from, to) => Some(Alteration { name: name.clone(), from: from.cloned(), to: to.cloned() }),
        });
    Some(Vec::from_iter(changed)).filter(|it| !it.is_empty())
}

fn settings_change(resource: Resource, from: Option<&Settings>, to: &Settings) -> Option<Change> {
    alterations(from, to, is_same).map(|all| Change::AlterSettings(resource, all))
}

fn quotas_change(entity: &Entity, from: Option<&Quotas>, to: &Quotas) -> Option<Change> {
    alterations(from, to, f64::eq).map(|all| Change::AlterQuotas(entity.clone(), all))
}

struct Planner<'a> {
    file: &'a Declaration,
    cluster: &'a Resources,
    plan: Plan,
    mistakes: Vec<Mistake>,
}

/// Compares a file with a cluster. A password can't be compared, so only missing ones are set, or all with `sets_passwords`.
///
/// # Errors
/// The entries that are invalid, or that ask for an impossible change.
pub fn plan(file: &Declaration, cluster: &Resources, sets_passwords: bool) -> Result<Plan, Vec<Mistake>> {
    let mut planner = Planner { file, cluster, plan: Plan::default(), mistakes: Vec::new() };
    planner.topics();
    planner.groups();
    planner.quotas();
    planner.users(sets_passwords);
    planner.acls();
    planner.mistakes.order_by_key(|it| it.line);
    planner.mistakes.dedup();
    if planner.mistakes.is_empty() { Ok(planner.plan) } else { Err(planner.mistakes) }
}

impl Planner<'_> {
    fn add(&mut self, line: usize, changes: impl IntoIterator<Item = Change>) {
        self.plan.changes.extend(changes.into_iter().map(|value| Lined { line, value }));
    }

    fn topics(&mut self) {
        let mut spellings = SortedMap::new();
        for (name, &Lined { line, value: ref wanted }) in &self.file.topics {
            let Some(has) = self.cluster.topics.get(name) else {
                let twin = spellings.insert(name.replace('.', "_"), name);
                let mistake = twin.map(|twin| {
                    format!("topic {name} collides with {twin}, because . and _ count as the same")
                });
                let mistake =
                    is_internal_topic(name).then(|| format!("the cluster creates {name} itself")).or(mistake);
                self.mistakes.extend(mistake.map(|value| Lined { line, value }));
                self.add(line, [Change::CreateTopic(name.clone(), wanted.clone())]);
                continue;
            };
            match has.partitions.zip(wanted.partitions) {
                Some((from, to)) if from < to => {
                    let is_compacted =
                        has.settings.get("cleanup.policy").is_some_and(|it| it.contains("compact"));
                    self.add(line, [Change::AddPartitions { topic: name.clone(), from, to, is_compacted }]);
                }
                Some((from, to)) if from > to => {
                    let value =
                        format!("topic {name} has {from} partitions, and partitions can't be removed");
                    self.mistakes.push(Lined { line, value });
                }
                _ => {}
            }
            let replicas = wanted.replicas.filter(|to| Some(*to) != has.replicas);
            self.add(
                line,
                replicas.map(|to| Change::SetReplicas { topic: name.clone(), from: has.replicas, to }),
            );
            self.add(
                line,
                settings_change(Resource::Topic(name.clone()), Some(&has.settings), &wanted.settings),
            );
        }
        let is_kept = |name: &String| {
            self.file.topics.contains_key(name)
                || self.file.unmanaged_topics.iter().any(|it| name.starts_with(it))
        };
        let others = self.cluster.topics.keys().filter(|name| !is_kept(name));
        self.plan.deletions.extend(others.cloned().map(Change::DeleteTopic));
    }

    fn groups(&mut self) {
        for (name, wanted) in &self.file.groups {
            self.add(
                wanted.line,
                settings_change(Resource::Group(name.clone()), self.cluster.groups.get(name), &wanted.value),
            );
        }
        for (name, has) in self.cluster.groups.iter().filter(|it| !self.file.groups.contains_key(it.0)) {
            self.plan.deletions.extend(settings_change(
                Resource::Group(name.clone()),
                Some(has),
                &Settings::new(),
            ));
        }
    }

    fn quotas(&mut self) {
        let mut lines = SortedMap::new();
        for &Lined { line, value: (ref entity, ref wanted) } in &self.file.quotas {
            let tidy = quotas::tidied(entity.clone());
            if tidy != *entity && !self.cluster.quotas.contains_key(entity) {
                self.mistakes.push(Lined {
                    line,
                    value: format!("{UNTIDY}; did you mean the {}?", entity_text(&tidy)),
                });
            }
            self.add(line, quotas_change(entity, self.cluster.quotas.get(entity), wanted));
            if let Some(first) = lines.insert(entity.clone(), line) {
                self.mistakes.push(Lined {
                    line,
                    value: format!("the {} are already on line {first}", entity_text(entity)),
                });
            }
        }
        for (entity, has) in self.cluster.quotas.iter().filter(|it| !lines.contains_key(it.0)) {
            self.plan.deletions.extend(quotas_change(entity, Some(has), &Quotas::new()));
        }
    }

    fn users(&mut self, sets_passwords: bool) {
        for (user, wanted) in &self.file.users {
            let tidy = quotas::tidied_user(user);
            if tidy != user && !self.cluster.users.contains_key(user) {
                let value = format!("{UNTIDY}; did you mean {tidy}?");
                self.mistakes.push(Lined { line: wanted.line, value });
            }
            let has = self.cluster.users.get(user).filter(|_| !sets_passwords);
            let missing = wanted.value.0.iter().filter(|it| has.is_none_or(|has| !has.contains(*it)));
            self.add(
                wanted.line,
                missing.map(|mechanism| Change::SetPassword { user: user.clone(), mechanism }),
            );
        }
        for (user, has) in &self.cluster.users {
            let wanted = self.file.users.get(user);
            let others = has.iter().filter(|it| wanted.is_none_or(|wanted| !wanted.value.0.contains(*it)));
            self.plan
                .deletions
                .extend(others.map(|mechanism| Change::RemovePassword { user: user.clone(), mechanism }));
        }
    }

    /// Deny ACLs are added first and removed last, so that nobody gains access while the changes are applied.
    fn acls(&mut self) {
        let (has, mut wanted) = (&self.cluster.acls, SortedMap::new());
        for &Lined { line, value: ref acl } in &self.file.acls {
            // An ACL that exists may stay, even if it can never match.
            match if has.contains(acl) { Ok(acl.clone()) } else { acl.clone().tidied() } {
                Ok(tidy) if tidy == *acl => _ = wanted.insert(tidy, line),
                Ok(tidy) => self.mistakes.push(Lined {
                    line,
                    value: format!("{UNTIDY}; did you mean {} and {}?", tidy.principal, tidy.pattern.name),
                }),
                Err(value) => self.mistakes.push(Lined { line, value }),
            }
        }
        for permission in [Permission::Deny, Permission::Allow].map(Permission::code) {
            for (acl, line) in
                wanted.iter().filter(|(acl, _)| acl.permission == permission && !has.contains(acl))
            {
                self.add(*line, [Change::AddAcl(acl.clone())]);
            }
        }
        let mut others = Vec::from_iter(has.iter().filter(|acl| !wanted.contains_key(acl)).cloned());
        others.order_by_key(|acl| acl.permission == Permission::Deny.code());
        self.plan.deletions.extend(others.into_iter().map(Change::RemoveAcl));
    }
}
