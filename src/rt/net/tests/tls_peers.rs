//! Tests of TLS between the nodes of a cluster.

use super::tls::{Authority, BOTH, exchange, self_signed};
use super::*;
use crate::net::{KeyStore, PeerTls, PeerTlsSources};
use arc_swap::ArcSwap;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, date_time_ymd};
use ringlog_io::Encryption;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

const TIMEOUT: Duration = WAIT_MAX;

const NODES: [&str; 2] = ["node-1", "node-2"];

fn params(names: &[&str]) -> CertificateParams {
    CertificateParams::new(names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>()).unwrap()
}

fn tls(
    key_store: &KeyStore,
    trust_store: &KeyStore,
    names: &[&str],
    is_required: bool,
) -> Result<PeerTls, String> {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    PeerTls::new(&PeerTlsSources { key_store, trust_store, names: &names, is_required })
}

/// Creates the TLS configuration of a node or an impostor: a certificate for `name` from `authority`, and the peer
/// names that it accepts.
fn holder(authority: &Authority, name: &str, accepts: &[&str]) -> PeerTls {
    tls(&authority.sign(name, params(&[name])), &authority.pem(), accepts, true).unwrap()
}

fn start(name: &str, tls: Option<PeerTls>) -> Server {
    let server = Server::start_listener(name, (IDLE, echo), tls.map(|tls| tls.called), |_| {});
    drop(server.connect());
    assert_eq!(server.next_end(), NetError::Closed);
    server
}

/// Calls a server as another node, and exchanges frames with it.
fn call(server: &Server, caller: Option<&PeerTls>) -> Result<(), NetError> {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    let scratch = Scratch::new(&format!("tls-peers-{}", NUMBER.fetch_add(1, Ordering::Relaxed)));
    let mut conf = scratch.conf(1);
    let encryption = if caller.is_some() { Encryption::Tls } else { Encryption::None };
    conf.peer_tls = caller.map(|tls| Arc::new(ArcSwap::from_pointee(tls.caller.clone())));
    let address = server.address.to_string();
    let main = move |_, world: RtWorld, _: RtMesh<()>| {
        let address = address.clone();
        async move {
            let (mut reader, mut writer) = world.connect(&address, encryption, TIMEOUT).await?.split();
            for len in [20, 300_000] {
                let sent = Bytes::from(frame(len, len));
                // The send fails if the server has already refused the caller. The reader then reports the reason.
                let _ = writer.send(&mut vec![sent.clone()]).await;
                assert!(
                    reader.next(FRAME_MAX, IDLE).await? == sent.slice(4..),
                    "{len} bytes came back changed"
                );
            }
            Ok(())
        }
    };
    run(&conf, main).unwrap().pop().unwrap()
}

fn tls_problem(result: Result<(), NetError>) -> String {
    match result {
        Err(NetError::Tls(why)) => why,
        other => panic!("TLS should have failed: {other:?}"),
    }
}

#[test]
fn only_nodes_are_accepted_at_both_ends() {
    let (nodes, others) = (Authority::new("nodes"), Authority::new("others"));
    let node = holder(&nodes, "node-1", &NODES);
    let server = start("tls-peers", Some(holder(&nodes, "node-2", &NODES)));
    assert_eq!(call(&server, Some(&node)), Ok(()));
    assert_eq!(server.next_end(), NetError::Closed);

    let client = holder(&nodes, "alice.example", &["*"]);
    let refused = tls_problem(call(&server, Some(&client)));
    assert!(refused.contains("the peer refuses this side's certificate"), "{refused}");
    let why = tls_problem(Err(server.next_end()));
    assert!(why.ends_with("certificate is for alice.example, and the nodes are node-1, node-2"), "{why}");

    let both = [nodes.pem().bytes(), others.pem().bytes()].concat();
    let both = KeyStore::from_bytes("both", both);
    let foreign = tls(&others.sign("node-1", params(&["node-1"])), &both, &NODES, true).unwrap();
    let refused = tls_problem(call(&server, Some(&foreign)));
    assert!(refused.contains("UnknownCA"), "{refused}");
    assert!(tls_problem(Err(server.next_end())).contains("isn't trusted here"));

    // A node also refuses a server whose certificate isn't a node's.
    for (server, why) in [(client, "is for alice.example"), (foreign, "isn't trusted here")] {
        let server = start("tls-peers-false", Some(server));
        let problem = tls_problem(call(&server, Some(&node)));
        assert!(problem.contains(why), "{problem}");
    }
}

