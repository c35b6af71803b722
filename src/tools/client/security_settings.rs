//! How clients protect their connections and authenticate, with the settings of Apache Kafka's clients.

use super::ConnectOptions;
use ringlog_base::{ClientTls, SortedMap};
use ringlog_conf::jaas::{LoginModule, PLAIN_MODULE, SCRAM_MODULE};
use ringlog_conf::{KeyStoreSettings, SchemaRegistrySettings, parse_properties};
use ringlog_io::CheckedTls;
use ringlog_rt::{KeyStore, PageLogin, TlsClientConfig, TlsClientSources, read_password, read_private_file};
use ringlog_security::sasl::ClientLogin;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

const PROTOCOL: &str = "security.protocol";
const MECHANISM: &str = "sasl.mechanism";
const JAAS_CONFIG: &str = "sasl.jaas.config";
/// librdkafka's names for the user and the password, which are easier to write than `sasl.jaas.config`.
const USER: &str = "sasl.username";
const PASSWORD: &str = "sasl.password";
/// A file with the password, such as a key of a Kubernetes Secret. Kafka's clients have no such setting.
const PASSWORD_FILE: &str = "sasl.password.file";
const VERSIONS: &str = "ssl.enabled.protocols";
const HOST_ALGORITHM: &str = "ssl.endpoint.identification.algorithm";

/// The name that the schema registry's login has in most files for Confluent's clients.
const SHORT_USER_INFO: &str = "basic.auth.user.info";

/// The supported settings that contain a secret.
const SECRET: [&str; 5] =
    [JAAS_CONFIG, PASSWORD, "ssl.keystore.password", "ssl.keystore.key", "ssl.key.password"];

/// The other supported settings. The password of a trust store protects nothing that is secret.
const PUBLIC: [&str; 14] = [
    PROTOCOL,
    VERSIONS,
    MECHANISM,
    USER,
    PASSWORD_FILE,
    HOST_ALGORITHM,
    "ssl.truststore.location",
    "ssl.truststore.type",
    "ssl.truststore.password",
    "ssl.truststore.certificates",
    "ssl.keystore.location",
    "ssl.keystore.type",
    "ssl.keystore.certificate.chain",
    "ssl.key.location",
];

/// The prefixes of the keys that affect security. The last prefix is for settings that read passwords from other files.
const SECURITY_PREFIXES: [&str; 4] = ["security.", "sasl.", "ssl.", "config.providers"];

/// The login modules that take a user name and a password. Java's client accepts both with every mechanism.
const LOGIN_MODULES: [&str; 2] = [PLAIN_MODULE, SCRAM_MODULE];

/// Prefixes of settings that are ignored: they tune Java's TLS, or belong to mechanisms that `login` refuses.
const UNNEEDED: [&str; 10] = [
    "sasl.kerberos.",
    "sasl.login.connect.",
    "sasl.login.re",
    "sasl.oauthbearer.",
    "ssl.cipher.suites",
    "ssl.keymanager.algorithm",
    "ssl.protocol",
    "ssl.provider",
    "ssl.secure.random.",
    "ssl.trustmanager.algorithm",
];

/// librdkafka's names for some settings.
const ALIASES: [(&str, &str); 3] = [
    ("sasl.mechanisms", MECHANISM),
    ("ssl.ca.location", "ssl.truststore.location"),
    ("ssl.certificate.location", "ssl.keystore.location"),
];

/// Maximum size of a properties file with a secret.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The TLS and SASL settings of a client. By default, connections are neither encrypted nor authenticated.
#[derive(Clone, Debug, Default)]
pub struct ClientSecurity {
    pub tls: Option<TlsClientConfig>,
    pub login: Option<ClientLogin>,
}

impl ClientSecurity {
    #[must_use]
    pub fn connect_options(&self, client_id: &str, timeout: Duration) -> ConnectOptions {
        ConnectOptions::new(
            client_id,
            timeout,
            self.tls.clone().map(|it| Rc::new(it) as CheckedTls),
            self.login.clone(),
        )
    }

    /// Reads a properties file into a form that refers to no file, and so can be sent to a broker.
    ///
    /// # Errors
    /// As for `read`.
    pub fn read_portable(path: &str) -> Result<(Option<ClientTls>, Option<ClientLogin>), String> {
        let parsed =
            SecuritySettings::parse(&read_properties(path)?).map_err(|why| format!("{path}: {why}"))?;
        Ok((parsed.tls.map(|files| files.read(|sources| sources.to_pem())).transpose()?, parsed.login))
    }

