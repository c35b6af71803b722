//! Fetches the signing keys (JWKS) of an authorization server over HTTPS. A thread fetches them periodically, and also
//! when a token refers to an unknown key, because the server may have rotated its keys.
#![expect(
    clippy::disallowed_methods,
    reason = "no shard runs this: it is done at the start, and by a thread"
)]

use arc_swap::ArcSwap;
use ringlog_conf::{KeyServer, TokenSettings};
use ringlog_rt::{FetchLimits, KeyStore, get_https, spawn_helper};
use ringlog_security::sasl::TokenVerifier;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// Limits on one fetch. A key takes less than 2 KB.
const LIMITS: FetchLimits = FetchLimits { bytes_max: 1 << 20, time_max: Duration::from_secs(10) };

/// The minimum time between two fetches that unknown keys trigger. Anybody can send a token that names an unknown key.
const UNKNOWN_KEY_PAUSE: Duration = Duration::from_secs(10);

/// Decides when to fetch the signing keys next.
struct Schedule {
    refresh: Duration,
    retry: Duration,
    retry_max: Duration,
    /// Fetches that have failed since the last success.
    failures: u32,
    /// When keys were last fetched because a token named an unknown key.
    asked_at: Option<Instant>,
}

impl Schedule {
    fn new(server: &KeyServer) -> Self {
        let KeyServer { refresh, retry, retry_max, .. } = *server;
        Schedule { refresh, retry, retry_max, failures: 0, asked_at: None }
    }

    /// The time until the next fetch, after a successful or a failed fetch.
    fn after(&mut self, succeeded: bool) -> Duration {
        if succeeded {
            self.failures = 0;
            return self.refresh;
        }
        let doubled = 2_u32.saturating_pow(self.failures);
        self.failures += 1;
        self.retry.saturating_mul(doubled).min(self.retry_max)
    }

    /// Returns how long to wait before a fetch that was triggered by a token with an unknown key.
    fn asked(&mut self, now: Instant) -> Duration {
        let at = self.asked_at.map_or(now, |last| now.max(last + UNKNOWN_KEY_PAUSE));
        self.asked_at = Some(at);
        at - now
    }
}

/// Fetches the signing keys for one listener.
struct Fetcher {
    listener: String,
    server: KeyServer,
    settings: TokenSettings,
    schedule: Schedule,
    /// The last valid key set that was fetched.
    keys: Vec<u8>,
    verifier: Arc<ArcSwap<TokenVerifier>>,
    ask: SyncSender<()>,
    asked: Receiver<()>,
}

/// Fetches the signing keys once, and starts a thread that keeps refreshing them. An unreachable server doesn't prevent
/// startup, because clients may log in by other mechanisms.
pub(super) fn begin(
    listener: &str,
    server: KeyServer,
    settings: TokenSettings,
) -> Result<Arc<ArcSwap<TokenVerifier>>, String> {
    let (ask, asked) = sync_channel(1);
    let none = TokenVerifier::without_keys(settings.clone()).wanting_keys_from(ask.clone());
    let mut fetcher = Fetcher {
        listener: listener.to_owned(),
        schedule: Schedule::new(&server),
        server,
        settings,
        keys: Vec::new(),
        verifier: Arc::new(ArcSwap::from_pointee(none)),
        ask,
        asked,
    };
    let verifier = fetcher.verifier.clone();
    let mut pause = fetcher.refresh(fetch);
    let run = move || {
        loop {
            if fetcher.asked.recv_timeout(pause).is_ok() {
                std::thread::sleep(fetcher.schedule.asked(Instant::now()).min(pause));
            }
            pause = fetcher.refresh(fetch);
        }
    };
    spawn_helper("token keys", run).map_err(|error| format!("no thread can be started: {error}"))?;
    Ok(verifier)
}

fn fetch(server: &KeyServer) -> Result<Vec<u8>, String> {
    let trust_store = server.trust_store.as_deref().map(KeyStore::read_trust_store).transpose()?;
    get_https(&server.url, trust_store.as_ref(), LIMITS)
}

