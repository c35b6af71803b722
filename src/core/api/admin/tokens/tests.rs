use crate::testing::{Fixture, NOW_MS};
use bytes::Bytes;
use ringlog_base::ErrorCode::{
    self, DelegationTokenAuthDisabled, DelegationTokenAuthorizationFailed, DelegationTokenExpired,
    DelegationTokenNotFound, DelegationTokenOwnerMismatch, DelegationTokenRequestNotAllowed,
    InvalidPrincipalType,
};
use ringlog_base::Order;
use ringlog_cluster::{Command, CredentialChange};
use ringlog_conf::Secret;
use ringlog_security::acl::{AclOperation, ResourceType};
use ringlog_security::sasl::{ITERATIONS_MIN, ScramCredential, ScramMechanism};
use ringlog_wire::generated::create_delegation_token_request::CreatableRenewers;
use ringlog_wire::generated::describe_delegation_token_request::DescribeDelegationTokenOwner;
use ringlog_wire::generated::*;

const HOUR_MS: i64 = 3_600_000;

/// A broker that issues tokens. Its client is the user alice, who has no permissions.
fn broker() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.conf.delegation_tokens.secret = Secret::new("secret");
    fixture.allow_only(&[]);
    fixture.log_in("alice");
    fixture
}

/// Builds a request for a token that `owner` owns, or by default the client.
fn request(owner: Option<(&str, &str)>, renewers: &[(&str, &str)]) -> CreateDelegationTokenRequest {
    let renewer = |(kind, name): &(&str, &str)| CreatableRenewers {
        principal_type: (*kind).into(),
        principal_name: (*name).into(),
    };
    CreateDelegationTokenRequest {
        owner_principal_type: owner.map(|(kind, _)| kind.into()),
        owner_principal_name: owner.map(|(_, name)| name.into()),
        renewers: renewers.iter().map(renewer).collect(),
        max_lifetime_ms: -1,
    }
}

fn create(fixture: &mut Fixture, request: &CreateDelegationTokenRequest) -> CreateDelegationTokenResponse {
    fixture.ask(38, 3, request).message()
}

/// Renews a token. Returns the error code and the new expiry time, in hours from now.
fn renew(fixture: &mut Fixture, hmac: &Bytes, renew_period_ms: i64) -> (i16, i64) {
    let request = RenewDelegationTokenRequest { hmac: hmac.clone(), renew_period_ms };
    let response: RenewDelegationTokenResponse = fixture.ask(39, 2, &request).message();
    (response.error_code, hours(response.expiry_timestamp_ms))
}

fn expire(fixture: &mut Fixture, hmac: &Bytes, expiry_time_period_ms: i64) -> (i16, i64) {
    let request = ExpireDelegationTokenRequest { hmac: hmac.clone(), expiry_time_period_ms };
    let response: ExpireDelegationTokenResponse = fixture.ask(40, 2, &request).message();
    (response.error_code, hours(response.expiry_timestamp_ms))
}

fn hours(time_ms: i64) -> i64 {
    if time_ms == -1 { -1 } else { (time_ms - NOW_MS) / HOUR_MS }
}

fn failure(error: ErrorCode) -> (i16, i64) {
    (error.code(), -1)
}

/// Describes the tokens of `users`. Returns the owners of the tokens in the response, or the error.
fn describe(fixture: &mut Fixture, users: Option<&[&str]>) -> Result<Vec<String>, i16> {
    let user = |name: &&str| DescribeDelegationTokenOwner {
        principal_type: "User".into(),
        principal_name: (*name).into(),
    };
    let request =
        DescribeDelegationTokenRequest { owners: users.map(|users| users.iter().map(user).collect()) };
    let response: DescribeDelegationTokenResponse = fixture.ask(41, 3, &request).message();
    let mut owners: Vec<String> =
        response.tokens.iter().map(|token| token.principal_name.to_string()).collect();
    owners.order();
    if response.error_code == 0 { Ok(owners) } else { Err(response.error_code) }
}

#[test]
fn only_clients_that_log_in_without_a_token_may_ask() {
    let hmac = Bytes::from_static(b"x");
    let ask_all = |fixture: &mut Fixture, error: ErrorCode| {
        assert_eq!(create(fixture, &request(None, &[])).error_code, error.code());
        assert_eq!(describe(fixture, None), Err(error.code()));
        assert_eq!([renew(fixture, &hmac, 0), expire(fixture, &hmac, 0)], [failure(error); 2]);
    };
    let mut fixture = broker();
    fixture.client.has_delegation_token = true;
    ask_all(&mut fixture, DelegationTokenRequestNotAllowed);
    ask_all(&mut Fixture::new(), DelegationTokenRequestNotAllowed);
    let mut fixture = broker();
    fixture.conf.delegation_tokens.secret = None;
    ask_all(&mut fixture, DelegationTokenAuthDisabled);
}

