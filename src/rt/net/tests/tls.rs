//! Tests of TLS listeners, with clients that use rustls or break the protocol.

use super::*;
use crate::net::{CLIENT_HANDSHAKES_MAX, KeyStore, TlsSources};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion};
use std::sync::Arc;

pub(super) type TlsClient = StreamOwned<ClientConnection, TcpStream>;

pub(super) const BOTH: &[&SupportedProtocolVersion] = &[&TLS12, &TLS13];

/// Creates a key and a self-signed certificate. Like certificates from `openssl req -x509`, it is marked as a CA.
pub(super) fn self_signed(name: &str) -> KeyStore {
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    let bytes = format!("{}{}", key.serialize_pem(), params.self_signed(&key).unwrap().pem()).into_bytes();
    KeyStore::from_bytes(name, bytes)
}

pub(super) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(super) fn new(name: &str) -> Self {
        Self::of(name, IsCa::Ca(BasicConstraints::Unconstrained))
    }

    /// Creates an issuer that signs certificates, even if `is_ca` doesn't allow it to.
    fn of(name: &str, is_ca: IsCa) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = is_ca;
        Authority(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    pub(super) fn pem(&self) -> KeyStore {
        KeyStore::from_bytes("authority", self.0.pem().into_bytes())
    }

    /// Creates a key and a certificate that this authority has signed.
    pub(super) fn issue(&self, name: &str) -> KeyStore {
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        self.sign(name, params)
    }

    /// Like `issue`, but `params` determines the content of the certificate.
    pub(super) fn sign(&self, name: &str, params: CertificateParams) -> KeyStore {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap();
        let bytes = format!("{}{}", key.serialize_pem(), certificate.pem()).into_bytes();
        KeyStore::from_bytes(name, bytes)
    }

    /// Creates a broker's TLS configuration with a certificate issued by this CA.
    pub(super) fn broker(&self, clients: Option<&KeyStore>) -> TlsConfig {
        let (key_store, versions) = (&self.issue("broker"), (true, true));
        TlsConfig::new(&TlsSources { key_store, trust_store: clients, requires_certificate: true, versions })
            .unwrap()
    }

    /// Connects a client that trusts this authority. The handshake begins with the first data.
    pub(super) fn connect(
        &self,
        server: &Server,
        versions: &[&'static SupportedProtocolVersion],
        own: Option<&KeyStore>,
    ) -> TlsClient {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.der().clone()).unwrap();
        let conf = ClientConfig::builder_with_provider(Arc::new(default_provider()));
        let conf = conf.with_protocol_versions(versions).unwrap().with_root_certificates(roots);
        let conf = match own {
            None => conf.with_no_client_auth(),
            Some(own) => {
                let bytes = own.bytes();
                let chain = vec![CertificateDer::from_pem_slice(bytes).unwrap()];
                conf.with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(bytes).unwrap()).unwrap()
            }
        };
        let session = ClientConnection::new(Arc::new(conf), ServerName::try_from("localhost").unwrap());
        StreamOwned::new(session.unwrap(), server.connect())
    }
}

fn start(name: &str, tls: TlsConfig, change: impl Fn(&mut RtConf)) -> Server {
    Server::start_listener(name, (IDLE, echo), Some(tls), change)
}

pub(super) fn exchange(client: &mut TlsClient, len: usize) -> std::io::Result<()> {
    let (sent, mut answer) = (frame(len, len), vec![0; len + 4]);
    client.write_all(&sent)?;
    client.read_exact(&mut answer)?;
    assert!(answer == sent, "{len} bytes came back changed");
    Ok(())
}

#[test]
fn frames_of_every_size_come_back_with_both_versions() {
    let authority = Authority::new("ca");
    let server = start("tls-sizes", authority.broker(None), |_| {});
    for version in BOTH {
        let mut client = authority.connect(&server, &[*version], None);
        for len in [0, 1, 300, 16_380, 16_384, 40_000, 131_072, 5_000_000] {
            exchange(&mut client, len).unwrap();
        }
        assert_eq!(client.conn.protocol_version(), Some(version.version));
        // TLS 1.2 has no key updates, so this call may fail.
        let _ = client.conn.refresh_traffic_keys();
        exchange(&mut client, 1000).unwrap();
        // Several frames in one record.
        let many: Vec<u8> = (0..50).flat_map(|seed| frame(seed * 7, seed)).collect();
        client.write_all(&many).unwrap();
        assert_echoed(&mut client, &many);
        client.write_all(b"\0\0\0\x05close").unwrap();
        assert_eq!(client.read(&mut [0]).unwrap(), 0, "the broker ends the session before the connection");
        assert_eq!(server.next_end(), NetError::Closed);
    }
}