    /// Whether a key of a properties file is about security or the schema registry, rather than about producing or consuming.
    #[must_use]
    pub fn covers(key: &str) -> bool {
        SECURITY_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
            || SchemaRegistrySettings::KEYS.contains(&key)
    }

    /// The credentials for a broker's HTTP pages, derived from these settings.
    #[must_use]
    pub fn page_login(&self) -> PageLogin {
        let header = |is_encrypted| self.login.as_ref().and_then(|it| it.http_authorization(is_encrypted));
        PageLogin { tls: self.tls.clone(), authorization: header(true), is_secret: header(false).is_none() }
    }

    /// Reads a properties file and the files that it refers to.
    ///
    /// # Errors
    /// A file is unreadable or invalid. The message is for the user.
    pub fn read(path: &str) -> Result<Self, String> {
        Self::new(Some(path), &SortedMap::new())
    }

    /// Reads the properties file, if there is one, and applies `settings` on top of it. Unlike a file, which other
    /// programs may read too, `settings` may have only keys that have an effect.
    ///
    /// # Errors
    /// A file is unreadable, or a setting is invalid. The message is for the user.
    pub fn new(path: Option<&str>, settings: &SortedMap<String, String>) -> Result<Self, String> {
        let supported = [&PUBLIC[..], &SECRET, &SchemaRegistrySettings::KEYS].concat();
        if let Some(key) = settings.keys().find(|key| !supported.contains(&key.as_str())) {
            return Err(format!("{key}: not supported; the settings are {}", supported.join(", ")));
        }
        let mut properties = path.map(read_properties).transpose()?.unwrap_or_default();
        if settings.contains_key(JAAS_CONFIG) {
            properties.retain(|key, _| ![USER, PASSWORD, PASSWORD_FILE].contains(&key.as_str()));
        }
        if settings.contains_key(PASSWORD_FILE) {
            properties.remove(PASSWORD);
        }
        properties.extend(settings.clone());
        let parsed = SecuritySettings::parse(&properties).map_err(|why| match path {
            Some(path) if settings.is_empty() => format!("{path}: {why}"),
            _ => why,
        })?;
        let is_unused = |key: &&String| {
            key.starts_with("sasl.") && parsed.login.is_none()
                || key.starts_with("ssl.") && parsed.tls.is_none()
        };
        if let Some(key) = settings.keys().find(is_unused).filter(|_| !properties.contains_key(PROTOCOL)) {
            return Err(format!("{key}: has no effect without {PROTOCOL}"));
        }
        let tls = parsed
            .tls
            .map(|files| {
                files.read(if files.allows_tls_1_2 {
                    TlsClientConfig::new
                } else {
                    TlsClientConfig::only_tls_1_3
                })
            })
            .transpose()?;
        Ok(ClientSecurity { tls, login: parsed.login })
    }
}

/// Reads the settings of a schema registry from the same sources as `ClientSecurity::new`. `url` replaces their URL.
///
/// # Errors
/// The file is unreadable, or a setting is invalid. The message is for the user.
pub fn schema_registry(
    path: Option<&str>,
    settings: &SortedMap<String, String>,
    url: Option<&str>,
) -> Result<Option<SchemaRegistrySettings>, String> {
    const URL: &str = SchemaRegistrySettings::URL;
    let mut properties = path.map(read_properties).transpose()?.unwrap_or_default();
    properties.extend(settings.clone());
    if let Some(url) = url {
        // The password of one registry must not go to another.
        let is_other = |old: String| old.trim_end_matches('/') != url.trim_end_matches('/');
        if properties.insert(URL.to_owned(), url.to_owned()).is_some_and(is_other) {
            properties.retain(|key, _| key == URL);
        }
    }
    // Other programs may get the URL from elsewhere, so a file without it is fine.
    if !properties.contains_key(URL)
        && !SchemaRegistrySettings::KEYS.iter().any(|key| settings.contains_key(*key))
    {
        return Ok(None);
    }
    if let Some(user_info) = properties.remove(SHORT_USER_INFO) {
        properties.entry(SchemaRegistrySettings::USER_INFO.to_owned()).or_insert(user_info);
    }
    SchemaRegistrySettings::read(&|key| value(&properties, key).unwrap_or_default())
}

