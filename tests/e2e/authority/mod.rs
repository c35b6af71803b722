//! An authorization server for tests: it publishes its keys over HTTPS, and signs tokens.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::unwrap_used,
    reason = "the server has a socket and a thread of its own, and its tokens are valid now; a test fails if it does"
)]

use crate::broker::{Launch, TestDir};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

/// The key that signs tokens, with its number.
struct SigningKey {
    id: u32,
    pair: EcdsaKeyPair,
}

impl SigningKey {
    fn new(id: u32) -> Self {
        SigningKey { id, pair: EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap() }
    }

    /// Returns a JSON Web Key Set that contains this key.
    fn published(&self) -> String {
        let point = self.pair.public_key().as_ref();
        let (x, y) = (encode(&point[1..33]), encode(&point[33..]));
        let id = self.id;
        format!(r#"{{"keys":[{{"kty":"EC","crv":"P-256","kid":"{id}","x":"{x}","y":"{y}"}}]}}"#)
    }
}

fn encode(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

/// An OAuth authorization server that runs until the test ends.
pub(crate) struct AuthorizationServer {
    key: Arc<Mutex<SigningKey>>,
    address: SocketAddr,
    /// The server's certificate, in PEM format.
    pub(crate) certificate: String,
}

impl AuthorizationServer {
    pub(crate) fn start() -> Self {
        let own = KeyPair::generate().unwrap();
        let certificate =
            CertificateParams::new(["localhost".to_owned()]).unwrap().self_signed(&own).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let own = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(own.serialize_der()));
        let builder = builder.unwrap().with_no_client_auth();
        let config = Arc::new(builder.with_single_cert(vec![certificate.der().clone()], own).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let key = Arc::new(Mutex::new(SigningKey::new(1)));
        let served = key.clone();
        std::thread::spawn(move || {
            for socket in listener.incoming() {
                let keys = served.lock().unwrap().published();
                serve(socket.unwrap(), config.clone(), &keys);
            }
        });
        AuthorizationServer { key, address, certificate: certificate.pem() }
    }

    pub(crate) fn url(&self) -> String {
        format!("https://localhost:{}/keys", self.address.port())
    }

    /// A broker whose clients log in with this server's tokens.
    pub(crate) fn trusted_by(&self, scratch: &TestDir) -> Launch {
        let authorities = scratch.0.join("authorities.pem");
        std::fs::write(&authorities, &self.certificate).expect("the file can be written");
        Launch::new(scratch)
            .shards(1)
            .set("sasl.enabled.mechanisms", "OAUTHBEARER")
            .set("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT")
            .set("sasl.oauthbearer.jwks.endpoint.url", self.url())
            .set("org.apache.kafka.sasl.oauthbearer.allowed.urls", self.url())
            .set("sasl.oauthbearer.allow.unverified.issuer", "true")
            .set("sasl.oauthbearer.allow.unverified.audience", "true")
            .set("ssl.truststore.location", authorities.display())
    }

    /// Replaces the key. From now on, only the new one is published.
    pub(crate) fn rotate(&self) {
        let mut key = self.key.lock().unwrap();
        *key = SigningKey::new(key.id + 1);
    }

    /// A token that is valid for a minute.
    pub(crate) fn token(&self, user: &str) -> String {
        let key = self.key.lock().unwrap();
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
        let header = format!(r#"{{"alg":"ES256","kid":"{}"}}"#, key.id);
        let claims = format!(r#"{{"sub":"{user}","iat":{now},"exp":{}}}"#, now + 60);
        let signed = format!("{}.{}", encode(header.as_bytes()), encode(claims.as_bytes()));
        let signature = key.pair.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
        format!("{signed}.{}", encode(signature.as_ref()))
    }
}

/// Answers one request. Clients that abort the TLS handshake are ignored.
fn serve(socket: TcpStream, config: Arc<ServerConfig>, keys: &str) {
    let mut stream = StreamOwned::new(ServerConnection::new(config).unwrap(), socket);
    if stream.read(&mut [0; 4096]).is_ok() {
        let _ = write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{keys}", keys.len());
        stream.conn.send_close_notify();
        let _ = stream.flush();
    }
}
