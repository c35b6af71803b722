//! The flags that describe ACLs: the ACLs to add, or the ACLs to list or remove.

use clap::Args;
use ringlog_admin::acls::{Acl, Pattern, code_of};
use ringlog_base::Order;
use ringlog_security::acl::{AclOperation, CLUSTER_NAME, PatternType, Permission, ResourceType};

/// The name of an ACL that applies to all resources of its type, and the host that stands for all hosts.
const WILDCARD: &str = "*";

/// Whether a pattern applies to all resources of the other pattern.
fn covers(pattern: &Pattern, other: &Pattern) -> bool {
    let covers_name = if pattern.pattern_type == PatternType::Prefixed.code() {
        other.name.starts_with(&pattern.name)
    } else {
        pattern.name == WILDCARD || pattern == other
    };
    pattern.resource_type == other.resource_type && covers_name
}

#[derive(Clone, Debug, Default, Args)]
pub struct AclFlags {
    /// A user. '*' stands for all users.
    #[arg(long, value_name = "NAME")]
    user: Vec<String>,
    /// A principal of any type, such as Console:local.
    #[arg(long, value_name = "TYPE:NAME")]
    principal: Vec<String>,
    /// Operations, separated by commas: read, write, create, delete, alter, describe, describe-configs, alter-configs,
    /// cluster-action, idempotent-write, create-tokens, describe-tokens, two-phase-commit, or all.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = parse_operation)]
    operation: Vec<AclOperation>,
    /// What a producer needs: write, describe and create on the topics; write and describe on the transactional IDs.
    #[arg(long, conflicts_with_all = ["operation", "deny"])]
    producer: bool,
    /// What a consumer needs: read and describe on the topics; read on the groups.
    #[arg(long, conflicts_with_all = ["operation", "deny"])]
    consumer: bool,
    /// ACLs that deny, instead of ACLs that allow.
    #[arg(long)]
    deny: bool,
    /// The IP address of the client. New ACLs are for all addresses by default.
    #[arg(long, value_name = "ADDRESS")]
    host: Vec<String>,
    /// A topic. '*' stands for all topics.
    #[arg(long, value_name = "NAME")]
    topic: Vec<String>,
    /// The topics whose names begin with this prefix.
    #[arg(long, value_name = "PREFIX")]
    topic_prefix: Vec<String>,
    /// A group. '*' stands for all groups.
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// The groups whose names begin with this prefix.
    #[arg(long, value_name = "PREFIX")]
    group_prefix: Vec<String>,
    /// A transactional ID. '*' stands for all transactional IDs.
    #[arg(long, value_name = "ID")]
    transactional_id: Vec<String>,
    /// The transactional IDs that begin with this prefix.
    #[arg(long, value_name = "PREFIX")]
    transactional_id_prefix: Vec<String>,
    /// The cluster itself.
    #[arg(long)]
    cluster: bool,
    /// A delegation token.
    #[arg(long, value_name = "ID")]
    delegation_token: Vec<String>,
    /// The principal whose delegation tokens may be created or described.
    #[arg(long, value_name = "TYPE:NAME")]
    token_owner: Vec<String>,
}

/// Accepts `describe-configs`, and also Kafka's spellings `DescribeConfigs` and `DESCRIBE_CONFIGS`.
fn parse_operation(text: &str) -> Result<AclOperation, String> {
    let code = code_of(text, AclOperation::from_code, AclOperation::name);
    code.and_then(AclOperation::from_code).ok_or_else(|| "--help lists the operations".to_owned())
}

impl AclFlags {
    fn principals(&self) -> Vec<String> {
        self.user.iter().map(|name| format!("User:{name}")).chain(self.principal.iter().cloned()).collect()
    }

