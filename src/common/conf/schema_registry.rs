//! The schema registry with which the console and `ringlog consume` decode records. The settings have the names that
//! Confluent's clients use.

use super::delegation_tokens::Secret;
use super::key_stores::KeyStoreSettings;
use super::layers::ConfigLayers;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaRegistrySettings {
    /// The servers of one registry, without a slash at the end. Never empty, and without passwords.
    pub urls: Vec<String>,
    /// USER:PASSWORD for HTTP Basic authentication.
    pub user_info: Option<Secret>,
    /// Certificate authorities in addition to those of the machine.
    pub trust_store: Option<KeyStoreSettings>,
}

impl SchemaRegistrySettings {
    pub const URL: &str = "schema.registry.url";
    pub const USER_INFO: &str = "schema.registry.basic.auth.user.info";
    pub const KEYS: [&str; 4] = [
        Self::URL,
        Self::USER_INFO,
        "schema.registry.ssl.truststore.location",
        "schema.registry.ssl.truststore.password",
    ];

    pub(super) fn of(layers: &ConfigLayers, problems: &mut Vec<String>) -> Option<Self> {
        Self::read(&|name| layers.value(name).0).map_err(|problem| problems.push(problem)).ok()?
    }

    /// Reads the settings. `value` returns an empty text for a setting that isn't set. `None` if there is no registry.
    ///
    /// # Errors
    /// A setting is invalid or has no effect. The message quotes no value, because even a URL may have a password.
    pub fn read<'a>(value: &'a dyn Fn(&str) -> &'a str) -> Result<Option<Self>, String> {
        let value = |name: &str| if Self::KEYS.contains(&name) { value(name).trim() } else { "" };
        if value(Self::URL).is_empty() {
            return match Self::KEYS.iter().find(|key| !value(key).is_empty()) {
                Some(key) => Err(format!("{key}: has no effect without {}", Self::URL)),
                None => Ok(None),
            };
        }
        let urls = value(Self::URL).split(',').map(checked_url).collect::<Result<Vec<_>, _>>()?;
        let user_info = Secret::new(value(Self::USER_INFO));
        if user_info.as_ref().is_some_and(|it| !it.as_str().contains(':')) {
            return Err(format!("{}: must be USER:PASSWORD", Self::USER_INFO));
        }
        let trust_store = KeyStoreSettings::trust_store("schema.registry.ssl", &value)?;
        if trust_store.is_some() && !urls.iter().any(|url| url.starts_with("https:")) {
            return Err(format!("{}: has no effect without https in {}", Self::KEYS[2], Self::URL));
        }
        Ok(Some(SchemaRegistrySettings { urls, user_info, trust_store }))
    }
}

fn checked_url(url: &str) -> Result<String, String> {
    let (key, url) = (SchemaRegistrySettings::URL, url.trim().trim_end_matches('/'));
    if url.contains('@') {
        let other = SchemaRegistrySettings::USER_INFO;
        return Err(format!("{key}: must not have a user or a password, because it is shown; set {other}"));
    }
    let is_plain = |rest: &str| rest.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte));
    match url.split_once("://") {
        Some(("http" | "https", rest)) if is_plain(rest) && !rest.starts_with(['/', ':']) => {
            Ok(url.to_owned())
        }
        _ => Err(format!("{key}: must be http://HOST:PORT or https://HOST:PORT, and may have a path")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(values: [&'static str; 3]) -> Result<Option<SchemaRegistrySettings>, String> {
        let position = |name: &str| SchemaRegistrySettings::KEYS.iter().position(|key| *key == name);
        SchemaRegistrySettings::read(&|name| values.get(position(name).unwrap()).copied().unwrap_or(""))
    }

    #[test]
    fn a_registry_may_have_several_servers() {
        assert_eq!(read(["", "", ""]), Ok(None));
        let settings = read(["http://a:8081/, https://b/api", "me:hush", "/ca.pem"]).unwrap().unwrap();
        assert_eq!(settings.urls, ["http://a:8081", "https://b/api"]);
        assert!(settings.trust_store.is_some() && !format!("{settings:?}").contains("hush"));
    }

    #[test]
    fn mistakes_are_explained_without_the_password() {
        for (values, why) in [
            (["https://me:hush@a", "", ""], "must not have a user"),
            (["https://a?key=hush", "", ""], "must be http"),
            (["a:8081", "", ""], "must be http"),
            (["http://", "", ""], "must be http"),
            (["http://a", "hush", ""], "USER:PASSWORD"),
            (["", "me:hush", ""], "no effect"),
            (["http://a", "", "/ca.pem"], "without https"),
        ] {
            let problem = read(values).unwrap_err();
            assert!(problem.contains(why) && !problem.contains("hush"), "{problem}");
        }
    }
}
