use super::*;
use crate::Principal;
use ringlog_base::random::Random;
use ringlog_conf::AuthorizerSettings;

fn acl(resource: ResourceType, name: &str, principal: &str) -> AclBinding {
    AclBinding {
        resource,
        pattern: PatternType::Literal,
        name: name.into(),
        principal: principal.into(),
        host: AclHost::parse("*".into()).expect("it is valid"),
        operation: AclOperation::Write,
        permission: Permission::Allow,
    }
}

fn pick<T: Copy>(random: &mut Random, all: &[T]) -> T {
    all[usize::try_from(random.below(all.len() as u64)).expect("small")]
}

const NAMES: [&str; 12] = ["a", "ab", "abc", "abd", "b", "ba", "h", "hardcode", "*", "é", "éa", "ê"];
const CLIENTS: [&str; 4] = ["10.0.0.1", "10.0.0.3", "11.0.0.1", "::1"];
/// The tests use only a few operations, so that implied permissions often matter.
const OPERATIONS: [AclOperation; 6] = [
    AclOperation::Read,
    AclOperation::Write,
    AclOperation::Create,
    AclOperation::Describe,
    AclOperation::AlterConfigs,
    AclOperation::DescribeConfigs,
];

fn random_acl(random: &mut Random) -> AclBinding {
    let hosts = ["*", "*", "10.0.0.1", "10.0.0.0/31", "10.0.0.0/8", "::1", "localhost"];
    let operation = if random.chance(20) { AclOperation::All } else { pick(random, &OPERATIONS) };
    AclBinding {
        resource: pick(random, &[ResourceType::Topic, ResourceType::Topic, ResourceType::Group]),
        pattern: pick(random, &[PatternType::Literal, PatternType::Prefixed]),
        name: pick(random, &NAMES).into(),
        principal: pick(random, &["User:x", "User:x", "User:y", "User:*", "Group:x"]).into(),
        host: AclHost::parse(pick(random, &hosts).into()).expect("it is valid"),
        operation,
        permission: if random.chance(30) { Permission::Deny } else { Permission::Allow },
    }
}

/// A reference implementation: a plain list of ACLs, evaluated literally by Kafka's rules.
struct Oracle {
    acls: Vec<AclBinding>,
    allow_without_acls: bool,
}

impl Oracle {
    fn applies_to(acl: &AclBinding, resource: ResourceType, name: &str) -> bool {
        let same_name = match acl.pattern {
            PatternType::Literal => acl.name == name || acl.name == "*",
            PatternType::Prefixed => name.starts_with(acl.name.as_str()),
        };
        acl.resource == resource && same_name
    }

    fn concerns(acl: &AclBinding, user: &str, host: &str) -> bool {
        let hosts: &[&str] = match acl.host.text().as_str() {
            "*" => &CLIENTS,
            "10.0.0.0/31" => &["10.0.0.1"],
            "10.0.0.0/8" => &["10.0.0.1", "10.0.0.3"],
            text => &[text],
        };
        (acl.principal == user || acl.principal == "User:*") && hosts.contains(&host)
    }

    fn allows(
        &self,
        user: &str,
        host: &str,
        operation: AclOperation,
        resource: ResourceType,
        name: &str,
    ) -> bool {
        use AclOperation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        if user == "User:root" {
            return true;
        }
        let about: Vec<_> = self.acls.iter().filter(|acl| Oracle::applies_to(acl, resource, name)).collect();
        if about.is_empty() {
            return self.allow_without_acls;
        }
        let has = |permission: Permission, operations: &[AclOperation]| {
            about.iter().any(|acl| {
                acl.permission == permission
                    && operations.contains(&acl.operation)
                    && Oracle::concerns(acl, user, host)
            })
        };
        let sufficient: &[AclOperation] = match operation {
            Describe => &[All, Describe, Read, Write, Delete, Alter],
            DescribeConfigs => &[All, DescribeConfigs, AlterConfigs],
            _ => &[All, operation],
        };
        !has(Permission::Deny, &[All, operation]) && has(Permission::Allow, sufficient)
    }
}

#[test]
fn the_authorizer_agrees_with_kafkas_rules_for_a_plain_list() {
    let mut random = Random::new(290);
    let mut allowed = 0;
    for _ in 0..3000 {
        let allow_without_acls = random.chance(30);
        let super_users = vec!["User:root".to_owned()];
        let settings = AuthorizerSettings { super_users, allow_without_acls };
        let mut oracle = Oracle { acls: Vec::new(), allow_without_acls };
        let mut index = AclIndex::default();
        for _ in 0..random.below(12) {
            let acl = random_acl(&mut random);
            let known = oracle.acls.iter().position(|known| *known == acl);
            assert_eq!(index.contains(&acl), known.is_some());
            if let Some(at) = known {
                assert!(index.remove(&acl) && !index.remove(&acl));
                oracle.acls.remove(at);
            } else {
                assert!(index.insert(&acl) && !index.insert(&acl));
                oracle.acls.push(acl);
            }
        }
        for _ in 0..10 {
            let user = pick(&mut random, &["x", "x", "y", "z", "root"]);
            let (host, operation) = (pick(&mut random, &CLIENTS), pick(&mut random, &OPERATIONS));
            let resource = pick(&mut random, &[ResourceType::Topic, ResourceType::Group]);
            let name = pick(&mut random, &NAMES);
            let principal = Principal::user(user);
            let authorizer = Authorizer { settings: &settings, acls: &index, principal: &principal, host };
            let expected = oracle.allows(principal.as_str(), host, operation, resource, name);
            let asked = (operation, resource, name);
            assert_eq!(authorizer.allows(operation, resource, name), expected, "{authorizer:?} {asked:?}");
            allowed += usize::from(expected);
        }
    }
    assert!((5_000..25_000).contains(&allowed), "both answers occur often: {allowed}");
}

