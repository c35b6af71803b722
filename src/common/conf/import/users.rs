//! The users in the JAAS configurations of Kafka's variables. As in Kafka, each may log in only on the listeners with PLAIN
//! whose configuration names it.

use super::super::initial::{InitialUser, LISTENERS_KEY, write_users};
use super::super::jaas::{LoginModule, PLAIN_MODULE, SCRAM_MODULE};
use super::super::layers::{LISTENER_PREFIX, NO_REFERENCES, has_reference};
use super::super::listeners::SecurityProtocol;
use super::super::tokens::KEYS_URL;
use super::Import;
use super::cluster::parts;
use super::given::Container;
use super::variables::asks_for_security;

pub(super) const JAAS_OPTION: &str = "-Djava.security.auth.login.config=";
const TOKEN_MODULE: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule";
/// The login modules whose mechanisms Ringlog has.
const LOGIN_MODULES: [&str; 3] = [PLAIN_MODULE, SCRAM_MODULE, TOKEN_MODULE];
/// Parts of Java's options that sound like security, but don't concern the broker's clients.
const HARMLESS_OPTIONS: [&str; 3] = ["jmxremote", "-Dzookeeper.", "-Djava.security.egd"];

/// A login module of the broker.
struct Declaration<'a> {
    /// The variable or setting that it came from.
    origin: &'a str,
    /// The listener that it is meant for, in lower case.
    listener: Option<String>,
    module: LoginModule,
}

/// What the login modules say besides their users.
pub(super) struct Logins {
    /// The password with which the node logs in on the controller listener.
    pub(super) controller_password: Option<String>,
    /// Whether Kafka would accept any token without a signature.
    pub(super) has_unsigned_tokens: bool,
}

impl<'a> Import<'a> {
    fn parse_jaas(&self, origin: &str, text: &str) -> Vec<LoginModule> {
        LoginModule::parse_all(text).unwrap_or_else(|why| {
            self.refuse(origin, &format!("its JAAS configuration is invalid: {why}"));
            Vec::new()
        })
    }

    /// The modules of all listeners. Those of variables come before those of the file.
    fn declarations(&mut self, container: Container<'_>) -> Vec<Declaration<'a>> {
        let mut all = Vec::new();
        for (origin, text) in self.kafka.iter().filter(|(name, _)| name.ends_with("sasl.jaas.config")) {
            let listener = origin.strip_prefix(LISTENER_PREFIX).and_then(|it| it.split('.').next());
            let declare = |module| Declaration { origin, listener: listener.map(str::to_owned), module };
            all.extend(self.parse_jaas(origin, text).into_iter().map(declare));
            self.done.push(origin);
        }
        for option in
            self.peek("opts").unwrap_or_default().split_whitespace().map(|it| it.replace(['"', '\''], ""))
        {
            let is_harmless = HARMLESS_OPTIONS.iter().any(|it| option.contains(it));
            match option.strip_prefix(JAAS_OPTION).map(|path| (container.read)(path.trim_start_matches('=')))
            {
                Some(Ok(text)) => {
                    all.extend(self.parse_jaas("opts", &text).into_iter().filter_map(|module| {
                        let listener = match module.section.as_deref()? {
                            "KafkaServer" => None,
                            other => Some(other.strip_suffix(".KafkaServer")?.to_lowercase()),
                        };
                        Some(Declaration { origin: "opts", listener, module })
                    }));
                    self.done.push("opts");
                }
                Some(Err(why)) => {
                    self.refuse("opts", &format!("the JAAS file can't be read ({why}); correct its path"))
                }
                None if !is_harmless && asks_for_security(option.split('=').next().unwrap_or_default()) => {
                    self.refuse("opts", "Java's options for security have no effect here; remove them, except for the JAAS file");
                }
                None => {}
            }
        }
        all
    }

    /// The names of the listeners that offer SASL with PLAIN.
    fn plain_listeners(&self) -> Vec<String> {
        let listeners = parts(self.settings.get("listeners").map_or("", String::as_str));
        let names = listeners.filter_map(|it| Some(it.split_once("://")?.0));
        let has_plain = |name: &&str| {
            let own = self.peek(&format!("{LISTENER_PREFIX}{}.sasl.enabled.mechanisms", name.to_lowercase()));
            let mechanisms = own.or(self.peek("sasl.enabled.mechanisms")).unwrap_or("PLAIN");
            parts(mechanisms).any(|it| it.eq_ignore_ascii_case("PLAIN"))
        };
        names
            .filter(|it| self.protocol(it).is_some_and(SecurityProtocol::has_sasl))
            .filter(has_plain)
            .map(str::to_owned)
            .collect()
    }

    pub(super) fn users(&mut self, container: Container<'_>) -> Logins {
        let (of_controllers, all): (Vec<_>, Vec<_>) =
            self.declarations(container).into_iter().partition(|it| {
                it.listener
                    .as_ref()
                    .is_some_and(|it| self.is_of_controllers(&format!("{LISTENER_PREFIX}{it}.")))
            });
        let listeners = self.plain_listeners();
        let mut users = Vec::new();
        for listener in &listeners {
            let find = |wanted| all.iter().find(|it| it.module.name == PLAIN_MODULE && it.listener == wanted);
            let Some(Declaration { module, .. }) = find(Some(listener.to_lowercase())).or_else(|| find(None))
            else {
                continue;
            };
            let user = |(name, password): (&str, &str)| InitialUser {
                name: name.to_owned(),
                password: format!("{listener}:{password}"),
            };
            users.extend(module.users().map(user));
        }
        for Declaration { origin, module, .. } in &all {
            if !LOGIN_MODULES.contains(&module.name.as_str()) {
                self.refuse(
                    origin,
                    "its login module can't be loaded; use Kafka's module for PLAIN, SCRAM or OAUTHBEARER",
                );
            } else if module.users().any(|(_, password)| has_reference(origin, password)) {
                self.refuse(origin, NO_REFERENCES);
            } else if module.users().any(|(name, _)| !users.iter().any(|it| it.name == name)) {
                let why = "as in Kafka, only the module of PLAIN declares users, for listeners with PLAIN";
                self.missing.push(format!("{origin} in part: {why}; RINGLOG_INITIAL_USERS declares others"));
            }
        }
        if !users.is_empty() {
            self.set(LISTENERS_KEY, write_users(&users));
        }
        let mut for_controllers = of_controllers.iter().chain(all.iter().filter(|it| it.listener.is_none()));
        let validates = |name: &String| {
            name.ends_with(KEYS_URL)
                || name.ends_with("server.callback.handler.class")
                || name.starts_with("unsecuredValidator")
        };
        Logins {
            controller_password: for_controllers.find_map(|it| it.module.options.get("password").cloned()),
            has_unsigned_tokens: !self.kafka.keys().any(validates)
                && all.iter().any(|it| it.module.name == TOKEN_MODULE)
                && !all.iter().any(|it| it.module.options.keys().any(validates)),
        }
    }
}
