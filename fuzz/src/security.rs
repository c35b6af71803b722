//! Fuzz targets for what decides who a client is and where an ACL applies.

use bytes::Bytes;
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_conf::{AuthorizerSettings, SaslSettings};
use ringlog_rt::KeyStore;
use ringlog_security::acl::{
    AclBinding, AclHost, AclIndex, AclOperation, Authorizer, PatternType, Permission, ResourceType,
};
use ringlog_security::sasl::{
    ClientLogin, HttpLogin, ITERATIONS_MIN, LoginContext, RecentLogins, SaslOutcome, SaslSession, SaslStep,
    ScramCredential, ScramMechanism, Users,
};
use ringlog_security::{Principal, SubjectRules};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

const METADATA: u8 = 3;
const SASL_HANDSHAKE: u8 = 17;
const API_VERSIONS: u8 = 18;
const SASL_AUTHENTICATE: u8 = 36;

/// Stands between the frames of the target `sasl`. No text has this byte.
const SEPARATOR: u8 = 0xff;

/// After this time, a client has to authenticate again.
const SESSION_MAX: Duration = Duration::from_secs(6);

struct Login {
    user: &'static str,
    /// The name of the mechanism, and the client's messages.
    said: &'static [&'static str],
}

/// Everything by which a client can log in to the target `sasl`. The proofs fit the random bits that the target uses,
/// and a fuzzer can't make others.
static LOGINS: [Login; 5] = [
    Login { user: "alice", said: &["PLAIN", "\0alice\0alice-secret"] },
    Login { user: "alice", said: &["PLAIN", "alice\0alice\0alice-secret"] },
    Login { user: "bob", said: &["PLAIN", "\0bob\0bob-secret"] },
    Login {
        user: "bob",
        said: &[
            "SCRAM-SHA-512",
            "n,a=bob,n=bob,r=b,x=y",
            "c=bixhPWJvYiw=,r=bBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=,x=z,\
             p=m7+UjKQ9T9e7XXv3XQBu4BF5wW8BNIcqP4Wz37NiY3uTrmWQwBbnWppr3w2hKjTy24Ay3yAD2swKygH5/KHQAg==",
        ],
    },
    Login {
        user: "alice",
        said: &[
            "SCRAM-SHA-256",
            "n,,n=alice,r=a",
            "c=biws,r=aBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=,\
             p=9AWondrV+GfPTrI9otSVGwv7Z6RfwDaVELH4d7gz6hU=",
        ],
    },
];

/// A client of a listener with SASL. The lowest bit of the first byte decides whether it has to authenticate again.
/// Frames follow, and each has an API key, a byte for the version and the time since the last one, and a body.
pub fn sasl(data: &[u8]) {
    let [choice, frames @ ..] = data else { return };
    let mut connection = Connection::new((choice & 1 == 1).then_some(SESSION_MAX));
    for frame in frames.split(|byte| *byte == SEPARATOR) {
        if !connection.take(frame) {
            return;
        }
        let Connection { session, login, said, .. } = &connection;
        assert_eq!(session.is_open(), login.is_some() && said.is_empty());
        assert_eq!(session.principal(), login.map(|(login, _)| Principal::user(login.user)));
    }
}

/// Logs in each client, with a request header for its messages and without. Then each client authenticates again as the
/// next one, which is refused if that is another user or mechanism.
pub fn sasl_seeds() -> Vec<Vec<u8>> {
    let frames = |login: &Login, version: u8| -> Vec<u8> {
        let messages = login.said[1..].iter().map(|message| (SASL_AUTHENTICATE, *message));
        let frames = [(SASL_HANDSHAKE, login.said[0])].into_iter().chain(messages).chain([(METADATA, "")]);
        frames.flat_map(|(key, body)| [&[SEPARATOR, key, version][..], body.as_bytes()].concat()).collect()
    };
    let once = |login: &Login| [0, 1].map(|version| [vec![0], frames(login, version)].concat());
    let twice = LOGINS.windows(2).map(|pair| [vec![1], frames(&pair[0], 1), frames(&pair[1], 1)].concat());
    LOGINS.iter().flat_map(once).chain(twice).collect()
}

struct Connection {
    session: SaslSession,
    session_max: Option<Duration>,
    users: Users,
    /// Knows the right passwords. To check them as usual would take too long.
    passwords: RecentLogins,
    now: Duration,
    /// What the client has said in the authentication in progress. Empty if there is none.
    said: Vec<Vec<u8>>,
    /// The last successful authentication, and its time.
    login: Option<(&'static Login, Duration)>,
    /// When the client last began to authenticate again. The clock has whole seconds.
    renewal: Option<Duration>,
}

fn context(users: &Users, now: Duration) -> LoginContext<'_> {
    LoginContext {
        is_barred: &|_| false,
        users,
        tokens: None,
        delegation_tokens: None,
        random: [7; 32],
        now,
        wall_ms: 0,
    }
}