#[test]
fn small_frames_use_the_ring_across_key_updates_and_a_full_socket() {
    let authority = Authority::new("ca");
    let tls = Some(authority.broker(None));
    let server = Server::start_listener("tls-small", (IDLE, small_messages::echo_in_one_piece), tls, |_| {});
    let mut client = authority.connect(&server, &[&TLS13], None);
    for round in 0..100 {
        if round % 10 == 9 {
            client.conn.refresh_traffic_keys().unwrap();
        }
        exchange(&mut client, if round == 50 { 100_000 } else { 100 }).unwrap();
    }
    let frames: Vec<u8> = (0..8000).flat_map(|seed| frame(3001, seed)).collect();
    client.conn.set_buffer_limit(None);
    client.conn.writer().write_all(&frames).unwrap();
    let (mut records, mut sender) = (Vec::new(), client.sock.try_clone().unwrap());
    while client.conn.write_tls(&mut records).unwrap() > 0 {}
    std::thread::scope(|scope| {
        scope.spawn(|| sender.write_all(&records).unwrap());
        std::thread::sleep(Duration::from_millis(300));
        assert_echoed(&mut client, &frames);
    });
    let by_ring = server.end()[0].ring_receives_total;
    assert_eq!(by_ring >= 50, small_messages::can_receive(), "{by_ring}");
}

#[test]
fn records_may_come_a_byte_at_a_time() {
    let authority = Authority::new("ca");
    let server = start("tls-bytes", authority.broker(None), |_| {});
    let mut client = authority.connect(&server, BOTH, None);
    let sent = frame(100, 1);
    client.conn.writer().write_all(&sent).unwrap();
    while client.conn.is_handshaking() || client.conn.wants_write() {
        let mut bytes = Vec::new();
        while client.conn.wants_write() {
            client.conn.write_tls(&mut bytes).unwrap();
        }
        for byte in bytes {
            client.sock.write_all(&[byte]).unwrap();
        }
        if client.conn.is_handshaking() {
            client.conn.read_tls(&mut client.sock).unwrap();
            client.conn.process_new_packets().unwrap();
        }
    }
    assert_echoed(&mut client, &sent);
}

#[test]
fn a_single_certificate_in_a_trust_store_signs_no_others() {
    let (authority, alice) = (Authority::new("ca"), Authority::of("alice", IsCa::ExplicitNoCa));
    let own =
        KeyStore::from_bytes("alice", format!("{}{}", alice.0.key().serialize_pem(), alice.0.pem()).into());
    let beside = KeyStore::from_bytes("beside", [authority.pem().bytes(), alice.pem().bytes()].concat());
    for (name, trusted) in [("tls-list", alice.pem()), ("tls-beside", beside)] {
        let server = start(name, authority.broker(Some(&trusted)), |_| {});
        exchange(&mut authority.connect(&server, BOTH, Some(&own)), 1000).unwrap();
        assert_eq!(server.next_end(), NetError::Closed);
        assert!(exchange(&mut authority.connect(&server, BOTH, Some(&alice.issue("admin"))), 1000).is_err());
        assert!(matches!(server.next_end(), NetError::Tls(_)));
    }
}

#[test]
fn only_certificates_of_the_right_authority_are_accepted() {
    let (authority, clients, others) =
        (Authority::new("ca"), Authority::new("clients"), Authority::new("others"));
    let server = start("tls-mutual", authority.broker(Some(&clients.pem())), |_| {});
    for version in BOTH {
        let mut client = authority.connect(&server, &[*version], Some(&clients.issue("alice")));
        exchange(&mut client, 1000).unwrap();
        drop(client);
        assert_eq!(server.next_end(), NetError::Closed);
        for wrong in [None, Some(&others.issue("mallory"))] {
            let mut client = authority.connect(&server, &[*version], wrong);
            assert!(exchange(&mut client, 1000).is_err());
            assert!(matches!(server.next_end(), NetError::Tls(_)));
        }
    }
}

#[test]
fn a_client_without_tls_gets_kafkas_alert() {
    let server = start("tls-plain", Authority::new("ca").broker(None), |_| {});
    let mut client = server.connect();
    client.write_all(&frame(20, 1)).unwrap();
    let mut answer = Vec::new();
    client.read_to_end(&mut answer).unwrap();
    assert_eq!(answer, [0x15, 3, 3, 0, 2, 2, 0x50]);
    assert_eq!(server.next_end(), NetError::Tls("the peer doesn't use it".to_owned()));
}