#[test]
fn permission_for_any_topic_is_enough_unless_it_is_denied_too() {
    let settings =
        AuthorizerSettings { super_users: vec!["User:root".to_owned()], allow_without_acls: false };
    let topic = |name: &str| acl(ResourceType::Topic, name, "User:x");
    let prefixed = |acl: AclBinding| AclBinding { pattern: PatternType::Prefixed, ..acl };
    let deny = |acl: AclBinding| AclBinding { permission: Permission::Deny, ..acl };
    let everybody = |acl: AclBinding| AclBinding { principal: "User:*".into(), ..acl };
    for (acls, expected) in [
        (vec![], false),
        (vec![topic("t")], true),
        (vec![prefixed(topic("t"))], true),
        (vec![everybody(topic("t"))], true),
        (vec![acl(ResourceType::Topic, "t", "User:y")], false),
        (vec![acl(ResourceType::Group, "t", "User:x")], false),
        (vec![topic("t"), everybody(deny(topic("*")))], false),
        (vec![topic("t"), deny(topic("t"))], false),
        (vec![topic("t"), topic("u"), deny(topic("t"))], true),
        (vec![topic("tt"), everybody(deny(prefixed(topic("t"))))], false),
        (vec![prefixed(topic("t")), deny(topic("t"))], true),
        (vec![prefixed(topic("t")), deny(prefixed(topic("tt")))], true),
        (vec![topic("*"), deny(prefixed(topic("hard")))], true),
    ] {
        let mut index = AclIndex::default();
        acls.iter().for_each(|acl| assert!(index.insert(acl)));
        let may = |user| {
            let principal = Principal::user(user);
            let authorizer =
                Authorizer { settings: &settings, acls: &index, principal: &principal, host: "::1" };
            authorizer.allows_any(AclOperation::Write, ResourceType::Topic)
        };
        assert_eq!((may("x"), may("root")), (expected, true), "{acls:?}");
    }
}

#[test]
fn an_index_without_acls_is_like_a_new_one() {
    let mut random = Random::new(1);
    let acls: Vec<_> = (0..500).map(|_| random_acl(&mut random)).collect();
    let mut index = AclIndex::default();
    let new = acls.iter().filter(|acl| index.insert(acl)).count();
    assert_eq!((index.len(), index.select(&AclFilter::default()).count()), (new, new));
    for acl in &acls {
        index.remove(acl);
    }
    assert_eq!(index, AclIndex::default());
}

#[test]
fn filters_select_by_every_field() {
    let literal = acl(ResourceType::Topic, "ab", "User:x");
    let acls = [
        literal.clone(),
        AclBinding { name: "*".into(), ..literal.clone() },
        AclBinding { pattern: PatternType::Prefixed, name: "a".into(), ..literal.clone() },
        AclBinding { pattern: PatternType::Prefixed, ..literal.clone() },
        AclBinding { resource: ResourceType::Group, principal: "User:y".into(), ..literal.clone() },
        AclBinding { host: AclHost::parse("10.0.0.0/8".into()).unwrap(), ..literal.clone() },
        AclBinding { operation: AclOperation::Read, permission: Permission::Deny, ..literal },
    ];
    let mut index = AclIndex::default();
    acls.iter().for_each(|acl| assert!(index.insert(acl)));
    let select = |filter: AclFilter| {
        let found: Vec<_> = index.select(&filter).collect();
        (0..acls.len()).filter(|at| found.contains(&acls[*at])).collect::<Vec<_>>()
    };
    let all = AclFilter::default;
    let named = |pattern, name: &str| AclFilter { pattern, name: Some(name.into()), ..all() };
    let topic = |filter| AclFilter { resource: Some(ResourceType::Topic), ..filter };
    assert_eq!(select(all()), [0, 1, 2, 3, 4, 5, 6]);
    assert_eq!(select(named(PatternFilter::Any, "ab")), [0, 3, 4, 5, 6]);
    assert_eq!(select(topic(named(PatternFilter::Match, "ab"))), [0, 1, 2, 3, 5, 6]);
    assert_eq!(select(named(PatternFilter::Match, "ac")), [1, 2]);
    assert_eq!(select(named(PatternFilter::Only(PatternType::Prefixed), "ab")), [3]);
    assert_eq!(select(AclFilter { pattern: PatternFilter::Only(PatternType::Prefixed), ..all() }), [2, 3]);
    assert_eq!(select(AclFilter { principal: Some("User:y".into()), ..all() }), [4]);
    assert_eq!(select(AclFilter { host: Some("10.0.0.0/8".into()), ..all() }), [5]);
    assert_eq!(select(AclFilter { host: Some("10.0.0.1".into()), ..all() }), [] as [usize; 0]);
    assert_eq!(select(AclFilter { operation: Some(AclOperation::Read), ..all() }), [6]);
    assert_eq!(select(AclFilter { permission: Some(Permission::Deny), ..all() }), [6]);
}

#[test]
fn the_console_is_not_one_of_all_users() {
    let (settings, mut acls) = (AuthorizerSettings::default(), AclIndex::default());
    acls.insert(&acl(ResourceType::Topic, "users", "User:*"));
    acls.insert(&acl(ResourceType::Topic, "console", "Console:local"));
    let allowed = |principal: Principal| {
        let authorizer = Authorizer { settings: &settings, acls: &acls, principal: &principal, host: "::1" };
        ["users", "console"].map(|topic| authorizer.allows(AclOperation::Write, ResourceType::Topic, topic))
    };
    assert_eq!([allowed(Principal::ANONYMOUS), allowed(Principal::CONSOLE)], [[true, false], [false, true]]);
}