impl Connection {
    fn new(session_max: Option<Duration>) -> Self {
        let user = |name: &'static str| {
            let credential = |mechanism| {
                let (password, salt) = (name.as_bytes(), Bytes::from_static(b"salt"));
                let new = ScramCredential::from_salted_password(mechanism, password, salt, ITERATIONS_MIN);
                (mechanism, Box::new(new))
            };
            (name.into(), SortedMap::from(ScramMechanism::ALL.map(credential)))
        };
        let users = Users::from(["alice", "bob"].map(user));
        let mechanisms = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"].map(str::to_owned).to_vec();
        let settings = SaslSettings::new(mechanisms, |_| session_max);
        let mut passwords = RecentLogins::new([1; 32]);
        for login in LOGINS.iter().filter(|login| login.said[0] == "PLAIN") {
            let mut session = SaslSession::new(&settings);
            session.shake_hands(login.said[0], 1);
            let step = session.take(login.said[1].as_bytes(), &context(&users, Duration::ZERO));
            let SaslStep::CheckPassword(check) = step else { panic!("{step:?}") };
            let password = check.fingerprint(passwords.key()).expect("the user exists");
            passwords.insert(password, Duration::ZERO);
        }
        let (session, said) = (SaslSession::new(&settings), Vec::new());
        Connection {
            session,
            session_max,
            users,
            passwords,
            now: Duration::ZERO,
            said,
            login: None,
            renewal: None,
        }
    }

    /// Returns whether the connection stays open.
    fn take(&mut self, frame: &[u8]) -> bool {
        let [key, argument, body @ ..] = frame else { return true };
        let (version, pause) = (i16::from(argument & 1), Duration::from_secs(u64::from(argument >> 1)));
        self.now += pause;
        if self.session.expects_bare_message() {
            return self.authenticate(body);
        }
        let is_admitted = self.session.admit(i16::from(*key), version == 1, self.now).is_ok();
        match *key {
            SASL_HANDSHAKE if is_admitted => self.shake_hands(body, version),
            SASL_AUTHENTICATE if is_admitted => self.authenticate(body),
            API_VERSIONS if self.login.is_none() => is_admitted,
            _ => {
                let is_valid = |(_, since)| self.session_max.is_none_or(|max| self.now < since + max);
                let is_known = self.said.is_empty() && self.login.is_some_and(is_valid);
                assert_eq!(is_admitted, is_known, "API key {key}");
                is_admitted
            }
        }
    }

    fn shake_hands(&mut self, mechanism: &[u8], version: i16) -> bool {
        let Ok(name) = std::str::from_utf8(mechanism) else { return false };
        match self.session.shake_hands(name, version).error {
            ErrorCode::None => {
                self.said = vec![mechanism.to_vec()];
                self.renewal = self.login.map(|_| self.now);
            }
            ErrorCode::IllegalSaslState => {
                let is_hasty = self.renewal == Some(self.now);
                assert!(self.login.is_some() && (self.session_max.is_none() || is_hasty));
            }
            _ => {
                assert!(!self.session.is_open());
                return false;
            }
        }
        true
    }

    fn authenticate(&mut self, message: &[u8]) -> bool {
        self.said.push(message.to_vec());
        // Who authenticates again must be the same user and use the same mechanism.
        let is_allowed = |new: &&Login| {
            self.login.is_none_or(|(old, _)| (old.user, old.said[0]) == (new.user, new.said[0]))
        };
        let mut logins = LOGINS.iter().filter(is_allowed);
        let expected = logins.find(|login| login.said.iter().map(|text| text.as_bytes()).eq(&self.said));
        match self.outcome(message) {
            SaslOutcome::Authenticated { lifetime, .. } => {
                let login = expected.unwrap_or_else(|| panic!("{:?} is enough to log in", self.said));
                assert_eq!(lifetime, self.session_max);
                self.login = Some((login, self.now));
                self.said.clear();
            }
            SaslOutcome::Continue(_) => assert!(expected.is_none()),
            SaslOutcome::Unexpected => {
                assert_eq!(self.said.len(), 1, "only without a handshake");
                self.said.clear();
            }
            SaslOutcome::Refused(_) | SaslOutcome::Ended => {
                assert!(expected.is_none() && !self.session.is_open(), "{:?} is refused", self.said);
                return false;
            }
        }
        true
    }

    fn outcome(&mut self, message: &[u8]) -> SaslOutcome {
        let step = match self.session.take(message, &context(&self.users, self.now)) {
            SaslStep::CheckPassword(check) => {
                assert!(!self.session.is_open(), "the password isn't checked yet");
                let password = check.fingerprint(self.passwords.key());
                let matches = password.is_some_and(|it| self.passwords.contains(it, Duration::ZERO));
                self.session.conclude(check, matches, self.now)
            }
            step => step,
        };
        let SaslStep::Outcome(outcome) = step else { panic!("a password is checked once") };
        outcome
    }
}