impl Fetcher {
    /// Fetches the keys, and returns the time until the next fetch. If the fetch brings no valid keys, the old keys
    /// stay.
    fn refresh(&mut self, fetch: impl Fn(&KeyServer) -> Result<Vec<u8>, String>) -> Duration {
        // This fetch also serves all requests for new keys that have arrived so far.
        let _ = self.asked.try_recv();
        let fetched = fetch(&self.server).and_then(|keys| self.take(keys));
        let (name, is_first_failure) = (&self.listener, self.schedule.failures == 0);
        match &fetched {
            Ok(false) if is_first_failure => {}
            Ok(false) => tracing::info!("listener {name} gets keys for tokens again; they are the same"),
            Ok(true) => tracing::info!("listener {name}: new logins are verified with the new keys"),
            Err(_) if !is_first_failure => {}
            Err(why) if self.keys.is_empty() => {
                tracing::error!("listener {name} rejects all tokens until it gets keys: {why}");
            }
            Err(why) => {
                tracing::warn!("listener {name} keeps its keys for tokens, and gets no others: {why}")
            }
        }
        self.schedule.after(fetched.is_ok())
    }

    /// Stores a fetched key set. Returns whether it differs from the previous set.
    fn take(&mut self, keys: Vec<u8>) -> Result<bool, String> {
        if keys == self.keys {
            return Ok(false);
        }
        let verifier = TokenVerifier::new(self.settings.clone(), &keys);
        let verifier = verifier.map_err(|why| format!("{}: {why}", self.server.url))?;
        self.verifier.store(Arc::new(verifier.wanting_keys_from(self.ask.clone())));
        self.keys = keys;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_conf::KeySource;

    const KEY: &str = "{\"keys\": [{\"kty\": \"EC\", \"crv\": \"P-256\", \
                       \"x\": \"f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU\", \
                       \"y\": \"x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0\"}]}";

    fn server() -> KeyServer {
        KeyServer {
            url: "https://h/keys".to_owned(),
            trust_store: None,
            refresh: Duration::from_secs(100),
            retry: Duration::from_secs(1),
            retry_max: Duration::from_secs(5),
        }
    }

    #[test]
    fn failures_are_repeated_ever_more_rarely() {
        let mut schedule = Schedule::new(&server());
        let pauses = [false, false, false, false, true, false].map(|succeeded| schedule.after(succeeded));
        assert_eq!(pauses.map(|pause| pause.as_secs()), [1, 2, 4, 5, 100, 1]);
        schedule.failures = 1000;
        assert_eq!(schedule.after(false).as_secs(), 5);
    }

    #[test]
    fn unknown_keys_cause_few_fetches() {
        let (mut schedule, now) = (Schedule::new(&server()), Instant::now());
        assert_eq!(schedule.asked(now), Duration::ZERO);
        assert_eq!(schedule.asked(now + Duration::from_secs(3)), Duration::from_secs(7));
        assert_eq!(schedule.asked(now + Duration::from_secs(60)), Duration::ZERO);
    }

    #[test]
    fn keys_stay_until_there_are_valid_ones() {
        let settings = TokenSettings {
            keys: KeySource::Server(server()),
            issuer: None,
            audiences: Vec::new(),
            subject_claim: "sub".to_owned(),
            scope_claim: "scope".to_owned(),
            clock_skew: Duration::ZERO,
        };
        let (ask, asked) = sync_channel(1);
        let mut fetcher = Fetcher {
            listener: "OUTSIDE".to_owned(),
            server: server(),
            schedule: Schedule::new(&server()),
            keys: Vec::new(),
            verifier: Arc::new(ArcSwap::from_pointee(TokenVerifier::without_keys(settings.clone()))),
            settings,
            ask,
            asked,
        };
        let mut refresh = |response: Result<&str, &str>| {
            let before = fetcher.verifier.load_full();
            let response = response.map(|keys| keys.as_bytes().to_vec()).map_err(str::to_owned);
            let pause = fetcher.refresh(|_| response.clone());
            (pause.as_secs(), !Arc::ptr_eq(&before, &fetcher.verifier.load_full()))
        };
        assert_eq!(refresh(Err("no answer")), (1, false));
        assert_eq!(refresh(Ok(KEY)), (100, true));
        assert_eq!(refresh(Ok(KEY)), (100, false), "nothing has changed");
        assert_eq!(refresh(Ok("{\"keys\": []}")), (1, false));
        assert_eq!(refresh(Err("no answer")), (2, false));
        assert_eq!(refresh(Ok(KEY)), (100, false));
    }
}
