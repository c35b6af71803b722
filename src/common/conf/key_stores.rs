//! Where keys and certificates come from: the settings `ssl.keystore.*`, `ssl.key.*` and `ssl.truststore.*`. Listeners,
//! the peer port and clients all use these names.

use super::delegation_tokens::Secret;

/// The location of keys or certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyStoreSource {
    /// A file, by its path.
    File(String),
    /// PEM text in the configuration itself (KIP-651).
    Text { setting: String, text: Secret },
}

impl KeyStoreSource {
    /// The path or the setting, for error messages.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            KeyStoreSource::File(name) | KeyStoreSource::Text { setting: name, .. } => name,
        }
    }
}

/// A key store or a trust store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyStoreSettings {
    /// The common prefix of the key store's settings, such as `peer.ssl.keystore`.
    pub prefix: String,
    pub source: KeyStoreSource,
    /// The private key in PEM format, if it isn't stored with the certificates.
    pub key: Option<KeyStoreSource>,
    /// Whether the key store must be PEM (true), or JKS or PKCS12 (false). As in Java, the types JKS and PKCS12 each accept
    /// both formats. `None` accepts every format.
    pub is_pem: Option<bool>,
    pub password: Option<Secret>,
    /// The password of the private key; `None` if the key has the key store's password, or no password.
    pub key_password: Option<Secret>,
}

/// Returns the value of a setting, which is empty if it isn't set.
type Lookup<'a> = &'a dyn Fn(&str) -> &'a str;

impl KeyStoreSettings {
    /// A key store that is a single file without a password.
    #[must_use]
    pub fn file(path: &str) -> Self {
        let source = KeyStoreSource::File(path.to_owned());
        let prefix = "ssl.keystore".to_owned();
        KeyStoreSettings { prefix, source, key: None, is_pem: None, password: None, key_password: None }
    }

    /// Reads the settings of a key store that begin with `scope`, which is `ssl` or `peer.ssl`. `None` if there is no
    /// key store.
    ///
    /// # Errors
    /// The settings contradict each other.
    pub fn key_store(scope: &str, value: Lookup<'_>) -> Result<Option<Self>, String> {
        let (key_file, key_text) = (format!("{scope}.key.location"), format!("{scope}.keystore.key"));
        let key = source(&key_file, &key_text, value)?;
        let key_password = Secret::new(value(&format!("{scope}.key.password")));
        match Self::read(format!("{scope}.keystore"), "certificate.chain", value)? {
            Some(key_store) => Ok(Some(KeyStoreSettings { key, key_password, ..key_store })),
            None if key.is_some() => {
                Err(format!("{scope}.keystore.location: must name the certificate of the private key"))
            }
            None => Ok(None),
        }
    }

    /// Like `key_store`, for a trust store.
    ///
    /// # Errors
    /// The settings contradict each other.
    pub fn trust_store(scope: &str, value: Lookup<'_>) -> Result<Option<Self>, String> {
        Self::read(format!("{scope}.truststore"), "certificates", value)
    }

    fn read(prefix: String, text_name: &str, value: Lookup<'_>) -> Result<Option<Self>, String> {
        let is_pem = match value(&format!("{prefix}.type")).to_ascii_uppercase().as_str() {
            "" => None,
            "PEM" => Some(true),
            "JKS" | "PKCS12" => Some(false),
            other => {
                return Err(format!(
                    "{prefix}.type = {other}: must be JKS, PKCS12 or PEM; `keytool -importkeystore -deststoretype \
                     PKCS12` converts Java's other formats"
                ));
            }
        };
        let source = source(&format!("{prefix}.location"), &format!("{prefix}.{text_name}"), value)?;
        let password = Secret::new(value(&format!("{prefix}.password")));
        Ok(source.map(|source| KeyStoreSettings {
            prefix,
            source,
            key: None,
            is_pem,
            password,
            key_password: None,
        }))
    }
}

/// Reads a pair of settings, of which one names a file and the other has the text itself.
fn source(file: &str, text: &str, value: Lookup<'_>) -> Result<Option<KeyStoreSource>, String> {
    match (value(file), Secret::new(value(text))) {
        ("", None) => Ok(None),
        ("", Some(secret)) => Ok(Some(KeyStoreSource::Text { setting: text.to_owned(), text: secret })),
        (path, None) => Ok(Some(KeyStoreSource::File(path.to_owned()))),
        (_, Some(_)) => Err(format!("{text}: must not be set together with {file}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(settings: &[(&str, &str)]) -> Result<Option<KeyStoreSettings>, String> {
        let value =
            |name: &str| settings.iter().find(|(known, _)| *known == name).map_or("", |found| found.1);
        KeyStoreSettings::key_store("ssl", &value)
    }

    #[test]
    fn secrets_are_read_and_never_shown() {
        let key_store = read(&[
            ("ssl.keystore.location", "/tls.crt"),
            ("ssl.keystore.type", "pem"),
            ("ssl.keystore.key", "geheim 1"),
            ("ssl.keystore.password", "geheim 2"),
            ("ssl.key.password", "geheim 3"),
        ]);
        let key_store = key_store.unwrap().unwrap();
        assert_eq!((key_store.source.name(), key_store.is_pem), ("/tls.crt", Some(true)));
        assert_eq!(key_store.key.as_ref().unwrap().name(), "ssl.keystore.key");
        assert_eq!(
            (&key_store.password, &key_store.key_password),
            (&Secret::new("geheim 2"), &Secret::new("geheim 3"))
        );
        assert!(!format!("{key_store:?}").contains("geheim"));
        assert_eq!(read(&[("ssl.keystore.password", "geheim")]), Ok(None));
    }

    #[test]
    fn contradictions_are_explained() {
        for (settings, why) in [
            (&[("ssl.keystore.type", "PKCS11")][..], "must be JKS, PKCS12 or PEM"),
            (&[("ssl.key.location", "/tls.key")], "must name the certificate"),
            (&[("ssl.keystore.location", "/k"), ("ssl.keystore.certificate.chain", "x")], "together with"),
        ] {
            assert!(read(settings).unwrap_err().contains(why), "{settings:?}");
        }
    }
}