const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const UTF8_STRING: u8 = 0x0c;
const IA5_STRING: u8 = 0x16;

const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const COUNTRY: &[u8] = &[0x55, 4, 6];
const EMAIL_ADDRESS: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1];

/// A client's certificate, as given and with the input as its common name. No name may look like other attributes, or
/// like another name.
pub fn certificate(data: &[u8]) {
    let rules = SubjectRules::parse("DEFAULT").expect("a valid rule");
    let subject = |certificate: &[u8]| Some(read_subject(rules.principal(certificate)?.name()));
    subject(data);
    let name = String::from_utf8_lossy(data).into_owned();
    let named = certificate_of(&[&[attribute(COMMON_NAME, UTF8_STRING, data)]]);
    assert_eq!(subject(&named), Some(vec![("CN".to_owned(), name)]));
}

pub fn certificate_seeds() -> Vec<Vec<u8>> {
    let country = attribute(COUNTRY, UTF8_STRING, b"DE");
    let name = attribute(COMMON_NAME, UTF8_STRING, " Bob, \"Bü\" + C=DE#".as_bytes());
    let address = attribute(EMAIL_ADDRESS, IA5_STRING, b"bob@host");
    vec![certificate_of(&[&[country], &[name, address]]), b" a\0,\\=\r\n".to_vec()]
}

/// A value in DER.
fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = u16::try_from(content.len()).expect("inputs are small").to_be_bytes();
    let header = match length {
        [0, short @ ..0x80] => vec![tag, short],
        [0, long] => vec![tag, 0x81, long],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [&header, content].concat()
}

fn attribute(id: &[u8], tag: u8, value: &[u8]) -> Vec<u8> {
    der(SEQUENCE, &[der(6, id), der(tag, value)].concat())
}

/// A certificate with this subject (RFC 5280, section 4.1). Fields that nobody reads are empty.
fn certificate_of(subject: &[&[Vec<u8>]]) -> Vec<u8> {
    let names: Vec<u8> = subject.iter().flat_map(|attributes| der(SET, &attributes.concat())).collect();
    let (version, number, empty) = (der(0xa0, &der(2, &[2])), der(2, &[1]), der(SEQUENCE, &[]));
    let fields = [version, number, empty.clone(), empty.clone(), empty, der(SEQUENCE, &names)].concat();
    der(SEQUENCE, &der(SEQUENCE, &fields))
}

/// Reads the types and values of a subject, as an administrator does who writes an ACL for it (RFC 2253).
fn read_subject(text: &str) -> Vec<(String, String)> {
    let (mut attributes, mut rest) = (Vec::new(), text);
    while !rest.is_empty() {
        let (kind, value_on) = rest.split_once('=').expect("an attribute has a type");
        assert!(kind.chars().all(|c| c.is_ascii_alphanumeric() || c == '.'), "{text:?}");
        let (mut value, mut chars) = (String::new(), value_on.chars());
        while let Some(c) = chars.next() {
            match c {
                ',' | '+' => break,
                '\\' => match chars.next().expect("a backslash escapes something") {
                    '0' => {
                        assert_eq!(chars.next(), Some('0'));
                        value.push('\0');
                    }
                    escaped => value.push(escaped),
                },
                other => {
                    assert!(!"=<>;\"".contains(other), "{text:?}");
                    value.push(other);
                }
            }
        }
        attributes.push((kind.to_owned(), value));
        rest = chars.as_str();
    }
    attributes
}

