//! The fixtures come from the real tools (`fixtures/make`). `ci/security/stores` tests many more variants.

use super::*;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

const JAVA_JKS: &[u8] = include_bytes!("fixtures/java.jks");
const JAVA_PKCS12: &[u8] = include_bytes!("fixtures/java.p12");
const LEGACY_PKCS12: &[u8] = include_bytes!("fixtures/legacy.p12");

fn key_store(bytes: &[u8], password: &str, key_password: &str) -> KeyStore {
    let mut key_store = KeyStore::from_bytes("x", bytes.to_vec());
    (key_store.settings.password, key_store.settings.key_password) =
        (Secret::new(password), Secret::new(key_password));
    key_store
}

fn legacy_password() -> Password<'static> {
    Password::new("stöße", ROUNDS_MAX)
}

fn pem(parts: &[&str]) -> KeyStore {
    KeyStore::from_bytes("x", parts.concat().into_bytes())
}

/// The common names of certificates, separated by spaces.
fn names(certificates: &[CertificateDer<'_>]) -> String {
    let name = |certificate: &CertificateDer<'_>| {
        let parts =
            super::super::certificate::canonical_name(CertificateFields::read(certificate).unwrap().subject);
        String::from_utf8(parts[1].clone()).unwrap()
    };
    certificates.iter().map(name).collect::<Vec<_>>().join(" ")
}

fn chain(key_store: &KeyStore) -> Result<String, String> {
    key_store.certified_key().map(|own| names(&own.cert))
}

type Issued = CertifiedIssuer<'static, KeyPair>;

fn issue(name: &str, is_ca: bool, issuer: Option<&Issued>) -> Issued {
    let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = if is_ca { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::NoCa };
    match issuer {
        Some(issuer) => CertifiedIssuer::signed_by(params, key, issuer).unwrap(),
        None => CertifiedIssuer::self_signed(params, key).unwrap(),
    }
}

#[test]
fn key_stores_of_the_real_tools_are_read_and_trust_what_java_trusts() {
    for (key_store, trusted) in [
        (key_store(JAVA_JKS, "for-store", "for-key"), "broker"),
        (key_store(JAVA_JKS, "", "for-key"), "broker"),
        (key_store(LEGACY_PKCS12, "stöße", ""), "broker"),
        (key_store(JAVA_PKCS12, "for-store", ""), "broker root"),
    ] {
        assert_eq!(chain(&key_store).unwrap(), "broker root");
        assert_eq!(names(&key_store.trusted().unwrap()), trusted);
    }
}

#[test]
fn a_wrong_or_missing_password_is_named() {
    for (key_store, why) in [
        (key_store(JAVA_JKS, "wrong", "for-key"), "ssl.keystore.password is wrong"),
        (key_store(JAVA_JKS, "for-store", "wrong"), "ssl.key.password is wrong"),
        (key_store(JAVA_JKS, "for-store", ""), "a password of its own; set ssl.key.password"),
        (key_store(JAVA_JKS, "", ""), "encrypted; set ssl.key.password"),
        (key_store(LEGACY_PKCS12, "wrong", ""), "ssl.keystore.password is wrong"),
        (key_store(LEGACY_PKCS12, "", ""), "encrypted; set ssl.keystore.password"),
    ] {
        assert!(chain(&key_store).unwrap_err().contains(why), "{why}: {:?}", chain(&key_store));
    }
}

#[test]
fn a_damaged_key_store_is_refused() {
    for end in 0..JAVA_JKS.len() {
        assert!(jks::read(&JAVA_JKS[..end], "").is_err(), "{end}");
        let mut changed = JAVA_JKS.to_vec();
        changed[end] ^= 0x81;
        assert!(jks::read(&changed, "for-store").is_err(), "{end}");
    }
    assert!(
        (0..LEGACY_PKCS12.len()).all(|end| pkcs12::read(&LEGACY_PKCS12[..end], &legacy_password()).is_err())
    );
    // The last bytes before the MAC are attributes of the key, which no other check covers.
    let mac = asn1::Element::read(LEGACY_PKCS12).unwrap().at(2).unwrap().encoded;
    let mut changed = LEGACY_PKCS12.to_vec();
    changed[LEGACY_PKCS12.len() - mac.len() - 1] ^= 1;
    assert_eq!(pkcs12::read(&changed, &legacy_password()).err(), Some(KeyStoreError::WrongPassword));
}

#[test]
fn the_iterations_of_a_key_store_have_a_common_limit() {
    // The integrity check and the certificates take 2,048 iterations each.
    assert_eq!(KeyStore::try_out(LEGACY_PKCS12, "stöße", "", 4096), Ok(2));
    assert!(KeyStore::try_out(LEGACY_PKCS12, "stöße", "", 4095).unwrap_err().contains("iterations"));
}

#[test]
fn a_key_store_may_be_encoded_without_lengths_and_in_pieces() {
    let open = |tag: u8, parts: &[&[u8]]| [&[tag, 0x80][..], &parts.concat(), &[0, 0]].concat();
    let [version, content, mac] = asn1::Element::read(LEGACY_PKCS12).unwrap().children().unwrap()[..] else {
        panic!("a store has three fields");
    };
    let safes = content.at(1).unwrap().at(0).unwrap().bytes().unwrap();
    let pieces: Vec<u8> =
        safes.chunks(100).flat_map(|piece| [&[4, piece.len() as u8], piece].concat()).collect();
    let content = open(0x30, &[content.at(0).unwrap().encoded, &open(0xa0, &[&open(0x24, &[&pieces])])]);
    let encoded = open(0x30, &[version.encoded, &content, mac.encoded]);
    assert_eq!(chain(&key_store(&encoded, "stöße", "")).unwrap(), "broker root");
}