    fn patterns(&self) -> Vec<Pattern> {
        use {PatternType::*, ResourceType::*};
        let cluster = Vec::from_iter(self.cluster.then(|| CLUSTER_NAME.to_owned()));
        let mut patterns = Vec::new();
        for (resource, kind, names) in [
            (Topic, Literal, &self.topic),
            (Topic, Prefixed, &self.topic_prefix),
            (Group, Literal, &self.group),
            (Group, Prefixed, &self.group_prefix),
            (TransactionalId, Literal, &self.transactional_id),
            (TransactionalId, Prefixed, &self.transactional_id_prefix),
            (Cluster, Literal, &cluster),
            (DelegationToken, Literal, &self.delegation_token),
            (User, Literal, &self.token_owner),
        ] {
            let (resource_type, pattern_type) = (resource.code(), kind.code());
            patterns.extend(names.iter().map(|name| Pattern {
                resource_type,
                name: name.clone(),
                pattern_type,
            }));
        }
        patterns
    }

    fn has_operations(&self) -> bool {
        self.producer || self.consumer || !self.operation.is_empty()
    }

    /// The codes of the operations that the flags name for a type of resource.
    fn operations(&self, resource_type: i8) -> Vec<i8> {
        use AclOperation::{Create, Describe, Read, Write};
        let (producer, consumer): (&[_], &[_]) = match ResourceType::from_code(resource_type) {
            Some(ResourceType::Topic) => (&[Write, Describe, Create], &[Read, Describe]),
            Some(ResourceType::Group) => (&[], &[Read]),
            Some(ResourceType::TransactionalId) => (&[Write, Describe], &[]),
            _ => (&[], &[]),
        };
        let roles =
            producer.iter().filter(|_| self.producer).chain(consumer.iter().filter(|_| self.consumer));
        roles.chain(&self.operation).map(|operation| operation.code()).collect()
    }

    fn permission(&self) -> i8 {
        if self.deny { Permission::Deny } else { Permission::Allow }.code()
    }

