//! All ACLs of the cluster, indexed for fast authorization of requests.

use super::binding::{ALL_NAMES, AclBinding, AclFilter};
use super::host::AclHost;
use super::types::{AclOperation, PatternType, Permission, ResourceType};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_wire::Str;
use std::iter;
use std::ops::Bound::{Excluded, Included, Unbounded};

/// A set of ACLs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AclIndex {
    by_type: SortedMap<ResourceType, TypeAcls>,
    len: usize,
}

/// The ACLs for one type of resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TypeAcls {
    /// The rules, by principal. A request needs only the rules for its own principal and for the wildcard.
    pub(super) by_principal: SortedMap<Str, Patterns<AclRules>>,
    /// The number of ACLs with each pattern.
    pub(super) numbers: Patterns<usize>,
}

/// The rules of one principal for one pattern. They are boxed because a map has room for at least four, and most
/// sets have one or two.
pub(super) type AclRules = SortedSet<Box<AclRule>>;

/// The part of an ACL that remains when its principal and resource pattern are used as index keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AclRule {
    pub(super) permission: Permission,
    pub(super) operation: AclOperation,
    pub(super) host: AclHost,
}

impl AclIndex {
    /// Adds an ACL. Returns whether it is new.
    pub fn insert(&mut self, acl: &AclBinding) -> bool {
        let is_new = self.change(acl, |rules, rule| rules.insert(Box::new(rule)), |number| number + 1);
        self.len += usize::from(is_new);
        is_new
    }

    /// Removes an ACL. Returns whether it was there.
    pub fn remove(&mut self, acl: &AclBinding) -> bool {
        let was_there = self.change(acl, |rules, rule| rules.remove(&rule), |number| number - 1);
        self.len -= usize::from(was_there);
        was_there
    }

    fn change(
        &mut self,
        acl: &AclBinding,
        edit: impl FnOnce(&mut AclRules, AclRule) -> bool,
        count: impl FnOnce(usize) -> usize,
    ) -> bool {
        let AclBinding { resource, pattern, name, principal, host, operation, permission } = acl;
        let rule = AclRule { permission: *permission, operation: *operation, host: host.clone() };
        update(&mut self.by_type, resource, |acls| {
            let changed = update(&mut acls.by_principal, principal, |patterns| {
                update(patterns.of_type_mut(*pattern), name, |rules| edit(rules, rule))
            });
            if changed {
                update(acls.numbers.of_type_mut(*pattern), name, |number| *number = count(*number));
            }
            changed
        })
    }

    #[must_use]
    pub fn contains(&self, acl: &AclBinding) -> bool {
        let rule = AclRule { permission: acl.permission, operation: acl.operation, host: acl.host.clone() };
        let patterns = self.of_type(acl.resource).and_then(|acls| acls.by_principal.get(&acl.principal));
        let rules = patterns.and_then(|patterns| patterns.of_type(acl.pattern).get(&acl.name));
        rules.is_some_and(|rules| rules.contains(&rule))
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn of_type(&self, resource: ResourceType) -> Option<&TypeAcls> {
        self.by_type.get(&resource)
    }

    /// The ACLs that a filter selects.
    pub fn select<'a>(&'a self, filter: &'a AclFilter) -> impl Iterator<Item = AclBinding> + 'a {
        let principals = match filter.principal.as_deref() {
            Some(principal) => (Included(principal), Included(principal)),
            None => (Unbounded, Unbounded),
        };
        let types =
            self.by_type.iter().filter(|(resource, _)| filter.resource.is_none_or(|only| only == **resource));
        types.flat_map(move |(resource, acls)| {
            let principals = acls.by_principal.range::<str, _>(principals);
            principals.flat_map(move |(principal, patterns)| {
                // Only the ACLs that the filter selects are copied.
                let selected =
                    patterns.iter().filter(|(pattern, name, _)| filter.selects_pattern(*pattern, name));
                selected.flat_map(move |(pattern, name, rules)| {
                    let rules = rules.iter().map(Box::as_ref).filter(|rule| filter.selects_rule(rule));
                    rules.map(move |AclRule { permission, operation, host }| AclBinding {
                        resource: *resource,
                        pattern,
                        name: name.clone(),
                        principal: principal.clone(),
                        host: host.clone(),
                        operation: *operation,
                        permission: *permission,
                    })
                })
            })
        })
    }
}

/// Changes the value of a key. A key whose value becomes the default is removed, so that indexes with the same ACLs are
/// equal.
fn update<K: Clone + Ord, V: Default + PartialEq, R>(
    map: &mut SortedMap<K, V>,
    key: &K,
    edit: impl FnOnce(&mut V) -> R,
) -> R {
    let value = map.entry(key.clone()).or_default();
    let result = edit(value);
    if *value == V::default() {
        map.remove(key);
    }
    result
}

/// A map from ACL resource patterns, literal or prefixed, to values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Patterns<T> {
    literal: SortedMap<Str, T>,
    prefixed: SortedMap<Str, T>,
}

impl<T> Patterns<T> {
    fn of_type(&self, pattern: PatternType) -> &SortedMap<Str, T> {
        match pattern {
            PatternType::Literal => &self.literal,
            PatternType::Prefixed => &self.prefixed,
        }
    }

    fn of_type_mut(&mut self, pattern: PatternType) -> &mut SortedMap<Str, T> {
        match pattern {
            PatternType::Literal => &mut self.literal,
            PatternType::Prefixed => &mut self.prefixed,
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (PatternType, &Str, &T)> {
        [PatternType::Literal, PatternType::Prefixed]
            .into_iter()
            .flat_map(|pattern| self.of_type(pattern).iter().map(move |(name, value)| (pattern, name, value)))
    }

    /// The value stored for the wildcard resource name `*`.
    pub(super) fn all_names(&self) -> Option<&T> {
        self.literal.get(ALL_NAMES)
    }

    pub(super) fn literal(&self, name: &str) -> Option<&T> {
        self.literal.get(name)
    }

    /// The values of all patterns that apply to a resource.
    pub(super) fn matching<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a T> {
        self.literal(name).into_iter().chain(self.all_names()).chain(self.prefixes(name))
    }

    /// The values of all prefixed patterns that match `name`, longest prefix first.
    pub(super) fn prefixes<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a T> {
        let mut end = Included(name);
        iter::from_fn(move || {
            loop {
                let (prefix, value) = self.prefixed.range::<str, _>((Unbounded, end)).next_back()?;
                let prefix = prefix.as_str();
                if name.starts_with(prefix) {
                    end = Excluded(prefix);
                    return Some(value);
                }
                // A pattern that sorts earlier can match only if it is no longer than the common prefix of this pattern
                // and the name.
                let shared = name.bytes().zip(prefix.bytes()).take_while(|(a, b)| a == b).count();
                if shared == 0 && !self.prefixed.first_key_value()?.0.is_empty() {
                    return None;
                }
                end = Included(&name[..name.floor_char_boundary(shared)]);
            }
        })
    }
}