/// The list of brokers in a properties file, if it has one.
///
/// # Errors
/// The file is unreadable.
pub fn bootstrap_servers(path: &str) -> Result<Option<String>, String> {
    let mut properties = read_properties(path)?;
    Ok(properties.remove("bootstrap.servers").or_else(|| properties.remove("metadata.broker.list")))
}

/// Reads a properties file, which must be private if it has a secret.
///
/// # Errors
/// A message for the user.
pub fn read_properties(path: &str) -> Result<SortedMap<String, String>, String> {
    let usual = |(key, value): (String, String)| {
        let key = key.to_lowercase();
        (ALIASES.iter().find(|it| it.0 == key).map_or(key, |it| it.1.to_owned()), value)
    };
    let parse = |content: &[u8]| {
        parse_properties(content)
            .map(|it| SortedMap::from_iter(it.into_iter().map(usual)))
            .map_err(|why| format!("{path}: {why}"))
    };
    let properties = parse(&read_file(path)?)?;
    let mut secret = SECRET.into_iter().chain([SchemaRegistrySettings::USER_INFO, SHORT_USER_INFO]);
    match secret.any(|key| properties.contains_key(key)) {
        true => parse(&read_private_file(Path::new(path), FILE_BYTES_MAX)?),
        false => Ok(properties),
    }
}

#[expect(clippy::disallowed_methods, reason = "files are read before a run, by no shard")]
fn read_file(path: &str) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("{path}: {error}"))
}

/// The checked settings of a properties file.
#[derive(Debug)]
struct SecuritySettings {
    tls: Option<TlsFiles>,
    login: Option<ClientLogin>,
}

#[derive(Debug, PartialEq, Eq)]
struct TlsFiles {
    /// `None` stands for the machine's authorities.
    trust_store: Option<KeyStoreSettings>,
    allows_tls_1_2: bool,
    key_store: Option<KeyStoreSettings>,
    verifies_host: bool,
}

impl TlsFiles {
    fn read<T>(&self, build: fn(&TlsClientSources<'_>) -> Result<T, String>) -> Result<T, String> {
        build(&TlsClientSources {
            trust_store: &self
                .trust_store
                .as_ref()
                .map_or_else(|| Ok(KeyStore::of_machine()), KeyStore::read_trust_store)?,
            key_store: self.key_store.as_ref().map(KeyStore::read_key_store).transpose()?.as_ref(),
            verifies_host: self.verifies_host,
        })
    }
}

impl SecuritySettings {
    fn parse(properties: &SortedMap<String, String>) -> Result<Self, String> {
        let supported = [&PUBLIC[..], &SECRET].concat();
        let is_unsupported = |key: &&String| {
            let matters = SECURITY_PREFIXES.iter().any(|prefix| key.starts_with(prefix));
            matters && !supported.contains(&key.as_str()) && !UNNEEDED.iter().any(|it| key.starts_with(it))
        };
        let unsupported: Vec<&str> = properties.keys().filter(is_unsupported).map(String::as_str).collect();
        if !unsupported.is_empty() {
            let (unsupported, supported) = (unsupported.join(", "), supported.join(", "));
            return Err(format!("{unsupported}: not supported; the security settings are {supported}"));
        }
        let protocol = value(properties, PROTOCOL).unwrap_or("PLAINTEXT");
        let (with_tls, with_sasl) = match protocol.to_ascii_uppercase().as_str() {
            "PLAINTEXT" => (false, false),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            _ => return Err(format!("{PROTOCOL}: must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL")),
        };
        let tls = with_tls.then(|| tls_files(properties)).transpose()?;
        let login = with_sasl.then(|| login(properties)).transpose()?;
        Ok(SecuritySettings { tls, login })
    }
}

fn value<'a>(properties: &'a SortedMap<String, String>, key: &str) -> Option<&'a str> {
    properties.get(key).map(|value| value.trim())
}

fn tls_files(properties: &SortedMap<String, String>) -> Result<TlsFiles, String> {
    let setting = |name: &str| value(properties, name).unwrap_or_default();
    let trust_store = KeyStoreSettings::trust_store("ssl", &setting)?;
    let allows_tls_1_2 = setting(VERSIONS).is_empty() || setting(VERSIONS).contains("TLSv1.2");
    let verifies_host = match value(properties, HOST_ALGORITHM) {
        Some("" | "none") => false,
        None => true,
        Some(name) if name.eq_ignore_ascii_case("https") => true,
        Some(_) => return Err(format!("{HOST_ALGORITHM}: must be https or empty")),
    };
    Ok(TlsFiles {
        trust_store,
        allows_tls_1_2,
        key_store: KeyStoreSettings::key_store("ssl", &setting)?,
        verifies_host,
    })
}

