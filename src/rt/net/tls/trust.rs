//! The certificates of a trust store. Usually they are CA certificates, and a peer's certificate must be issued by one
//! of these CAs.
//!
//! As in Java, a peer's certificate is also accepted if it is itself in the trust store. rustls alone would refuse it
//! if it is marked as a CA, as certificates from `openssl req -x509` are. The certificate must still be within its
//! validity period, and the handshake proves that the peer has its key.
//!
//! Only certificates marked as a CA may sign other certificates. Otherwise a client whose own certificate is in the
//! trust store could issue certificates for any name.

use super::certificate::{CertificateFields, canonical_name};
use super::key_stores::KeyStore;
use super::refusals::refusal;
use super::verifier::{CertificateRule, PeerCertificate};
use super::version_1::{OverOriginal, Upgraded};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm};
use rustls::{DistinguishedName, Error, RootCertStore};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, KeyUsage};

/// The object identifier of `anyExtendedKeyUsage`.
const ANY_USE: [usize; 5] = [2, 5, 29, 37, 0];

/// A role that a certificate must allow. As in Java, `anyExtendedKeyUsage` allows every role (RFC 5280, section
/// 4.2.1.12).
struct Role(KeyUsage);

impl ExtendedKeyUsageValidator for Role {
    fn validate(&self, uses: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        match self.0.validate(uses) {
            Err(webpki::Error::RequiredEkuNotFoundContext(found))
                if found.present.iter().any(|id| id == &ANY_USE) =>
            {
                Ok(())
            }
            result => result,
        }
    }
}

#[derive(Debug)]
pub(super) struct TrustStore {
    authorities: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
}

/// Whether a certificate may sign other certificates. X.509 version 1 has no CA flag, so a version 1 certificate may
/// sign if it is a root. With another issuer, it is most likely the certificate of a single client.
fn is_authority(certificate: &CertificateDer<'_>) -> bool {
    CertificateFields::read(certificate)
        .is_ok_and(|fields| fields.is_ca || (fields.is_version_1 && fields.is_self_issued()))
}

/// The names of the version 1 certificates that aren't roots. Each may be meant as an intermediate CA, or be the
/// certificate of a single peer. Only the operator knows.
fn version_1_non_roots(certificates: &[CertificateDer<'_>]) -> Vec<String> {
    let all = certificates.iter().filter_map(|certificate| CertificateFields::read(certificate).ok());
    let name = |fields: CertificateFields<'_>| {
        let values = canonical_name(fields.subject).into_iter().skip(1).step_by(2);
        values.map(|value| String::from_utf8_lossy(&value).into_owned()).collect::<Vec<_>>().join("/")
    };
    all.filter(|fields| fields.is_version_1 && !fields.is_self_issued()).map(name).collect()
}

impl TrustStore {
    pub(super) fn read(trust_store: &KeyStore) -> Result<Self, String> {
        Self::of(trust_store.trusted()?, trust_store.name())
    }

    pub(super) fn of(certificates: Vec<CertificateDer<'static>>, name: &str) -> Result<Self, String> {
        let mut authorities = RootCertStore::empty();
        for certificate in &certificates {
            let is_valid = match is_authority(certificate) {
                true => authorities.add(certificate.clone()).is_ok(),
                false => CertificateFields::read(certificate).is_ok(),
            };
            if !is_valid {
                return Err(format!("{name}: a certificate is damaged"));
            }
        }
        if let names @ [first, ..] = &version_1_non_roots(&certificates)[..] {
            tracing::warn!(
                store = name,
                count = names.len(),
                first,
                "certificates of X.509 version 1 can't be intermediate authorities, so what they have signed is \
                 refused. If one is meant as an authority, issue it again with `basicConstraints=critical,CA:TRUE`"
            );
        }
        Ok(TrustStore { authorities, certificates })
    }

    /// Verifies the certificate of a server or a client, as `usage` says, but not its names.
    pub(super) fn verify(&self, peer: &PeerCertificate, usage: KeyUsage) -> Result<(), Error> {
        use webpki::Error::{CaUsedAsEndEntity, UnknownIssuer};
        match self.verify_chain(peer, usage) {
            Ok(()) => Ok(()),
            // webpki checks the validity period before it reports one of these errors.
            Err(UnknownIssuer | CaUsedAsEndEntity) if self.certificates.contains(peer.certificate) => Ok(()),
            Err(error) => {
                let others: Vec<_> = self.certificates.iter().chain(peer.intermediates).collect();
                Err(refusal(error, peer.certificate, &others).into())
            }
        }
    }