#[test]
fn who_has_no_valid_certificate_is_told_so() {
    let nodes = Authority::new("nodes");
    let server = start("tls-peers-invalid", Some(holder(&nodes, "localhost", &["localhost"])));
    let mut old = params(&["localhost"]);
    old.not_after = date_time_ymd(2020, 1, 1);
    let old = nodes.sign("old", old);
    let mut client = params(&["localhost"]);
    client.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let client = nodes.sign("client", client);
    for (own, why) in [
        (None, "no certificate"),
        (Some(&old), "the peer's certificate expired"),
        (Some(&client), "extended key usage"),
    ] {
        assert!(exchange(&mut nodes.connect(&server, BOTH, own), 20).is_err());
        let problem = tls_problem(Err(server.next_end()));
        assert!(problem.contains(why), "{problem}");
    }
    // An expired certificate is accepted at startup, because the clock may still be wrong.
    assert!(tls(&old, &nodes.pem(), &["localhost"], true).is_ok());
}

#[test]
fn nodes_notice_that_only_one_of_them_uses_tls() {
    let nodes = Authority::new("nodes");
    let node = holder(&nodes, "node-1", &NODES);
    let server = start("tls-peers-only", Some(node.clone()));
    let error = call(&server, None).unwrap_err();
    assert_eq!(error.to_string(), "the peer uses TLS, and this side doesn't");
    assert_eq!(server.next_end().to_string(), "TLS failed: the peer doesn't use it");
    let server = start("tls-peers-plain", None);
    assert!(tls_problem(call(&server, Some(&node))).contains("the peer has ended the handshake"));
    assert_eq!(server.next_end().to_string(), "the peer uses TLS, and this side doesn't");
}

#[test]
fn during_a_change_to_tls_nodes_without_it_are_served() {
    let nodes = Authority::new("nodes");
    let own = nodes.sign("node-1", params(&["node-1"]));
    let server = start("tls-peers-change", Some(tls(&own, &nodes.pem(), &NODES, false).unwrap()));
    for caller in [None, Some(&holder(&nodes, "node-2", &NODES))] {
        assert_eq!(call(&server, caller), Ok(()), "with TLS: {}", caller.is_some());
        assert_eq!(server.next_end(), NetError::Closed);
    }
    // A wrong certificate is always refused. A caller without a certificate passes the TLS layer, and is checked later
    // against the shared secret.
    assert!(call(&server, Some(&holder(&nodes, "alice.example", &["*"]))).is_err());
}

#[test]
fn names_of_nodes_can_be_addresses_and_patterns() {
    let nodes = Authority::new("nodes");
    for (name, allowed, is_node) in [
        ("10.0.0.1", "10.0.0.1", true),
        ("10.0.0.1", "10.0.0.2", false),
        ("b1.nodes.example", "*.Nodes.example", true),
        ("nodes.example", "*.nodes.example", false),
        ("x.b1.nodes.example", "*.nodes.example", false),
        ("b1.nodes.example", "*", true),
        // A wildcard certificate is often shared with other services.
        ("*.nodes.example", "b1.nodes.example", false),
        ("*.nodes.example", "*.nodes.example", true),
    ] {
        let own = nodes.sign(name, params(&[name]));
        let result = tls(&own, &nodes.pem(), &["other", allowed], true);
        assert_eq!(result.is_ok(), is_node, "{name} for {allowed}: {result:?}");
    }
}

#[test]
fn nodes_can_share_a_self_signed_certificate() {
    let (own, other) = (self_signed("shared"), self_signed("shared"));
    let node = tls(&own, &own, &["localhost"], true).unwrap();
    assert_eq!(call(&start("tls-peers-shared", Some(node.clone())), Some(&node)), Ok(()));
    assert!(tls(&own, &other, &["localhost"], true).is_err());
}