fn login(properties: &SortedMap<String, String>) -> Result<ClientLogin, String> {
    let password = match (value(properties, PASSWORD), value(properties, PASSWORD_FILE)) {
        (None, Some(path)) => {
            Some(read_password(Path::new(path)).map_err(|why| format!("{PASSWORD_FILE}: {why}"))?)
        }
        (password, _) => password.map(str::to_owned),
    };
    let (user, password) = match (value(properties, USER), password) {
        (Some(user), Some(password)) => (user.to_owned(), password),
        (None, None) => jaas_login(properties)?,
        _ => return Err(format!("{USER} and {PASSWORD}: one needs the other")),
    };
    let mechanism = value(properties, MECHANISM).unwrap_or("GSSAPI");
    ClientLogin::new(mechanism, user, password)
        .ok_or_else(|| format!("{MECHANISM}: must be PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512, not {mechanism}"))
}

/// The user and the password in `sasl.jaas.config`.
fn jaas_login(properties: &SortedMap<String, String>) -> Result<(String, String), String> {
    let required = || format!("{JAAS_CONFIG}: required with SASL, or else {USER} and {PASSWORD}");
    let text = value(properties, JAAS_CONFIG).ok_or_else(required)?;
    let failed = |why: String| format!("{JAAS_CONFIG}: {why}");
    let modules = LoginModule::parse_all(text).map_err(|why| failed(why.to_owned()))?;
    let [mut module] =
        <[_; 1]>::try_from(modules).map_err(|_| failed("expected one login module".to_owned()))?;
    if !LOGIN_MODULES.contains(&module.name.as_str()) {
        return Err(failed(format!("the login module must be {}", LOGIN_MODULES.join(" or "))));
    }
    let mut option = |name: &str| module.options.remove(name).filter(|value| !value.is_empty());
    let (Some(user), Some(password)) = (option("username"), option("password")) else {
        return Err(failed("username and password are required".to_owned()));
    };
    if let Some(other) = module.options.keys().next() {
        return Err(failed(format!("the option {other} isn't supported")));
    }
    Ok((user, password))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_conf::Secret;
    use std::process::Command;

    #[test]
    fn the_password_of_a_schema_registry_goes_to_no_other() {
        let has_password = |configured: Option<&str>, flag| {
            let url = configured.map(|url| (SchemaRegistrySettings::URL, url));
            let pairs = url.into_iter().chain([(SchemaRegistrySettings::USER_INFO, "me:hush")]);
            let settings = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
            assert!(ClientSecurity::new(None, &settings).is_ok());
            schema_registry(None, &settings, flag).map(|found| found.unwrap().user_info.is_some())
        };
        assert_eq!(has_password(Some("http://a"), None), Ok(true));
        assert_eq!(has_password(Some("http://a"), Some("http://a/")), Ok(true));
        assert_eq!(has_password(None, Some("http://b")), Ok(true));
        assert_eq!(has_password(Some("http://a"), Some("http://b")), Ok(false));
        assert!(has_password(None, None).is_err());
    }

    const MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule";

    fn parse(text: &str) -> Result<SecuritySettings, String> {
        SecuritySettings::parse(&parse_properties(text.replace("MODULE", MODULE).as_bytes()).unwrap())
    }

    #[test]
    fn files_for_kafkas_tools_work() {
        let settings = parse("bootstrap.servers=x\nacks=all\nunknown=1").unwrap();
        assert!(settings.tls.is_none() && settings.login.is_none());
        let settings = parse(
            "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\nclient.id=x\n\
             sasl.jaas.config=MODULE required \\\n  username=\"alice\" \\\n  password=\"secret\";\n\
             ssl.truststore.type=PEM\nssl.truststore.location=/ca.pem\n\
             ssl.keystore.location=/own.jks\nssl.keystore.password=x \nssl.endpoint.identification.algorithm=",
        );
        let settings = settings.unwrap();
        let login = settings.login.unwrap();
        assert_eq!((login.mechanism(), login.user()), ("SCRAM-SHA-512", "alice"));
        let TlsFiles { trust_store, key_store, verifies_host, .. } = settings.tls.unwrap();
        let own = KeyStoreSettings { password: Secret::new("x"), ..KeyStoreSettings::file("/own.jks") };
        assert_eq!(
            (trust_store.unwrap().source.name(), key_store, verifies_host),
            ("/ca.pem", Some(own), false)
        );
        let settings =
            parse("security.protocol=ssl\nssl.truststore.type=pem\nssl.truststore.location=/ca.pem");
        assert!(settings.unwrap().tls.unwrap().verifies_host, "unless it is turned off");
    }

    #[test]
    fn single_settings_must_have_an_effect() {
        let new = |text: &str| ClientSecurity::new(None, &parse_properties(text.as_bytes()).unwrap());
        let login = "sasl.mechanism=PLAIN\nsasl.username=alice\nsasl.password=x\n";
        let security = new(&format!("{login}security.protocol=SASL_PLAINTEXT")).unwrap();
        assert_eq!(security.login.unwrap().user(), "alice");
        assert!(new(login).unwrap_err().contains("no effect without security.protocol"));
        assert!(new("acks=1").unwrap_err().starts_with("acks: not supported"));
        assert!(
            new("security.protocol=SASL_PLAINTEXT\nsasl.username=a").unwrap_err().contains("needs the other")
        );
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test writes the file that it reads")]
    fn a_password_comes_from_a_private_file_unless_it_is_given() {
        let path = std::env::temp_dir().join(format!("ringlog-client-{}.password", std::process::id()));
        let name = path.to_str().unwrap();
        let header = |content: &str, mode, more: &str| {
            std::fs::write(&path, content).unwrap();
            assert!(Command::new("chmod").args([mode, name]).status().unwrap().success());
            let sasl = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=a";
            let settings = parse(&format!("{sasl}\nsasl.password.file={name}\n{more}"))?;
            Ok::<_, String>(settings.login.unwrap().http_authorization(true).unwrap())
        };
        let (of_file, given) = (header("b\r\n", "600", ""), header("x", "600", "sasl.password=b"));
        let (public, empty) = (header("b", "644", ""), header("\n", "600", ""));
        std::fs::remove_file(&path).unwrap();
        assert_eq!([of_file.unwrap(), given.unwrap()], ["Basic YTpi"; 2]);
        assert!(public.unwrap_err().contains("chmod 6") && empty.unwrap_err().contains("has no password"));
    }

    #[test]
    fn what_is_not_supported_is_named() {
        let sasl = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n";
        for (text, why) in [
            (
                "ssl.protocol=TLS\nssl.engine.factory.class=x\nssl.x=1",
                "ssl.engine.factory.class, ssl.x: not supported",
            ),
            ("sasl.login.class=x", "sasl.login.class: not"),
            ("security.protocol=TLS", "security.protocol: must be"),
            ("security.protocol=SSL\nssl.truststore.type=BCFKS", "must be JKS, PKCS12 or PEM"),
            (sasl, "sasl.jaas.config: required"),
            (&format!("{sasl}sasl.jaas.config=a.B required username=a password=b;"), "login module must be"),
            (&format!("{sasl}sasl.jaas.config=MODULE required username=a;"), "username and password"),
            (
                &format!("{sasl}sasl.jaas.config=MODULE required username=a password=b tokenauth=true;"),
                "option tokenauth",
            ),
            (
                "security.protocol=SASL_PLAINTEXT\nsasl.jaas.config=MODULE required username=a password=b;",
                "not GSSAPI",
            ),
        ] {
            let problem = parse(text).unwrap_err();
            assert!(problem.contains(why), "{text}: {problem}");
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test writes the file that it reads")]
    fn a_password_that_others_can_read_is_refused() {
        let path = std::env::temp_dir().join(format!("ringlog-client-{}.properties", std::process::id()));
        let name = path.to_str().unwrap();
        let login = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n\
             sasl.jaas.config={MODULE} required username=a password=b;"
        );
        let read = |content: &str, mode| {
            std::fs::write(&path, content).unwrap();
            assert!(Command::new("chmod").args([mode, name]).status().unwrap().success());
            ClientSecurity::read(name)
        };
        assert!(read("ssl.key.password=x", "644").unwrap_err().contains("chmod 6"));
        let results = [read(&login, "644"), read(&login, "600"), read("client.id=x", "644")];
        std::fs::remove_file(&path).unwrap();
        let [refused, private, without] = results;
        assert!(refused.unwrap_err().contains("chmod 6"));
        assert!(private.unwrap().login.is_some() && without.unwrap().login.is_none());
    }
}