    fn verify_chain(&self, peer: &PeerCertificate, usage: KeyUsage) -> Result<(), webpki::Error> {
        let over_original =
            |upgraded| peer.algorithms.all.iter().map(move |&algorithm| OverOriginal { algorithm, upgraded });
        let adapted: Vec<_> = peer.upgraded.into_iter().flat_map(over_original).collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> = match peer.upgraded {
            Some(_) => adapted.iter().map(|algorithm| algorithm as _).collect(),
            None => peer.algorithms.all.to_vec(),
        };
        // Java clients send the root certificate too. Skip it if it is X.509 version 1, because webpki would report the
        // version instead of the real error.
        let intermediates = peer.intermediates.iter().filter(|other| Upgraded::of(other).is_none());
        let intermediates: Vec<_> = intermediates.map(|other| CertificateDer::from(&other[..])).collect();
        let certificate = EndEntityCert::try_from(peer.readable())?;
        let roots = &self.authorities.roots;
        certificate
            .verify_for_usage(&algorithms, roots, &intermediates, peer.now, Role(usage), None, None)
            .map(drop)
    }
}

/// Accepts the certificates of clients that the trust store allows.
#[derive(Debug)]
pub(super) struct ClientRule {
    trust: TrustStore,
    is_required: bool,
    /// The subjects of all trusted certificates. Java and Go only offer a certificate whose issuer the broker has named.
    subjects: Vec<DistinguishedName>,
}

impl ClientRule {
    pub(super) fn new(trust: TrustStore, is_required: bool) -> Self {
        let mut all = RootCertStore::empty();
        all.add_parsable_certificates(trust.certificates.iter().cloned());
        ClientRule { trust, is_required, subjects: all.subjects() }
    }
}

impl CertificateRule for ClientRule {
    fn check(&self, peer: &PeerCertificate) -> Result<(), Error> {
        self.trust.verify(peer, KeyUsage::client_auth())
    }

    fn requires_certificate(&self) -> bool {
        self.is_required
    }

    fn named_authorities(&self) -> &[DistinguishedName] {
        &self.subjects
    }
}