/// The host of an ACL. An address covers itself, and a range covers the addresses that have the same first bits.
pub fn acl_host(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let Ok(host) = AclHost::parse(text.into()) else { return };
    assert_eq!(*host.text(), text);
    let (mut acls, settings, principal) =
        (AclIndex::default(), AuthorizerSettings::default(), Principal::user("a"));
    acls.insert(&AclBinding {
        resource: ResourceType::Topic,
        pattern: PatternType::Literal,
        name: "t".into(),
        principal: "User:a".into(),
        host,
        operation: AclOperation::Read,
        permission: Permission::Allow,
    });
    let covers = |client: IpAddr| {
        let host = &client.to_string();
        let authorizer = Authorizer { settings: &settings, acls: &acls, principal: &principal, host };
        authorizer.allows(AclOperation::Read, ResourceType::Topic, "t")
    };
    let (address, bits) = text.split_once('/').unwrap_or((text, ""));
    let Ok(address) = address.parse::<IpAddr>() else {
        // The address of a range may have more zeros than Rust reads.
        assert!(text.contains('/') || covers(Ipv4Addr::LOCALHOST.into()) == (text == "*"));
        return;
    };
    // A client with an IPv4 address never counts as one with an IPv6 address.
    let is_usual = |address: IpAddr| address.to_canonical() == address;
    assert_eq!(covers(address), is_usual(address));
    let width = if address.is_ipv4() { 32 } else { 128 };
    let bits = bits.parse().unwrap_or(width);
    for bit in 0..width {
        let other = match address {
            IpAddr::V4(address) => Ipv4Addr::from(u32::from(address) ^ 1 << (31 - bit)).into(),
            IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) ^ 1 << (127 - bit)).into(),
        };
        assert!(!is_usual(other) || covers(other) == (bit >= bits), "{other}");
    }
}

pub fn acl_host_seeds() -> Vec<Vec<u8>> {
    let hosts = ["*", "localhost", "127.0.0.1", "::1", "10.0.0.0/8", "172.16.0.0/12", "2001:db8::/32"];
    hosts.map(|host| host.as_bytes().to_vec()).to_vec()
}

/// The header `Authorization` of a request for a page. Only the password of a user lets a client in, as that user.
pub fn http_login(data: &[u8]) {
    let Ok(header) = str::from_utf8(data) else { return };
    let Connection { users, mut passwords, .. } = Connection::new(None);
    let Ok(login) = HttpLogin::read(header, Some(&users), None, 0) else { return };
    let HttpLogin::Password(user, check) = login else { panic!("a token is valid without keys") };
    if check.fingerprint(passwords.key()).is_some_and(|login| passwords.contains(login, Duration::ZERO)) {
        assert!(header.contains(&http_header(user.name())["Basic ".len()..]), "{user}");
    }
}

fn http_header(user: &str) -> String {
    let login = ClientLogin::new("PLAIN", user.to_owned(), format!("{user}-secret"));
    login.and_then(|login| login.http_authorization(true)).expect("the mechanism has passwords")
}

pub fn http_login_seeds() -> Vec<Vec<u8>> {
    vec![http_header("alice").into(), http_header("eve").into(), b"Bearer a.b.c".to_vec()]
}

/// The password of the keys in the seeds of the target `key_store`.
const KEY_PASSWORD: &str = "for-key";

/// A key store in any format: JKS, PKCS#12 or PEM. Without the store's password, no checksum ends the decoding early.
pub fn key_store(data: &[u8]) {
    for password in ["", KEY_PASSWORD] {
        let _ = read_key_store(data, password);
    }
}

fn read_key_store(data: &[u8], password: &str) -> Result<usize, String> {
    KeyStore::try_out(data, password, KEY_PASSWORD, 100)
}

pub fn key_store_seeds() -> Vec<Vec<u8>> {
    let valid: [(&[u8], &str); 3] = [
        (include_bytes!("../../src/rt/net/tls/key_stores/fixtures/java.jks"), ""),
        (include_bytes!("../../src/rt/net/tls/key_stores/fixtures/seed-aes.p12"), ""),
        (include_bytes!("../../src/rt/net/tls/key_stores/fixtures/seed-legacy.p12"), KEY_PASSWORD),
    ];
    valid.iter().for_each(|(key_store, password)| assert_eq!(read_key_store(key_store, password), Ok(2)));
    let with_mac = include_bytes!("../../src/rt/net/tls/key_stores/fixtures/legacy.p12");
    let section =
        |label: &str, body: &str| format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n");
    let encrypted = "DEK-Info: DES-EDE3-CBC,0011223344556677\n\nAAAAAAAAAAA=";
    let pem = section("CERTIFICATE", "MAA=") + &section("EC PRIVATE KEY", encrypted);
    valid
        .iter()
        .map(|(key_store, _)| key_store.to_vec())
        .chain([with_mac.to_vec(), pem.into_bytes()])
        .collect()
}
