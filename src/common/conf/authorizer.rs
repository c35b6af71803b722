//! The authorizer's settings, which apply in addition to the ACLs in the cluster's metadata.

use super::layers::{ConfigLayers, ValueSource};
use super::listeners::Listener;

pub(super) const CLASS_KEY: &str = "authorizer.class.name";
pub(super) const STANDARD_CLASS: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
pub(super) const ALLOW_KEY: &str = "allow.everyone.if.no.acl.found";

/// Settings for the authorization of clients.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct AuthorizerSettings {
    /// Principals that may do everything, such as `User:admin`.
    pub super_users: Vec<String>,
    /// Whether everybody may use a resource to which no ACL applies.
    pub allow_without_acls: bool,
}

/// Reads the authorizer's settings. `None` if ACLs don't apply, because no listener authenticates its clients and
/// `authorizer.class.name` isn't set.
///
/// # Errors
/// One message for each invalid superuser, and one if the default of denying access would have no effect.
pub(super) fn authorizer_settings(
    layers: &ConfigLayers,
    listeners: &[Listener],
) -> Result<Option<AuthorizerSettings>, Vec<String>> {
    let (list, source) = layers.value("super.users");
    let super_users: Vec<String> =
        list.split(';').map(|user| user.trim().to_owned()).filter(|user| !user.is_empty()).collect();
    // Every client's principal has the type `User`, so any other type is a mistake.
    let is_user = |text: &String| text.strip_prefix("User:").is_some_and(|name| !name.is_empty());
    let problem = |user| format!("super.users ({source}): expected User:NAME, not {user}");
    let mut problems: Vec<String> = super_users.iter().filter(|user| !is_user(user)).map(problem).collect();
    let is_on = listeners.iter().any(Listener::authenticates) || !layers.value(CLASS_KEY).0.is_empty();
    let (allow, source) = layers.value(ALLOW_KEY);
    if !is_on && !listeners.is_empty() && allow == "false" && source != ValueSource::Default {
        problems.push(format!(
            "{ALLOW_KEY} = false ({source}): would have no effect, because no listener authenticates its clients. \
             Remove it, or set {CLASS_KEY} = {STANDARD_CLASS} to apply ACLs to User:ANONYMOUS"
        ));
    }
    if problems.is_empty() {
        Ok(is_on.then_some(AuthorizerSettings { super_users, allow_without_acls: allow == "true" }))
    } else {
        Err(problems)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BrokerConf;

    fn check(settings: &[(&str, &str)]) -> Result<Option<AuthorizerSettings>, String> {
        let mut layers = ConfigLayers::default();
        settings.iter().for_each(|(name, value)| layers.set(name, value, ValueSource::Flag("test".into())));
        BrokerConf::check(layers, 1 << 30).map(|conf| conf.authorizer).map_err(|problems| problems.join("\n"))
    }

    #[test]
    fn clients_are_authorized_once_a_listener_authenticates_them() {
        let users = ("super.users", "User:admin; User:CN=ops,O=x ;");
        let files = [("ssl.keystore.location", "a.pem"), ("ssl.truststore.location", "b.pem")];
        let with = |more: &[(&str, &str)]| check(&[&[users], &files[..], more].concat()).unwrap();
        assert_eq!(with(&[]), None);
        assert_eq!(with(&[("listeners", "SSL://h:1")]), None);
        let super_users = vec!["User:admin".to_owned(), "User:CN=ops,O=x".to_owned()];
        let expected = Some(AuthorizerSettings { super_users, allow_without_acls: false });
        assert_eq!(with(&[("listeners", "PLAINTEXT://h:1,SASL_PLAINTEXT://h:2")]), expected);
        assert_eq!(with(&[("listeners", "SSL://h:1"), ("ssl.client.auth", "requested")]), expected);
        assert_eq!(with(&[(CLASS_KEY, STANDARD_CLASS), (ALLOW_KEY, "false")]), expected);
        assert!(check(&[(ALLOW_KEY, "false")]).unwrap_err().contains("would have no effect"));
    }

    #[test]
    fn a_superuser_that_no_client_can_be_is_a_problem() {
        for bad in ["admin", "user:admin", "Group:x", "User:"] {
            let problem = check(&[("super.users", &format!("User:a;{bad}"))]).unwrap_err();
            assert_eq!(problem, format!("super.users (flag test): expected User:NAME, not {bad}"));
        }
    }
}