#[test]
fn a_client_that_stops_in_the_middle_is_ended() {
    let authority = Authority::new("ca");
    with_growing_limit(Duration::from_millis(300), |limit| {
        let server = start("tls-slow", authority.broker(None), |conf| conf.slow_frame_max = limit);
        let mut client = authority.connect(&server, BOTH, None);
        exchange(&mut client, 10)?;
        client.conn.writer().write_all(&[0; 1000]).unwrap();
        let mut record = Vec::new();
        client.conn.write_tls(&mut record).unwrap();
        client.sock.write_all(&record[..500]).unwrap();
        let (mut hello, mut greeted) = (Vec::new(), authority.connect(&server, BOTH, None));
        greeted.conn.write_tls(&mut hello).unwrap();
        greeted.sock.write_all(&hello)?;
        let (mut silent, mut begun) = (server.connect(), server.connect());
        begun.write_all(&hello[..hello.len() / 2])?;
        (0..4).for_each(|_| assert_eq!(server.next_end(), NetError::TimedOut));
        assert_ended(&mut silent);
        Ok(())
    });
}

#[test]
fn unfinished_handshakes_share_a_limit() {
    let authority = Authority::new("ca");
    let server = start("tls-handshakes", authority.broker(None), |_| {});
    let mut clients: Vec<TcpStream> = (0..1200).map(|_| server.connect()).collect();
    for client in &mut clients {
        // The start of a handshake record of 16 KiB.
        let mut begun = vec![0x16, 3, 1, 0x40, 0, 1, 0, 0x3f, 0xfc];
        begun.resize(15_000, 0);
        client.write_all(&begun).unwrap();
    }
    assert!(matches!(server.next_end(), NetError::Tls(why) if why.contains("memory")));
    exchange(&mut authority.connect(&server, BOTH, None), 1000).unwrap();
}

#[test]
fn the_oldest_unfinished_handshake_makes_room_for_a_new_one() {
    let authority = Authority::new("ca");
    let server = start("tls-crowd", authority.broker(None), |conf| conf.slow_frame_max = IDLE);
    let mut finished = authority.connect(&server, BOTH, None);
    exchange(&mut finished, 10).unwrap();
    let mut silent: Vec<TcpStream> = (0..CLIENT_HANDSHAKES_MAX).map(|_| server.connect()).collect();
    exchange(&mut authority.connect(&server, BOTH, None), 10).unwrap();
    assert_ended(&mut silent[0]);
    exchange(&mut finished, 10).unwrap();
}

#[test]
fn a_large_answer_reaches_a_slow_reader_whole() {
    fn pieces(_: Bytes) -> Vec<Bytes> {
        let all = Bytes::from(frame(6_000_000, 3));
        let sizes = (0..).map(|nth: usize| nth * nth * 13 % 90_000).scan(0, |at, size| {
            let from = *at;
            *at = (from + size).min(6_000_004);
            (from < 6_000_004).then_some((from, *at))
        });
        sizes.map(|(from, to)| all.slice(from..to)).collect()
    }
    let authority = Authority::new("ca");
    let tls = Some(authority.broker(None));
    let server = Server::start_listener("tls-pieces", (IDLE, pieces), tls, |_| {});
    let mut client = authority.connect(&server, BOTH, None);
    client.write_all(&frame(1, 1)).unwrap();
    std::thread::sleep(Duration::from_millis(100));
    let mut got = vec![0; 6_000_004];
    for part in got.chunks_mut(500_000) {
        client.read_exact(part).unwrap();
        std::thread::sleep(Duration::from_millis(3));
    }
    assert!(got == frame(6_000_000, 3));
}

#[test]
fn a_client_that_reads_nothing_is_ended() {
    fn large(_: Bytes) -> Vec<Bytes> {
        vec![Bytes::from(vec![1; 30_000_000])]
    }
    let authority = Authority::new("ca");
    let stall = |conf: &mut RtConf| conf.send_stall_max = Duration::from_millis(300);
    let server = Server::start_listener("tls-stall", (IDLE, large), Some(authority.broker(None)), stall);
    let mut client = authority.connect(&server, BOTH, None);
    client.write_all(&frame(1, 1)).unwrap();
    assert_eq!(server.next_end(), NetError::TimedOut);
}

#[test]
fn a_new_configuration_counts_for_new_connections() {
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let server = start("tls-reload", old.broker(None), |_| {});
    let mut open = old.connect(&server, BOTH, None);
    exchange(&mut open, 100).unwrap();
    server.tls_updates.send(new.broker(None)).unwrap();
    exchange(&mut new.connect(&server, BOTH, None), 100).unwrap();
    assert!(exchange(&mut old.connect(&server, BOTH, None), 100).is_err());
    exchange(&mut open, 100).unwrap();
}
