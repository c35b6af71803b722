//! Which ACLs a mirror keeps here: the source's, as far as they concern what it copies
//! (`docs/internals/design/mirrors.md`).

use crate::coverage::{ACLS, REVOKED_ACLS};
use crate::{Findings, Selection, SourceView};
use ringlog_admin::acls::{Acl, Pattern};
use ringlog_base::limits::ACLS_PER_METADATA_ENTRY;
use ringlog_base::{SortedSet, plural};
use ringlog_cluster::{ClusterState, Mirror, is_internal_topic};
use ringlog_security::acl::{
    AclBinding, AclFilter, AclHost, AclOperation, PatternType, Permission, ResourceType,
};
use ringlog_wire::Str;

/// The resources that applications use. Rights on the cluster would make the source's administrators administrators here.
const COPIED: [ResourceType; 3] = [ResourceType::Topic, ResourceType::Group, ResourceType::TransactionalId];

/// Converts the source's ACLs. `None` if one that denies access can't be converted, because the others would then allow
/// more than at the source.
pub fn convert(source: &[Acl], findings: &mut Findings) -> Option<SortedSet<AclBinding>> {
    let (mut acls, mut is_safe) = (SortedSet::new(), true);
    for acl in source {
        let resource = ResourceType::from_code(acl.pattern.resource_type)
            .filter(|it| COPIED.contains(it) && acl.principal.starts_with("User:"));
        match resource.map(|resource| binding(resource, acl)) {
            None => findings.note(
                ACLS,
                format!(
                    "only those of users on topics, groups and transactional IDs are copied, not \"{}\"",
                    acl.text()
                ),
            ),
            Some(Some(binding)) => _ = acls.insert(binding),
            Some(None) if acl.permission == Permission::Allow.code() => {
                findings.left_out(format!("ACL {}", acl.text()), "it isn't valid here");
            }
            Some(None) => {
                findings
                    .left_out(ACLS, format!("none is copied, because \"{}\" isn't valid here", acl.text()));
                is_safe = false;
            }
        }
    }
    is_safe.then_some(acls)
}

fn binding(resource: ResourceType, acl: &Acl) -> Option<AclBinding> {
    AclBinding::check_names(resource, &acl.pattern.name, &acl.principal).ok()?;
    Some(AclBinding {
        resource,
        pattern: PatternType::from_code(acl.pattern.pattern_type)?,
        name: acl.pattern.name.as_str().into(),
        principal: acl.principal.as_str().into(),
        host: AclHost::parse(acl.host.as_str().into()).ok()?,
        operation: AclOperation::from_code(acl.operation)?,
        permission: Permission::from_code(acl.permission)?,
    })
}

/// The ACLs that follow the source, in the words of the commands. After the promotion they are this cluster's own.
#[must_use]
pub fn copied(cluster: &ClusterState, mirror: &Mirror) -> Vec<Str> {
    if !cluster.topics_of_mirror(&mirror.name).any(|(_, it)| it.phase.follows_source()) {
        return Vec::new();
    }
    let words = |it: &AclBinding| {
        let pattern = Pattern {
            resource_type: it.resource.code(),
            name: it.name.to_string(),
            pattern_type: it.pattern.code(),
        };
        let (operation, permission) = (it.operation.code(), it.permission.code());
        let (principal, host) = (it.principal.to_string(), it.host.text().to_string());
        Acl { principal, pattern, operation, permission, host }.text().into()
    };
    mirror.acls.iter().map(words).collect()
}

/// Whether a mirror may remove the `count` ACLs that its source no longer lists. A source that has lost its metadata lists
/// no ACL either, so it must still have every copied topic. One topic isn't enough, because clients create new topics in an
/// empty source, and the mirror copies them.
pub fn may_remove(
    cluster: &ClusterState,
    mirror: &str,
    source: &SourceView,
    count: usize,
    findings: &mut Findings,
) -> bool {
    let mut copies = cluster.topics_of_mirror(mirror).filter(|(_, it)| it.phase.follows_source());
    let Some((missing, _)) = copies.find(|(topic, _)| source.topic(&topic.name, topic.id).is_err()) else {
        return true;
    };
    let text = format!(
        "this cluster keeps {} that the source no longer has, because the source also lacks topic {} and may have lost its \
         metadata; if it hasn't, use `ringlog acl remove`",
        plural(count, "ACL"),
        missing.name
    );
    findings.error(REVOKED_ACLS, text);
    false
}

/// The names to which an ACL applies. The wildcard is the empty prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Names {
    resource: ResourceType,
    start: Str,
    /// False for a prefix, which thus sorts before all names that it matches.
    is_exact: bool,
}

impl Names {
    fn of(acl: &AclBinding) -> Self {
        match (acl.pattern, acl.name.as_str()) {
            (PatternType::Literal, "*") => {
                Names { resource: acl.resource, start: Str::EMPTY, is_exact: false }
            }
            _ => Names {
                resource: acl.resource,
                start: acl.name.clone(),
                is_exact: acl.pattern == PatternType::Literal,
            },
        }
    }

