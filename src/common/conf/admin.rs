//! The address for operators, and how they log in there.

use super::layers::{ConfigLayers, ValueSource};
use super::listeners::Listener;

/// The address for operators: metrics, health checks and other pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminListen {
    /// The setting that it comes from.
    pub key: &'static str,
    /// HOST:PORT.
    pub address: String,
    /// Nobody has chosen the address, so the broker has to start even if it is in use.
    pub is_default: bool,
}

const KEY: &str = "admin.listen";
const FORMER_KEY: &str = "metrics.listen";

impl AdminListen {
    /// `None` if there is to be no address.
    pub(super) fn of(layers: &ConfigLayers, problems: &mut Vec<String>) -> Option<Self> {
        let ((address, source), (former, _)) = (layers.value(KEY), layers.value(FORMER_KEY));
        let is_default = source == ValueSource::Default;
        let (key, address, is_default) = match former {
            "" => (KEY, address, is_default),
            former if is_default => (FORMER_KEY, former, false),
            former => {
                problems
                    .push(format!("{FORMER_KEY} = {former}: this is the former name of {KEY}, so remove it"));
                return None;
            }
        };
        (!address.is_empty()).then(|| AdminListen { key, address: address.to_owned(), is_default })
    }
}

/// How operators on other machines log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdminLogin {
    /// The position of the listener whose certificates and mechanisms apply.
    pub listener: usize,
    pub accepts_passwords: bool,
    pub accepts_tokens: bool,
    /// Whether metrics need no login.
    pub metrics_are_public: bool,
}

impl AdminLogin {
    /// `None` if no listener authenticates its clients.
    pub(super) fn of(
        layers: &ConfigLayers,
        listeners: &[Listener],
        problems: &mut Vec<String>,
    ) -> Option<Self> {
        let name = layers.value("admin.listener.name").0;
        let is_meant = |listener: &Listener| name.is_empty() || listener.name.eq_ignore_ascii_case(name);
        let usable = listeners.iter().enumerate().filter(|(_, it)| it.authenticates() && is_meant(it));
        let Some((position, listener)) = usable.min_by_key(|(_, listener)| listener.tls.is_none()) else {
            if !name.is_empty() && !listeners.is_empty() {
                problems
                    .push(format!("admin.listener.name = {name}: must name a listener that authenticates"));
            }
            return None;
        };
        // HTTP sends the password itself. Without TLS, that would undo what SCRAM is chosen for.
        let has_password =
            |name: &String| name == "PLAIN" || name.starts_with("SCRAM-") && listener.tls.is_some();
        Some(AdminLogin {
            listener: position,
            accepts_passwords: listener.sasl.iter().flat_map(|sasl| &sasl.mechanisms).any(has_password),
            accepts_tokens: listener.sasl.as_ref().is_some_and(|sasl| sasl.tokens.is_some()),
            metrics_are_public: layers.value("admin.metrics.public").0 == "true",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listen(pairs: &[(&str, &str)]) -> Result<Option<(&'static str, String, bool)>, Vec<String>> {
        let mut layers = ConfigLayers::default();
        pairs.iter().for_each(|(key, value)| layers.set(key, value, ValueSource::Flag("--set".into())));
        let mut problems = Vec::new();
        let listen = AdminListen::of(&layers, &mut problems);
        let parts = listen.map(|listen| (listen.key, listen.address, listen.is_default));
        if problems.is_empty() { Ok(parts) } else { Err(problems) }
    }

    #[test]
    fn operators_log_in_as_on_the_safest_listener() {
        let login = |listeners: &str, name: &str| {
            let mut layers = ConfigLayers::default();
            let fixed = [("ssl.keystore.location", "a.pem"), ("sasl.enabled.mechanisms", "SCRAM-SHA-256")];
            for (key, value) in
                fixed.into_iter().chain([("listeners", listeners), ("admin.listener.name", name)])
            {
                layers.set(key, value, ValueSource::Flag("--set".into()));
            }
            let conf = crate::BrokerConf::check(layers, 1 << 30).map_err(drop)?;
            Ok(conf.net.admin_login.map(|login| (login.listener, login.accepts_passwords)))
        };
        let all = "SSL://h:1,SASL_PLAINTEXT://h:2,SASL_SSL://h:3";
        assert_eq!(login("PLAINTEXT://h:1,SSL://h:2", ""), Ok(None));
        assert_eq!(login(all, ""), Ok(Some((2, true))));
        assert_eq!(login(all, "sasl_plaintext"), Ok(Some((1, false))), "it would send passwords unencrypted");
        assert_eq!([login(all, "SSL"), login(all, "OTHER")], [Err(()); 2]);
    }

    #[test]
    fn the_former_name_still_counts_but_not_beside_the_present_one() {
        let own = |key, address: &str, is_default| Ok(Some((key, address.to_owned(), is_default)));
        assert_eq!(listen(&[]), own(KEY, "127.0.0.1:9644", true));
        assert_eq!(listen(&[(KEY, "a:1")]), own(KEY, "a:1", false));
        assert_eq!(listen(&[(FORMER_KEY, "b:2")]), own(FORMER_KEY, "b:2", false));
        assert_eq!(listen(&[(KEY, "")]), Ok(None));
        assert!(listen(&[(KEY, "a:1"), (FORMER_KEY, "b:2")]).is_err());
    }
}
