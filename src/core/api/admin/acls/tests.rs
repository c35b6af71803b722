use crate::testing::Fixture;
use ringlog_conf::AuthorizerSettings;
use ringlog_wire::Str;
use ringlog_wire::generated::create_acls_request::AclCreation;
use ringlog_wire::generated::delete_acls_request::DeleteAclsFilter;
use ringlog_wire::generated::delete_acls_response::DeleteAclsMatchingAcl;
use ringlog_wire::generated::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse,
};

// Kafka's numeric codes for the fields of an ACL.
const ANY: i8 = 1;
const TOPIC: i8 = 2;
const CLUSTER: i8 = 4;
const PREFIXED: i8 = 4;
const WRITE: i8 = 4;
const ALTER: i8 = 7;
const ALLOW: i8 = 3;

/// Creates a broker whose client is the anonymous user.
fn broker(super_users: &[&str]) -> Fixture {
    let mut fixture = Fixture::new();
    let super_users = super_users.iter().map(|user| (*user).to_owned()).collect();
    fixture.conf.authorizer = Some(AuthorizerSettings { super_users, allow_without_acls: false });
    fixture
}

fn acl(resource_type: i8, name: &str, operation: i8) -> AclCreation {
    AclCreation {
        resource_type,
        resource_name: name.into(),
        principal: "User:ANONYMOUS".into(),
        host: "*".into(),
        operation,
        permission_type: ALLOW,
        ..Default::default()
    }
}

fn create(fixture: &mut Fixture, creations: Vec<AclCreation>) -> Vec<(i16, Str)> {
    let response: CreateAclsResponse = fixture.ask(30, 3, &CreateAclsRequest { creations }).message();
    response.results.into_iter().map(|result| (result.error_code, result.error_message.unwrap())).collect()
}

/// Returns the error, and the resources with the number of their ACLs.
fn describe(fixture: &mut Fixture, name: Option<&str>) -> (i16, Vec<(Str, i8, usize)>) {
    let request = DescribeAclsRequest {
        resource_type_filter: ANY,
        resource_name_filter: name.map(Into::into),
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    };
    let response: DescribeAclsResponse = fixture.ask(29, 3, &request).message();
    let resources = response.resources.into_iter();
    let resources = resources.map(|one| (one.resource_name, one.pattern_type, one.acls.len()));
    (response.error_code, resources.collect())
}

/// Sends DeleteAcls. Returns each filter's error code and the resource names of the ACLs that it deleted.
fn delete(fixture: &mut Fixture, resource_types: &[i8]) -> Vec<(i16, Vec<Str>)> {
    let filter = |resource_type_filter: &i8| DeleteAclsFilter {
        resource_type_filter: *resource_type_filter,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    };
    let filters = resource_types.iter().map(filter).collect();
    let response: DeleteAclsResponse = fixture.ask(31, 3, &DeleteAclsRequest { filters }).message();
    let names = |acls: Vec<DeleteAclsMatchingAcl>| acls.into_iter().map(|acl| acl.resource_name).collect();
    response.filter_results.into_iter().map(|one| (one.error_code, names(one.matching_acls))).collect()
}

#[test]
fn acls_are_created_listed_by_resource_and_deleted() {
    let mut fixture = broker(&["User:ANONYMOUS"]);
    let prefixed = AclCreation { resource_pattern_type: PREFIXED, ..acl(TOPIC, "t", WRITE) };
    let all = vec![acl(TOPIC, "t", WRITE), acl(TOPIC, "t", ALTER), acl(TOPIC, "t", WRITE), prefixed];
    assert_eq!(
        create(&mut fixture, all),
        [(0, Str::EMPTY), (0, Str::EMPTY), (0, Str::EMPTY), (0, Str::EMPTY)]
    );
    assert_eq!(describe(&mut fixture, None), (0, vec![("t".into(), 3, 2), ("t".into(), PREFIXED, 1)]));
    assert_eq!(describe(&mut fixture, Some("u")), (0, vec![]));
    let deleted = delete(&mut fixture, &[CLUSTER, 99, TOPIC]);
    assert_eq!(deleted, [(0, vec![]), (42, vec![]), (0, vec!["t".into(); 3])]);
    assert_eq!(describe(&mut fixture, None), (0, vec![]));
}

#[test]
fn an_invalid_acl_is_rejected_alone() {
    let mut fixture = broker(&["User:ANONYMOUS"]);
    let wrong = [
        (acl(CLUSTER, "c", WRITE), "The only valid name for the CLUSTER resource is kafka-cluster"),
        (acl(TOPIC, "", WRITE), "Invalid empty resource name"),
        (acl(TOPIC, "t", ANY), "Invalid operation 1"),
        (
            AclCreation { principal: "alice".into(), ..acl(TOPIC, "t", WRITE) },
            "Could not parse principal from `alice` (no colon is present separating the principal type from the \
             principal name)",
        ),
        (
            AclCreation { host: "1.2.3.4/99".into(), ..acl(TOPIC, "t", WRITE) },
            "Invalid CIDR notation '1.2.3.4/99': Value [99] not in range [0,32]",
        ),
    ];
    let expected = wrong.iter().map(|(_, why)| (42, Str::from(*why))).chain([(0, Str::EMPTY)]);
    let expected: Vec<_> = expected.collect();
    let all = wrong.into_iter().map(|(acl, _)| acl).chain([acl(TOPIC, "t", WRITE)]).collect();
    assert_eq!(create(&mut fixture, all), expected);
    assert_eq!(describe(&mut fixture, None), (0, vec![("t".into(), 3, 1)]));
}

#[test]
fn clients_need_permission_for_the_cluster() {
    let mut fixture = broker(&["User:ANONYMOUS"]);
    assert_eq!(create(&mut fixture, vec![acl(CLUSTER, "kafka-cluster", ALTER)])[0].0, 0);
    fixture.conf.authorizer = Some(AuthorizerSettings::default());
    assert_eq!(describe(&mut fixture, None), (0, vec![("kafka-cluster".into(), 3, 1)]), "ALTER implies it");
    assert_eq!(delete(&mut fixture, &[CLUSTER]), [(0, vec!["kafka-cluster".into()])]);
    assert_eq!(describe(&mut fixture, None), (31, vec![]));
    assert_eq!(delete(&mut fixture, &[CLUSTER, CLUSTER]), [(31, vec![]), (31, vec![])]);
    let refused = create(&mut fixture, vec![acl(TOPIC, "t", WRITE)]);
    assert_eq!(refused, [(31, "Cluster authorization failed.".into())]);
}

#[test]
fn without_an_authorizer_there_are_no_acls() {
    let mut fixture = Fixture::new();
    assert_eq!(describe(&mut fixture, None), (54, vec![]));
    assert_eq!(delete(&mut fixture, &[TOPIC]), [(54, vec![])]);
    let refused = create(&mut fixture, vec![acl(TOPIC, "t", WRITE)]);
    assert_eq!(refused, [(54, "No Authorizer is configured.".into())]);
}