#[test]
fn every_version_returns_the_new_token() {
    let mut fixture = broker();
    for version in 1..=3 {
        let mut request = CreateDelegationTokenRequest::default();
        for (lifetime, expires, max) in [(0, 24, 168), (HOUR_MS, 1, 1), (i64::MAX, 24, 168)] {
            request.max_lifetime_ms = lifetime;
            let token: CreateDelegationTokenResponse = fixture.ask(38, version, &request).message();
            assert_eq!((token.error_code, &*token.principal_name), (0, "alice"));
            assert_eq!(&*token.token_requester_principal_name, if version >= 3 { "alice" } else { "" });
            assert_eq!((token.token_id.len(), token.hmac.len()), (22, 64));
            let times = [token.issue_timestamp_ms, token.expiry_timestamp_ms, token.max_timestamp_ms];
            assert_eq!(times.map(hours), [0, expires, max]);
        }
        let all: DescribeDelegationTokenResponse =
            fixture.ask(41, version, &DescribeDelegationTokenRequest { owners: None }).message();
        assert_eq!(all.tokens.len(), 3 * usize::try_from(version).unwrap());
    }
}

#[test]
fn tokens_for_others_need_a_permission() {
    let mut fixture = broker();
    let error =
        |fixture: &mut Fixture, owner, renewers: &[_]| create(fixture, &request(owner, renewers)).error_code;
    let (bob, group) = (Some(("User", "bob")), Some(("Group", "bob")));
    assert_eq!(error(&mut fixture, Some(("User", "alice")), &[]), 0);
    assert_eq!(error(&mut fixture, None, &[("Group", "x")]), InvalidPrincipalType.code());
    for owner in [bob, group] {
        assert_eq!(error(&mut fixture, owner, &[]), DelegationTokenAuthorizationFailed.code());
    }
    fixture.conf.authorizer = None;
    assert_eq!(error(&mut fixture, bob, &[]), 0);
    assert_eq!(error(&mut fixture, group, &[]), InvalidPrincipalType.code());
}

#[test]
fn owners_and_renewers_decide_when_a_token_expires() {
    let mut fixture = broker();
    let hmac = create(&mut fixture, &request(None, &[("User", "carol")])).hmac;
    fixture.log_in("bob");
    let mismatch = failure(DelegationTokenOwnerMismatch);
    assert_eq!([renew(&mut fixture, &hmac, 0), expire(&mut fixture, &hmac, -1)], [mismatch; 2]);
    fixture.log_in("carol");
    assert_eq!(renew(&mut fixture, &hmac, HOUR_MS), (0, 1));
    assert_eq!(renew(&mut fixture, &hmac, i64::MAX), (0, 24));
    assert_eq!(expire(&mut fixture, &hmac, i64::MAX), (0, 168));
    assert_eq!(renew(&mut fixture, &hmac.slice(1..), 0), failure(DelegationTokenNotFound));
    assert_eq!(expire(&mut fixture, &hmac, 0), (0, 0));
    let expired = failure(DelegationTokenExpired);
    assert_eq!([renew(&mut fixture, &hmac, 0), expire(&mut fixture, &hmac, 0)], [expired; 2]);
    assert_eq!(expire(&mut fixture, &hmac, -1), (0, 0));
    assert_eq!(expire(&mut fixture, &hmac, -1), failure(DelegationTokenNotFound));
}

#[test]
fn clients_see_the_tokens_that_concern_them_or_that_they_may_describe() {
    let mut fixture = broker();
    for (user, renewers) in [("alice", &[("User", "carol")][..]), ("bob", &[])] {
        fixture.log_in(user);
        create(&mut fixture, &request(None, renewers));
    }
    let owners = |names: &[&str]| Ok(names.iter().map(|name| (*name).to_owned()).collect());
    fixture.log_in("carol");
    assert_eq!(describe(&mut fixture, None), owners(&["alice"]));
    assert_eq!(describe(&mut fixture, Some(&["carol"])), owners(&["alice"]));
    assert_eq!(describe(&mut fixture, Some(&["bob"])), owners(&[]));
    assert_eq!(describe(&mut fixture, Some(&[])), owners(&[]));
    for (permission, seen) in [
        ((AclOperation::DescribeTokens, ResourceType::User, "User:bob"), &["bob"][..]),
        ((AclOperation::Describe, ResourceType::DelegationToken, "*"), &["alice", "bob"]),
    ] {
        fixture.log_in("dave");
        fixture.allow_only(&[permission]);
        assert_eq!(describe(&mut fixture, None), owners(seen));
    }
}

#[test]
fn a_user_who_is_removed_during_the_request_gets_no_token_even_if_the_name_is_used_again() {
    let mechanism = ScramMechanism::Sha256;
    let new = ScramCredential::from_salted_password(mechanism, b"new", Bytes::new(), ITERATIONS_MIN);
    let changes = [CredentialChange::Remove(mechanism), CredentialChange::Set(new)];
    let commands = changes.map(|change| Command::AlterUser { name: "alice".into(), change });
    for count in 0..=commands.len() {
        let mut fixture = Fixture::with_sasl();
        fixture.conf.delegation_tokens.secret = Secret::new("secret");
        fixture.log_in("alice");
        fixture.overtaking = commands[..count].to_vec();
        let response = create(&mut fixture, &request(None, &[]));
        let expected = if count == 0 { (0, 64, 1) } else { (DelegationTokenRequestNotAllowed.code(), 0, 0) };
        assert_eq!(
            (response.error_code, response.hmac.len(), fixture.cluster.delegation_tokens().len()),
            expected
        );
    }
}
