//! The keys that verify bearer tokens. Key files are read at startup, and again when they change. `key_server` fetches
//! keys from authorization servers.
//!
//! All shards use the same keys. New keys are swapped in through an atomic pointer, without a lock, and apply to the
//! next login on every connection.

use super::{file_checks, key_server};
use arc_swap::ArcSwap;
use ringlog_conf::{KeySource, Listener, TokenSettings};
use ringlog_security::sasl::TokenVerifier;
use ringlog_shard::TokenVerifiers;
use std::sync::Arc;

/// The key file of one listener.
struct KeyFile {
    listener: String,
    path: String,
    settings: TokenSettings,
    /// The file as it was at the last check, or why it couldn't be read.
    content: Result<Vec<u8>, String>,
}

impl KeyFile {
    fn read(listener: &str, path: &str, settings: TokenSettings) -> Self {
        KeyFile { listener: listener.to_owned(), path: path.to_owned(), content: read(path), settings }
    }

    fn verifier(&self) -> Result<TokenVerifier, String> {
        let keys = self.content.as_ref().map_err(Clone::clone)?;
        let verifier = TokenVerifier::new(self.settings.clone(), keys);
        verifier.map_err(|why| format!("{}: {why}", self.path))
    }

    /// Reads the file again. Returns a verifier with the new keys if it has changed.
    fn reload(&mut self) -> Option<Result<TokenVerifier, String>> {
        let content = read(&self.path);
        if content == self.content {
            return None;
        }
        self.content = content;
        Some(self.verifier())
    }
}

fn read(path: &str) -> Result<Vec<u8>, String> {
    ringlog_rt::read_text(path).map(String::into_bytes).map_err(|error| format!("{path}: {error}"))
}

/// Reads the keys of all listeners that accept bearer tokens. From now on, changed files are read again. If a new file
/// is invalid, the listener goes on with the old keys.
///
/// # Errors
/// What is wrong with a file, for the operator.
pub(super) fn load(listeners: &[Listener]) -> Result<TokenVerifiers, String> {
    let mut verifiers = TokenVerifiers::new();
    let mut watched = Vec::new();
    for listener in listeners {
        let Some(settings) = listener.sasl.as_ref().and_then(|sasl| sasl.tokens.clone()) else { continue };
        let failed = |why: String| format!("listener {}: {why}", listener.name);
        let verifier = match &settings.keys {
            KeySource::Server(server) => {
                key_server::begin(&listener.name, server.clone(), settings.clone()).map_err(failed)?
            }
            KeySource::File(path) => {
                let file = KeyFile::read(&listener.name, path, settings.clone());
                let verifier = Arc::new(ArcSwap::from_pointee(file.verifier().map_err(failed)?));
                watched.push((file, verifier.clone()));
                verifier
            }
            KeySource::Unsigned => {
                tracing::warn!(
                    listener = listener.name,
                    "anybody can log in with an unsigned token, which only the image for tests allows"
                );
                Arc::new(ArcSwap::from_pointee(TokenVerifier::without_keys(settings)))
            }
        };
        verifiers.insert(listener.name.clone(), verifier);
    }
    if !watched.is_empty() {
        file_checks::repeat("token keys", move || watched.iter_mut().for_each(check))?;
    }
    Ok(verifiers)
}

/// Reads the files for a listener's tokens once, and asks no server.
pub(super) fn check_files(listener: &Listener) -> Result<(), String> {
    let Some(settings) = listener.sasl.as_ref().and_then(|sasl| sasl.tokens.as_ref()) else { return Ok(()) };
    let checked = match &settings.keys {
        KeySource::Server(server) => {
            server.trust_store.as_deref().map(ringlog_rt::KeyStore::read_trust_store).transpose().map(drop)
        }
        KeySource::File(path) => KeyFile::read(&listener.name, path, settings.clone()).verifier().map(drop),
        KeySource::Unsigned => Ok(()),
    };
    checked.map_err(|why| format!("listener {}: {why}", listener.name))
}

fn check((file, verifier): &mut (KeyFile, Arc<ArcSwap<TokenVerifier>>)) {
    let outcome = file.reload();
    let name = &file.listener;
    match outcome {
        None => {}
        Some(Ok(new)) => {
            verifier.store(Arc::new(new));
            tracing::info!("listener {name}: new logins are verified with the new keys");
        }
        Some(Err(why)) => {
            tracing::error!(
                "listener {name} keeps its keys for tokens, because the new ones are invalid: {why}"
            );
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests write key files")]
mod tests {
    use super::*;
    use std::time::Duration;

    const KEY: &str = "{\"kty\": \"EC\", \"crv\": \"P-256\", \"x\": \"f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU\", \
                       \"y\": \"x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0\"}";

    #[test]
    fn a_changed_file_replaces_the_keys_unless_it_is_invalid() {
        let path = std::env::temp_dir().join(format!("ringlog-token-keys-{}.json", std::process::id()));
        std::fs::write(&path, format!("{{\"keys\": [{KEY}]}}")).unwrap();
        let settings = TokenSettings {
            keys: KeySource::File(path.to_str().unwrap().to_owned()),
            issuer: None,
            audiences: Vec::new(),
            subject_claim: "sub".to_owned(),
            scope_claim: "scope".to_owned(),
            clock_skew: Duration::ZERO,
        };
        let file = KeyFile::read("OUTSIDE", path.to_str().unwrap(), settings);
        let first = Arc::new(file.verifier().ok().unwrap());
        let mut watched = (file, Arc::new(ArcSwap::from(first.clone())));
        check(&mut watched);
        assert!(Arc::ptr_eq(&watched.1.load(), &first), "nothing has changed");
        std::fs::write(&path, "{\"keys\": []}").unwrap();
        check(&mut watched);
        assert!(watched.0.verifier().err().unwrap().contains("it has no key"));
        assert!(Arc::ptr_eq(&watched.1.load(), &first), "the new file is invalid");
        std::fs::write(&path, format!("{{\"keys\": [{KEY}, {KEY}]}}")).unwrap();
        check(&mut watched);
        assert!(!Arc::ptr_eq(&watched.1.load(), &first));
        std::fs::remove_file(&path).unwrap();
        assert!(watched.0.reload().is_some_and(|outcome| outcome.is_err()));
    }
}
