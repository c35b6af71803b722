//! Tests of outgoing TLS connections against Ringlog's own listeners.

use super::tls::{Authority, self_signed};
use super::*;
use crate::net::{KeyStore, TlsClientConfig, TlsClientSources, TlsSources};
use std::net::TcpListener;

const TIMEOUT: Duration = WAIT_MAX;

fn trusting(authority: &Authority) -> TlsClientConfig {
    config(authority, None, true)
}

fn config(authority: &Authority, own: Option<&KeyStore>, verifies_host: bool) -> TlsClientConfig {
    let trust_store = &authority.pem();
    TlsClientConfig::new(&TlsClientSources { trust_store, key_store: own, verifies_host }).unwrap()
}

fn start(name: &str, tls: Option<TlsConfig>) -> Server {
    let server = Server::start_listener(name, (IDLE, echo), tls, |_| {});
    // The server is bound before it listens: wait until it accepts connections.
    drop(server.connect());
    assert_eq!(server.next_end(), NetError::Closed);
    server
}

/// Connects from a shard, sends frames of several sizes, and compares what comes back.
fn exchange(address: SocketAddr, host: &'static str, config: TlsClientConfig) -> Result<(), NetError> {
    exchange_within(address, host, config, TIMEOUT)
}

fn exchange_within(
    address: SocketAddr,
    host: &'static str,
    config: TlsClientConfig,
    timeout: Duration,
) -> Result<(), NetError> {
    static NUMBER: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
    let number = NUMBER.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    let scratch = Scratch::new(&format!("tls-client-{number}"));
    let main = move |_, world: RtWorld, _: RtMesh<()>| {
        let config = config.clone();
        async move {
            let stream = world.connect_with_tls(address, host, &config, timeout).await?;
            let (mut reader, mut writer) = stream.split();
            for len in [0, 300, 16_384, 5_000_000] {
                let sent = Bytes::from(frame(len, len));
                writer.send(&mut vec![sent.slice(..4), sent.slice(4..)]).await?;
                assert!(
                    reader.next(FRAME_MAX, IDLE).await? == sent.slice(4..),
                    "{len} bytes came back changed"
                );
            }
            Ok(())
        }
    };
    run(&scratch.conf(1), main).unwrap().pop().unwrap()
}

fn is_refused(result: Result<(), NetError>, why: &str) -> bool {
    matches!(result, Err(NetError::Tls(text)) if text.contains(why))
}

#[test]
fn frames_come_back_with_both_versions() {
    let authority = Authority::new("ca");
    for versions in [(true, false), (false, true)] {
        let (key_store, trust_store) = (&authority.issue("broker"), None);
        let sources = TlsSources { key_store, trust_store, requires_certificate: false, versions };
        let server = start("tls-client-versions", Some(TlsConfig::new(&sources).unwrap()));
        assert_eq!(exchange(server.address, "localhost", trusting(&authority)), Ok(()), "{versions:?}");
    }
}

#[test]
fn a_server_needs_a_certificate_of_the_authority_for_its_host() {
    let (authority, other) = (Authority::new("ca"), Authority::new("other"));
    let address = &start("tls-client-host", Some(authority.broker(None)));
    let address = address.address;
    assert!(is_refused(exchange(address, "127.0.0.1", trusting(&authority)), "not valid for name"));
    assert_eq!(exchange(address, "127.0.0.1", config(&authority, None, false)), Ok(()));
    for verifies_host in [true, false] {
        let result = exchange(address, "localhost", config(&other, None, verifies_host));
        assert!(is_refused(result, "UnknownIssuer"), "{verifies_host}");
    }
}

#[test]
fn a_client_shows_its_certificate() {
    let (authority, clients) = (Authority::new("ca"), Authority::new("clients"));
    let server = start("tls-client-mutual", Some(authority.broker(Some(&clients.pem()))));
    let own = clients.issue("alice");
    assert_eq!(exchange(server.address, "localhost", config(&authority, Some(&own), true)), Ok(()));
    assert!(is_refused(exchange(server.address, "localhost", trusting(&authority)), "CertificateRequired"));
}

#[test]
fn a_self_signed_certificate_is_accepted_if_it_is_in_the_trust_store() {
    let (broker, alice) = (&self_signed("broker"), &self_signed("alice"));
    let (trust_store, versions) = (Some(alice), (true, true));
    let tls = TlsSources { key_store: broker, trust_store, requires_certificate: true, versions };
    let server = start("tls-client-self-signed", Some(TlsConfig::new(&tls).unwrap()));
    let call = |trust_store: &KeyStore, own: &KeyStore| {
        let sources = TlsClientSources { trust_store, key_store: Some(own), verifies_host: true };
        exchange(server.address, "localhost", TlsClientConfig::new(&sources).unwrap())
    };
    assert_eq!(call(broker, alice), Ok(()));
    let other = &self_signed("broker");
    assert!(is_refused(call(other, alice), "CaUsedAsEndEntity"), "another one with the same name");
    assert!(is_refused(call(broker, other), "this side's certificate"));
}

#[test]
fn a_server_without_tls_is_noticed() {
    let authority = Authority::new("ca");
    let server = start("tls-client-plain", None);
    let result = exchange(server.address, "localhost", trusting(&authority));
    assert!(is_refused(result, "the peer has ended the handshake"));
    // The kernel accepts the connection, and nobody answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, config) = (silent.local_addr().unwrap(), trusting(&authority));
    with_growing_limit(Duration::from_millis(200), |limit| {
        match exchange_within(address, "localhost", config.clone(), limit) {
            // The TCP connect timed out, so the handshake wasn't tested.
            Err(NetError::Unreachable(why)) => return Err(std::io::Error::other(why.to_string())),
            result => assert_eq!(result, Err(NetError::TimedOut)),
        }
        Ok(())
    });
}