#[cfg(test)]
mod tests {
    use super::super::certificate::elements;
    use super::super::conf::provider;
    use super::super::errors::explain;
    use super::super::verifier::Verifier;
    use super::*;
    use der::asn1::{AnyRef, BitStringRef};
    use der::{Decode, Encode, Tag};
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DnType, IsCa, KeyPair,
        SigningKey, date_time_ymd,
    };
    use rustls::pki_types::UnixTime;

    type Issued = CertifiedIssuer<'static, KeyPair>;

    fn issue(name: &str, issuer: Option<&Issued>, change: impl Fn(&mut CertificateParams)) -> Issued {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);
        match issuer {
            Some(issuer) => CertifiedIssuer::signed_by(params, key, issuer).unwrap(),
            None => CertifiedIssuer::self_signed(params, key).unwrap(),
        }
    }

    fn authority(params: &mut CertificateParams) {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }

    /// A certificate with the content of `issued` in version 1, which `signer` has signed.
    fn version_1(issued: &Issued, signer: &Issued) -> CertificateDer<'static> {
        let sequence =
            |parts: Vec<Vec<u8>>| AnyRef::new(Tag::Sequence, &parts.concat()).unwrap().to_der().unwrap();
        let outer = elements(AnyRef::from_der(issued.der()).unwrap()).unwrap();
        let signed =
            sequence(elements(outer[0]).unwrap()[1..7].iter().map(|field| field.to_der().unwrap()).collect());
        let signature =
            BitStringRef::from_bytes(&signer.key().sign(&signed).unwrap()).unwrap().to_der().unwrap();
        sequence(vec![signed, outer[1].to_der().unwrap(), signature]).into()
    }

    /// Verifies a client's chain, and returns "ok" or the text for the log.
    fn verdict(trusted: &[&CertificateDer<'static>], chain: &[&CertificateDer<'static>]) -> String {
        use base64::prelude::{BASE64_STANDARD, Engine};
        let pem = |der: &&CertificateDer<'_>| {
            format!(
                "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
                BASE64_STANDARD.encode(der)
            )
        };
        let trust_store = KeyStore::from_bytes("x", trusted.iter().map(pem).collect::<String>().into_bytes());
        let rule = ClientRule::new(TrustStore::read(&trust_store).unwrap(), true);
        let verifier = Verifier { rule, algorithms: provider().signature_verification_algorithms };
        let intermediates: Vec<_> = chain[1..].iter().map(|&other| other.clone()).collect();
        let checked = verifier.check(chain[0], &intermediates, None, UnixTime::now());
        checked.map_or_else(|error| explain(&error), |()| "ok".to_owned())
    }

    #[test]
    fn version_1_follows_the_same_rules_as_version_3() {
        let (root, impostor) = (issue("root", None, authority), issue("root", None, authority));
        let (middle, other) = (issue("middle", Some(&root), authority), issue("other", None, authority));
        let (alice, bob) = (issue("alice", Some(&root), |_| {}), issue("bob", Some(&middle), |_| {}));
        let old = issue("old", Some(&root), |params| params.not_after = date_time_ymd(2020, 1, 1));
        let (root_1, alice_1) = (version_1(&root, &root), version_1(&alice, &root));
        let (bob_1, middle_1) = (version_1(&bob, &middle), version_1(&middle, &root));
        let trust_store = [root.der(), &root_1, middle.der(), &middle_1].map(Clone::clone);
        assert_eq!(version_1_non_roots(&trust_store), ["middle"], "the start warns of this certificate");
        let by_alice = issue("admin", Some(&alice), |_| {});
        for (trusted, chain, expected) in [
            (vec![root.der()], vec![&alice_1], "ok"),
            (vec![&root_1], vec![&alice_1, &root_1], "ok"),
            (vec![root.der()], vec![&bob_1, middle.der()], "ok"),
            (vec![&alice_1], vec![&alice_1, &root_1], "ok"),
            (vec![other.der()], vec![&alice_1, &root_1], "UnknownIssuer"),
            (vec![root.der()], vec![&version_1(&alice, &impostor)], "BadSignature"),
            (vec![root.der()], vec![&version_1(&old, &root)], "expired"),
            (vec![root.der()], vec![bob.der(), &middle_1], "has X.509 version 1"),
            (vec![root.der()], vec![by_alice.der(), &alice_1], "has X.509 version 1"),
            (vec![root.der(), &alice_1], vec![by_alice.der()], "has X.509 version 1"),
        ] {
            let found = verdict(&trusted, &chain);
            assert!(
                if expected == "ok" { found == "ok" } else { found.contains(expected) },
                "{expected}: {found}"
            );
        }
    }

    #[test]
    fn the_signature_covers_every_byte_of_version_1() {
        let root = issue("root", None, authority);
        let original = version_1(&issue("alice", Some(&root), |_| {}), &root);
        for position in 0..original.len() {
            let mut changed = original.to_vec();
            changed[position] ^= 1;
            assert_ne!(verdict(&[root.der()], &[&changed.into()]), "ok", "{position}");
        }
    }

    #[test]
    fn a_refusal_has_the_true_reason_and_a_remedy() {
        let policies = |params: &mut CertificateParams| {
            let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, 32], vec![0x30, 0]);
            extension.set_criticality(true);
            params.custom_extensions.push(extension);
        };
        let root = issue("root", None, authority);
        let middle = issue("middle", Some(&root), |params| {
            authority(params);
            policies(params);
        });
        for (client, expected) in [
            (
                issue("a", Some(&root), policies),
                "peer's certificate has the critical extension certificatePolicies",
            ),
            (issue("b", Some(&middle), |_| {}), "an authority whose certificate has the critical extension"),
            (issue("c", Some(&root), authority), "basicConstraints=critical,CA:FALSE"),
        ] {
            let found = verdict(&[root.der()], &[client.der(), middle.der()]);
            assert!(found.contains(expected) && found.contains("issue it again"), "{found}");
        }
    }

    #[test]
    fn a_refusal_names_the_authority_that_restricts_its_clients() {
        use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};
        let root = issue("root", None, authority);
        let judge = |restrict: &dyn Fn(&mut CertificateParams), uses: &[_]| {
            let middle = issue("middle", Some(&root), |params| {
                authority(params);
                restrict(params);
            });
            let client = issue("client", Some(&middle), |params| params.extended_key_usages = uses.to_vec());
            verdict(&[root.der()], &[client.der(), middle.der()])
        };
        let servers = |params: &mut CertificateParams| params.extended_key_usages = vec![ServerAuth];
        let policies = |params: &mut CertificateParams| {
            let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, 36], vec![0x30, 3, 0x81, 1, 0]);
            extension.set_criticality(true);
            params.custom_extensions.push(extension);
        };
        let names = |params: &mut CertificateParams| {
            let permitted_subtrees =
                vec![rcgen::GeneralSubtree::DirectoryName(params.distinguished_name.clone())];
            params.name_constraints =
                Some(rcgen::NameConstraints { permitted_subtrees, excluded_subtrees: vec![] });
        };
        assert_eq!(judge(&|_| {}, &[Any]), "ok");
        for (found, expected) in [
            (judge(&|_| {}, &[ServerAuth]), "peer's certificate has an extended key usage"),
            (judge(&servers, &[ServerAuth]), "peer's certificate has an extended key usage"),
            (judge(&servers, &[ClientAuth]), "authority whose certificate has an extended key usage"),
            (judge(&servers, &[Any]), "authority whose certificate has an extended key usage"),
            (judge(&servers, &[]), "authority whose certificate has an extended key usage"),
            (
                judge(&policies, &[]),
                "authority whose certificate has the critical extension policyConstraints",
            ),
            (judge(&names, &[]), "constraints on directory names"),
        ] {
            assert!(found.contains(expected), "{expected}: {found}");
        }
    }
}