#[test]
fn a_chain_may_have_any_order() {
    let (root, other) = (issue("root", true, None), issue("other", true, None));
    let middle = issue("middle", true, Some(&root));
    let own = issue("own", false, Some(&middle));
    let mut parts = [root.pem(), other.pem(), own.key().serialize_pem(), middle.pem(), root.pem(), own.pem()];
    for _ in 0..parts.len() {
        parts.rotate_left(1);
        assert_eq!(chain(&pem(&[&parts.concat()])).unwrap(), "own middle root");
    }
    let with_authority = pem(&[&root.key().serialize_pem(), &parts.concat()]);
    assert_eq!(chain(&with_authority).unwrap(), "own middle root");
}

#[test]
fn pem_may_be_one_line_and_a_key_may_be_encrypted_and_separate() {
    let Entries { keys, chains, .. } = pkcs12::read(LEGACY_PKCS12, &legacy_password()).unwrap();
    let [StoredKey::Encrypted(key)] = &keys[..] else { panic!("the store has one encrypted key") };
    let section = |label: &str, der: &[u8]| {
        format!("-----BEGIN {label}----- {} -----END {label}----- ", BASE64_STANDARD.encode(der))
    };
    let certificates = section("CERTIFICATE", &chains[1]) + &section("CERTIFICATE", &chains[0]);
    let mut key_store = key_store(certificates.as_bytes(), "", "stöße");
    key_store.key_bytes = section("ENCRYPTED PRIVATE KEY", key).into_bytes();
    assert_eq!(chain(&key_store).unwrap(), "broker root");
}

#[test]
fn a_certificate_that_is_commented_out_is_not_trusted() {
    let (old, new) = (issue("old", true, None), issue("new", true, None));
    let old: String = old.pem().lines().map(|line| format!("# {line}\n")).collect();
    assert_eq!(names(&pem(&[&old, &new.pem()]).trusted().unwrap()), "new");
}

#[test]
fn text_before_a_section_and_trust_settings_are_skipped() {
    let with_settings = |name: &str, settings: &[u8]| {
        let body = BASE64_STANDARD.encode([issue(name, true, None).der(), settings].concat());
        format!("-----BEGIN TRUSTED CERTIFICATE-----\n{body}\n-----END TRUSTED CERTIFICATE-----\n")
    };
    // The lists of trusted and of rejected uses have the tags 0x30 and 0xa0. Each has clientAuth.
    let uses = |tag| [0x30, 12, tag, 10, 6, 8, 0x2b, 6, 1, 5, 5, 7, 3, 2];
    let sections = [
        format!("ca.crt: {}", issue("text", true, None).pem()),
        with_settings("plain", &[]),
        with_settings("rejected", &uses(0xa0)),
        with_settings("trusted", &uses(0x30)),
        format!("# {}", issue("comment", true, None).pem().repeat(2).replace('\n', " ")),
    ];
    assert_eq!(names(&pem(&[&sections.concat()]).trusted().unwrap()), "text plain trusted");
}

#[test]
fn a_problem_with_the_files_is_explained() {
    let (good, other) = (issue("good", false, None), issue("other", false, None));
    let (key, certificate) = (good.key().serialize_pem(), good.pem());
    let mut mistyped = key_store(JAVA_JKS, "", "");
    mistyped.settings.is_pem = Some(true);
    for (key_store, why) in [
        (
            pem(&[&certificate]),
            "no private key in it; if the key has a file of its own, set ssl.key.location",
        ),
        (pem(&[&key]), "no certificate"),
        (pem(&[&key, &other.pem()]), "doesn't belong to any"),
        (pem(&[&key, &certificate[..100]]), "damaged or incomplete"),
        (pem(&[]), "PEM, PKCS12 or JKS"),
        (key_store(good.der(), "", ""), "-inform DER"),
        (mistyped, "its format is JKS; set ssl.keystore.type"),
    ] {
        let problem = chain(&key_store).unwrap_err();
        assert!(problem.starts_with("x: ") && problem.contains(why), "{problem}");
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test writes the files that it reads")]
fn only_a_file_without_a_key_may_be_public() {
    use std::os::unix::fs::PermissionsExt;
    let own = issue("own", false, None);
    let key = own.key().serialize_pem();
    let path = std::env::temp_dir().join(format!("ringlog-store-{}.pem", std::process::id()));
    let text =
        KeyStoreSource::Text { setting: "ssl.keystore.key".to_owned(), text: Secret::new(&key).unwrap() };
    let settings = KeyStoreSettings { key: Some(text), ..KeyStoreSettings::file(path.to_str().unwrap()) };
    let results = [own.pem().as_bytes(), key.as_bytes(), JAVA_JKS].map(|content| {
        std::fs::write(&path, content).unwrap();
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o644)).unwrap();
        KeyStore::read_key_store(&settings)
            .and_then(|key_store| chain(&key_store))
            .map_err(|why| why.contains("chmod 6"))
    });
    std::fs::remove_file(path).unwrap();
    assert_eq!(results, [Ok("own".to_owned()), Err(true), Err(true)]);
}