    fn exactly(resource: ResourceType, name: &Str) -> Self {
        Names { resource, start: name.clone(), is_exact: true }
    }

    fn has(&self, other: &Names) -> bool {
        self == other
            || !self.is_exact && self.resource == other.resource && other.start.starts_with(&*self.start)
    }

    /// The members of `all` that these names cover.
    fn within<'a>(&'a self, all: &'a SortedSet<Names>) -> impl Iterator<Item = &'a Names> {
        all.range(self..).take_while(|it| self.has(it))
    }

    /// The wildcard and every prefix that covers these names.
    fn prefixes(&self) -> impl Iterator<Item = Names> {
        let starts = (0..=self.start.len()).filter_map(|end| self.start.get(..end));
        starts.map(|start| Names { start: start.into(), is_exact: false, ..*self })
    }

    fn meets(&self, all: &SortedSet<Names>) -> bool {
        self.within(all).next().is_some() || self.prefixes().any(|it| all.contains(&it))
    }

    fn put_into(&self, acl: &AclBinding) -> AclBinding {
        let (pattern, name) = match self {
            _ if self.start.is_empty() => (PatternType::Literal, "*".into()),
            Names { is_exact: true, .. } => (PatternType::Literal, self.start.clone()),
            _ => (PatternType::Prefixed, self.start.clone()),
        };
        AclBinding { pattern, name, ..acl.clone() }
    }
}

/// What this cluster has, from one mirror's point of view. Comparing it with a source can be slow, so it owns its data.
#[derive(Clone, Debug, Default)]
pub struct LocalAcls {
    /// The topics that follow the source, and those among them that were this cluster's before a reversal.
    copies: SortedSet<Names>,
    reversed: SortedSet<Names>,
    /// The topics whose copy has ended. This cluster's administrators decide who may use them.
    moved: SortedSet<Names>,
    /// The topics that aren't the mirror's.
    foreign: SortedSet<Names>,
    /// The mirror's ACLs, and all others.
    held: SortedSet<AclBinding>,
    others: SortedSet<AclBinding>,
    acls_max: usize,
}

impl LocalAcls {
    /// `planned` lists topics that don't exist here yet, but are to be treated as copies.
    #[must_use]
    pub fn of(cluster: &ClusterState, mirror: &str, planned: &[Str]) -> Self {
        let topic = |name: &Str| Names::exactly(ResourceType::Topic, name);
        let (copies, acls_max) =
            (planned.iter().map(topic).collect(), cluster.entries_max() * ACLS_PER_METADATA_ENTRY);
        let mut it = LocalAcls { copies, acls_max, ..LocalAcls::default() };
        for own in cluster.topics().filter(|it| !is_internal_topic(&it.name)) {
            let names = topic(&own.name);
            match cluster.mirrored(own.id).filter(|it| it.mirror.as_str() == mirror) {
                _ if it.copies.contains(&names) => {}
                Some(copy) if copy.phase.follows_source() => {
                    it.reversed.extend(cluster.reversal(own.id).map(|_| names.clone()));
                    it.copies.insert(names);
                }
                Some(_) => _ = it.moved.insert(names),
                None => _ = it.foreign.insert(names),
            }
        }
        it.others = cluster.acls().select(&AclFilter::default()).collect();
        if let Some(mirror) = cluster.mirror(mirror) {
            it.moved.extend(mirror.retired.iter().map(|(_, name)| topic(name)));
            it.held = mirror.acls.iter().filter(|acl| it.others.remove(*acl)).cloned().collect();
        }
        it
    }

    /// The mirror's ACLs that aren't among these.
    pub fn beyond<'a>(&'a self, wanted: &'a SortedSet<AclBinding>) -> impl Iterator<Item = &'a AclBinding> {
        self.held.difference(wanted)
    }

    /// The ACLs that the mirror should have. `groups` has the selected groups of the source. `None` if they are too many.
    pub fn wanted(
        &self,
        source: &SortedSet<AclBinding>,
        (selection, groups): (&Selection, &[Str]),
        findings: &mut Findings,
    ) -> Option<SortedSet<AclBinding>> {
        let claimed =
            self.others.difference(source).map(Names::of).filter(|it| !it.start.is_empty()).collect();
        let held: SortedSet<_> = self.held.iter().map(Names::of).collect();
        let known = groups.iter().map(|it| Names::exactly(ResourceType::Group, it));
        let mut own: SortedSet<_> =
            source.iter().map(Names::of).chain(held.iter().cloned()).chain(known).collect();
        own.retain(|it| is_selected(it, selection) && self.is_free(it, &claimed, held.contains(it)));
        own.extend(self.copies.iter().cloned());
        let mut wanted = SortedSet::new();
        for acl in source {
            wanted.extend(self.narrowed(acl, &own));
            if wanted.len() > self.acls_max {
                findings.left_out(ACLS, "there would be more of them than metadata.max.entries allows");
                return None;
            }
            let names = Names::of(acl);
            let is_of_interest =
                !names.is_exact || names.resource != ResourceType::Topic && is_selected(&names, selection);
            if is_of_interest && !wanted.contains(acl) && !self.others.contains(acl) {
                let why = "it has names that the mirror doesn't copy, or that are in use here";
                findings.note(ACLS, format!("\"{acl}\" is applied only to what is copied, because {why}"));
            }
        }
        self.protect_moved(source, &mut wanted, findings);
        self.find_unmatched(source, &wanted, findings);
        Some(wanted)
    }