    /// The ACLs that `acl add` creates, or what the flags lack.
    pub(super) fn new_acls(&self) -> Result<Vec<Acl>, &'static str> {
        let (principals, patterns) = (self.principals(), self.patterns());
        let has = |kind: ResourceType| patterns.iter().any(|pattern| pattern.resource_type == kind.code());
        let is_address = |host: &String| {
            host == WILDCARD
                || host.split('/').next().is_some_and(|it| it.parse::<std::net::IpAddr>().is_ok())
        };
        let mistakes = [
            (principals.is_empty(), "name a --user or a --principal"),
            (!self.has_operations(), "name an --operation, or use --producer or --consumer"),
            (patterns.is_empty(), "name a resource, for example with --topic, --group or --cluster"),
            (self.operation.is_empty() && !has(ResourceType::Topic), "name a --topic or a --topic-prefix"),
            (self.consumer && !has(ResourceType::Group), "a consumer needs a --group or a --group-prefix"),
            (
                patterns.iter().any(|pattern| self.operations(pattern.resource_type).is_empty()),
                "--producer is for topics and transactional IDs, and --consumer for topics and groups",
            ),
            // The broker would accept the following ACLs, but they would never match. A deny ACL would then fail open.
            (self.user.iter().any(|name| name.starts_with("User:")), "--user takes the name without User:"),
            (
                !self.host.iter().all(is_address),
                "--host takes an IP address or a range such as 10.0.0.0/8, not a name",
            ),
            (
                self.topic.iter().any(|name| name != WILDCARD && name.contains(WILDCARD))
                    || self.topic_prefix.iter().any(|prefix| prefix.contains(WILDCARD)),
                "'*' only stands for all topics; for some, use --topic-prefix without it",
            ),
        ];
        if let Some((_, mistake)) = mistakes.into_iter().find(|(applies, _)| *applies) {
            return Err(mistake);
        }
        let hosts = if self.host.is_empty() { vec![WILDCARD.to_owned()] } else { self.host.clone() };
        let mut acls = Vec::new();
        for (principal, host) in principals.iter().flat_map(|it| hosts.iter().map(move |host| (it, host))) {
            for pattern in &patterns {
                acls.extend(self.operations(pattern.resource_type).into_iter().map(|operation| Acl {
                    principal: principal.clone(),
                    pattern: pattern.clone(),
                    operation,
                    permission: self.permission(),
                    host: host.clone(),
                }));
            }
        }
        acls.order();
        acls.dedup();
        Ok(acls)
    }

    /// Keeps the ACLs that apply to what the flags name, also through a wildcard or a prefix.
    pub(super) fn keep_applying(&self, acls: &mut Vec<Acl>) {
        let (principals, patterns) = (self.principals(), self.patterns());
        acls.retain(|acl| {
            let is_for_all = |name: &String| acl.principal == "User:*" && name.starts_with("User:");
            let has_operation = acl.operation == AclOperation::All.code() || self.names_operation(acl);
            (principals.is_empty()
                || principals.iter().any(|name| *name == acl.principal || is_for_all(name)))
                && (patterns.is_empty() || patterns.iter().any(|pattern| covers(&acl.pattern, pattern)))
                && (self.host.is_empty() || acl.host == WILDCARD || self.host.contains(&acl.host))
                && (!self.deny || acl.permission == self.permission())
                && has_operation
        });
    }

    /// Keeps the ACLs that have exactly what the flags name. An ACL that denies is kept only with `--deny`, because its
    /// removal grants rights.
    pub(super) fn keep_named(&self, acls: &mut Vec<Acl>) {
        let (principals, patterns) = (self.principals(), self.patterns());
        acls.retain(|acl| {
            (principals.is_empty() || principals.contains(&acl.principal))
                && (patterns.is_empty() || patterns.contains(&acl.pattern))
                && (self.host.is_empty() || self.host.contains(&acl.host))
                && acl.permission == self.permission()
                && self.names_operation(acl)
        });
    }

    fn names_operation(&self, acl: &Acl) -> bool {
        !self.has_operations() || self.operations(acl.pattern.resource_type).contains(&acl.operation)
    }

    /// Whether the flags name neither a principal nor a resource.
    pub(super) fn is_unspecific(&self) -> bool {
        self.principals().is_empty() && self.patterns().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::FromArgMatches as _;

    fn flags(line: &str) -> AclFlags {
        let command = AclFlags::augment_args(clap::Command::new("acl").no_binary_name(true));
        AclFlags::from_arg_matches(&command.try_get_matches_from(line.split(' ')).unwrap()).unwrap()
    }

    fn texts(acls: &[Acl]) -> Vec<String> {
        acls.iter().map(|acl| acl.words().join(" ")).collect()
    }

    #[test]
    fn shortcuts_give_what_the_role_needs() {
        let acls = flags("--user a --consumer --topic t --group-prefix g-").new_acls().unwrap();
        let expected = [
            "User:a allow read topic t literal *",
            "User:a allow describe topic t literal *",
            "User:a allow read group g- prefixed *",
        ];
        assert_eq!(texts(&acls), expected);
        assert_eq!(flags("--user a --producer --topic t --transactional-id x").new_acls().unwrap().len(), 5);
        for wrong in
            ["--user a --consumer --topic t", "--user a --producer --topic t --cluster", "--user a --cluster"]
        {
            assert!(flags(wrong).new_acls().is_err(), "{wrong}");
        }
    }

    #[test]
    fn acls_that_could_never_match_are_refused() {
        let is_valid =
            |more| flags(&format!("--deny --operation read --user a --topic * {more}")).new_acls().is_ok();
        assert_eq!(["--host 10.0.0.0/8", "--host ::1"].map(is_valid), [true; 2]);
        let wrong = ["--user User:b", "--host example.com", "--topic ord*", "--topic-prefix ord*"];
        assert_eq!(wrong.map(is_valid), [false; 4]);
    }

    #[test]
    fn lists_have_all_that_apply_and_removals_only_what_is_named() {
        let added = [
            "--user a --operation Read --topic orders --topic * --topic-prefix or --topic other --group orders",
            "--user * --operation DESCRIBE_CONFIGS --topic orders",
            "--user a --operation write --topic orders --deny",
        ];
        let all: Vec<Acl> = added.iter().flat_map(|line| flags(line).new_acls().unwrap()).collect();
        let (mut listed, mut removed, named) = (all.clone(), all, flags("--user a --topic orders"));
        named.keep_applying(&mut listed);
        assert_eq!(listed.len(), 5, "{:?}", texts(&listed));
        named.keep_named(&mut removed);
        assert_eq!(texts(&removed), ["User:a allow read topic orders literal *"]);
    }
}