    /// Whether none of these names can belong to a local application. The metadata doesn't list groups or transactional
    /// IDs, so these count as local if a local ACL names them.
    fn is_free(&self, names: &Names, claimed: &SortedSet<Names>, is_held: bool) -> bool {
        match names.resource {
            ResourceType::Topic => {
                !(names.meets(&self.foreign) || names.is_exact && names.meets(&self.moved))
            }
            _ => self.foreign.is_empty() || !names.start.is_empty() && (is_held || !names.meets(claimed)),
        }
    }

    /// Narrows an ACL to the mirror's own names. Allow and Deny are narrowed alike, so each name gets the same decision
    /// as at the source. A moved topic keeps the ACLs that it has, and gets no new ones.
    fn narrowed(&self, acl: &AclBinding, own: &SortedSet<Names>) -> Vec<AclBinding> {
        let (names, mut parts) = (Names::of(acl), Vec::<&Names>::new());
        for part in names.within(own) {
            let is_settled = || part.meets(&self.moved) && !self.held.contains(&part.put_into(acl));
            if !parts.last().is_some_and(|wider| wider.has(part)) && !is_settled() {
                parts.push(part);
            }
        }
        parts.into_iter().map(|it| it.put_into(acl)).collect()
    }

    /// Administrators fence a source by changing its ACLs, which must not lock out the clients that have moved here.
    fn protect_moved(
        &self,
        source: &SortedSet<AclBinding>,
        wanted: &mut SortedSet<AclBinding>,
        findings: &mut Findings,
    ) {
        let revoked: Vec<_> = self.held.difference(wanted).cloned().collect();
        for (acl, topic) in revoked
            .iter()
            .flat_map(|acl| Vec::from_iter(Names::of(acl).within(&self.moved).map(|it| (acl, it.clone()))))
        {
            let kept = topic.put_into(acl);
            if acl.permission == Permission::Allow
                && !topic.prefixes().chain([topic.clone()]).any(|it| source.contains(&it.put_into(acl)))
            {
                findings.left_out(
                    format!("ACL {kept}"),
                    "the source has revoked it, but it stays, because its topic has moved here",
                );
            }
            wanted.insert(kept);
        }
        let has_moved =
            |it: &&AclBinding| it.permission == Permission::Allow && Names::of(it).meets(&self.moved);
        let users: SortedSet<_> =
            self.held.iter().chain(&self.others).filter(has_moved).map(|it| &*it.principal).collect();
        let concerns = |it: &AclBinding, permission| {
            let is_user =
                users.contains(&*it.principal) || users.contains("User:*") || *it.principal == *"User:*";
            it.permission == permission && it.resource != ResourceType::Topic && is_user && !users.is_empty()
        };
        let why = "its user has topics that have moved here";
        for acl in revoked.into_iter().filter(|it| concerns(it, Permission::Allow)) {
            findings.left_out(
                format!("ACL {acl}"),
                format!("the source has revoked it, but it stays, because {why}"),
            );
            wanted.insert(acl);
        }
        let is_new = |it: &AclBinding| !self.held.contains(it) && !self.others.contains(it);
        for acl in wanted.extract_if(.., |it| concerns(it, Permission::Deny) && is_new(it)) {
            findings.left_out(format!("ACL {acl}"), format!("it isn't copied, because {why}"));
        }
    }

    /// Finds the rights on reversed topics that only this cluster grants. They may have been revoked before the reversal.
    fn find_unmatched(
        &self,
        source: &SortedSet<AclBinding>,
        wanted: &SortedSet<AclBinding>,
        findings: &mut Findings,
    ) {
        let concerns = |it: &AclBinding| match it.resource {
            ResourceType::Topic => Names::of(it).meets(&self.reversed),
            other => COPIED.contains(&other) && self.foreign.is_empty() && !self.reversed.is_empty(),
        };
        let grants = self
            .others
            .iter()
            .filter(|it| it.permission == Permission::Allow && it.principal.starts_with("User:"));
        for acl in grants.filter(|it| concerns(it) && !source.contains(it) && !wanted.contains(it)) {
            findings.left_out(
                format!("ACL {acl}"),
                "only this cluster has it, and the source may have revoked it",
            );
        }
    }
}

fn is_selected(names: &Names, selection: &Selection) -> bool {
    match (names.resource, names.is_exact) {
        (ResourceType::Topic, true) => selection.has_topic_name(&names.start),
        (ResourceType::Topic, false) => selection.has_all_topics_from(&names.start),
        (ResourceType::Group, true) => selection.has_group(&names.start),
        (ResourceType::Group, false) => selection.has_all_groups_from(&names.start),
        // A mirror has no rule for transactional IDs. Their wildcard is selected only if all topics are.
        _ => !names.start.is_empty() || selection.has_all_topics_from(""),
    }
}

#[cfg(test)]
mod tests;
