//! The TLS session of one connection: decrypts incoming data and encrypts outgoing data. It does no I/O (`socket`
//! does).
//!
//! rustls decrypts in place, so a session buffers only data that can't be delivered yet. An idle connection holds only
//! its keys.

use super::client_conf::TlsClientConfig;
use super::conf::TlsConfig;
use super::errors;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use rustls::CommonState;
use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::ServerName;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus};

/// Maximum plaintext size of a TLS record (RFC 8446, section 5.1).
pub(crate) const RECORD_BYTES: usize = 16 * 1024;

/// Bytes that encryption adds to a record at most (RFC 8446, section 5.2).
pub(crate) const RECORD_OVERHEAD_MAX: usize = 256;

/// The valid TLS record types. The type is a record's first byte (RFC 8446, section 5.1).
const RECORD_TYPES: std::ops::RangeInclusive<u8> = 20..=23;

/// The alert `internal_error`. Apache Kafka sends it to a client that doesn't use TLS.
const NO_TLS_ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 80];

/// Whether a connection that begins with this byte uses TLS.
pub(crate) fn begins_record(first: u8) -> bool {
    RECORD_TYPES.contains(&first)
}

/// Why a TLS connection has failed.
#[derive(Clone, Debug)]
pub(crate) enum TlsError {
    /// The peer sent data that isn't TLS.
    NoTls,
    /// The peer has begun a message that doesn't fit into the memory left for incomplete messages.
    NoMemory,
    Protocol(rustls::Error),
}

impl std::fmt::Display for TlsError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            TlsError::NoTls => f.write_str("the peer doesn't use it"),
            TlsError::NoMemory => f.write_str("unfinished handshakes use too much memory"),
            TlsError::Protocol(error) => f.write_str(&errors::explain(error)),
        }
    }
}

/// The client or the server side of a session. rustls has a separate type for each.
enum Side {
    Server(UnbufferedServerConnection),
    Client(UnbufferedClientConnection),
}

/// What to do after one state of the rustls connection was handled.
enum Progress {
    /// There may be more to do.
    Continues,
    /// The session needs more data from the peer.
    Blocked,
    /// The peer sends nothing more.
    Ended,
}

pub(crate) struct TlsSession {
    side: Side,
    /// Decrypted data that didn't fit into the reader's buffer.
    plaintext: BytesMut,
    /// Protocol messages to send to the peer: handshake messages, alerts and key updates.
    messages: Vec<u8>,
    has_ended: bool,
    /// Whether the peer may connect without TLS.
    is_optional: bool,
}

impl TlsSession {
    /// Creates the server side of a session.
    pub(crate) fn server(config: &TlsConfig) -> Self {
        let connection = UnbufferedServerConnection::new(config.server_config());
        let connection = connection.expect("only an invalid maximum size of records is refused");
        TlsSession { is_optional: config.is_optional(), ..Self::new(Side::Server(connection)) }
    }

    /// Creates the client side of a session with the server `host`, a name or an address.
    pub(crate) fn client(config: &TlsClientConfig, host: &str) -> Result<Self, String> {
        let name = ServerName::try_from(host.to_owned());
        let name = name.map_err(|_| format!("{host:?} isn't the name of a host"))?;
        let connection = UnbufferedClientConnection::new(config.client_config(), name);
        Ok(Self::new(Side::Client(connection.map_err(|error| error.to_string())?)))
    }

    fn new(side: Side) -> Self {
        TlsSession {
            side,
            plaintext: BytesMut::new(),
            messages: Vec::new(),
            has_ended: false,
            is_optional: false,
        }
    }

    fn state(&self) -> &CommonState {
        match &self.side {
            Side::Server(connection) => connection,
            Side::Client(connection) => connection,
        }
    }

    pub(crate) fn is_optional(&self) -> bool {
        self.is_optional
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.state().is_handshaking()
    }

    /// Whether the peer has sent `close_notify`.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// The peer's own certificate, in DER.
    pub(crate) fn peer_certificate(&self) -> Option<&[u8]> {
        self.state().peer_certificates()?.first().map(AsRef::as_ref)
    }

    /// Takes the pending TLS protocol messages, which must be sent before any application data.
    pub(crate) fn take_messages(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.messages)
    }

    /// Moves decrypted data that an earlier call couldn't deliver into `into`, and returns its size.
    pub(crate) fn take_plaintext(&mut self, into: &mut impl BufMut) -> usize {
        let bytes = self.plaintext.len().min(into.remaining_mut());
        into.put_slice(&self.plaintext[..bytes]);
        self.plaintext.advance(bytes);
        if self.plaintext.is_empty() {
            // Even an empty buffer keeps its memory.
            self.plaintext = BytesMut::new();
        }
        bytes
    }

    /// Decrypts `received`, which holds all unprocessed bytes, into `into`. Returns how many bytes were consumed. The
    /// caller must pass the remaining bytes again, followed by newly arrived bytes.
    pub(crate) fn decrypt(&mut self, received: &mut [u8], into: &mut impl BufMut) -> Result<usize, TlsError> {
        if self.is_handshaking() && received.first().is_some_and(|first| !begins_record(*first)) {
            self.messages.extend_from_slice(&NO_TLS_ALERT);
            return Err(TlsError::NoTls);
        }
        let (mut done, mut failed) = (0, None);
        loop {
            let rest = &mut received[done..];
            let (discard, progress) = match &mut self.side {
                Side::Server(connection) => {
                    let UnbufferedStatus { discard, state } = connection.process_tls_records(rest);
                    (discard, handle(state, into, &mut self.plaintext, &mut self.messages))
                }
                Side::Client(connection) => {
                    let UnbufferedStatus { discard, state } = connection.process_tls_records(rest);
                    (discard, handle(state, into, &mut self.plaintext, &mut self.messages))
                }
            };
            done += discard;
            let mut is_blocked = false;
            match progress {
                Ok(Progress::Continues) => {}
                Ok(Progress::Blocked) => is_blocked = true,
                Ok(Progress::Ended) => (self.has_ended, is_blocked) = (true, true),
                Err(error) => failed = Some(error),
            }
            match failed {
                // rustls wants to send an alert to the peer. The next loop iteration collects it.
                Some(_) if self.state().wants_write() => {}
                Some(error) => return Err(TlsError::Protocol(error)),
                None if is_blocked => return Ok(done),
                None => {}
            }
        }
    }

    /// Encrypts as much of `pieces` as fits into `into`, leaving out the first `skip` bytes. Returns the number of
    /// plaintext bytes consumed and of encrypted bytes written. `pending` is the input that `decrypt` hasn't processed
    /// yet.
    pub(crate) fn encrypt(
        &mut self,
        pieces: &[Bytes],
        skip: usize,
        pending: &mut [u8],
        into: &mut [u8],
    ) -> Result<(usize, usize), EncryptError> {
        let pieces = PieceReader { pieces, skip };
        match &mut self.side {
            Side::Server(connection) => {
                encrypt_records(connection.process_tls_records(pending).state, pieces, into)
            }
            Side::Client(connection) => {
                encrypt_records(connection.process_tls_records(pending).state, pieces, into)
            }
        }
    }

    /// Encodes the `close_notify` alert, which ends the session in the sending direction.
    pub(crate) fn close_message(&mut self, pending: &mut [u8]) -> Vec<u8> {
        match &mut self.side {
            Side::Server(connection) => encode_close(connection.process_tls_records(pending).state),
            Side::Client(connection) => encode_close(connection.process_tls_records(pending).state),
        }
    }
}

type State<'c, 'i, Data> = Result<ConnectionState<'c, 'i, Data>, rustls::Error>;

/// Handles one state of the rustls connection. Decrypted data that doesn't fit into `into` goes to `plaintext`.
fn handle<Data>(
    state: State<'_, '_, Data>,
    into: &mut impl BufMut,
    plaintext: &mut BytesMut,
    messages: &mut Vec<u8>,
) -> Result<Progress, rustls::Error> {
    match state? {
        ConnectionState::ReadTraffic(mut records) => {
            while let Some(record) = records.next_record() {
                let payload = record?.payload;
                let (fitting, rest) = payload.split_at(payload.len().min(into.remaining_mut()));
                into.put_slice(fitting);
                plaintext.extend_from_slice(rest);
            }
        }
        ConnectionState::EncodeTlsData(message) => append(messages, message),
        ConnectionState::TransmitTlsData(messages) => messages.done(),
        ConnectionState::PeerClosed | ConnectionState::Closed => return Ok(Progress::Ended),
        _ => return Ok(Progress::Blocked),
    }
    Ok(Progress::Continues)
}

/// Encrypts as many TLS records as fit into `into`. Returns the number of plaintext bytes consumed and of encrypted
/// bytes written.
fn encrypt_records<Data>(
    state: State<'_, '_, Data>,
    mut pieces: PieceReader,
    into: &mut [u8],
) -> Result<(usize, usize), EncryptError> {
    let Ok(ConnectionState::WriteTraffic(mut traffic)) = state else {
        // Data can't be encrypted before the handshake has ended, or after an error.
        return Err(EncryptError::EncryptExhausted);
    };
    let mut gathered = Vec::new();
    let (mut taken, mut filled) = (0, 0);
    while into.len() - filled >= RECORD_BYTES + RECORD_OVERHEAD_MAX {
        let record = pieces.next(RECORD_BYTES, &mut gathered);
        if record.is_empty() {
            break;
        }
        filled += traffic.encrypt(record, &mut into[filled..])?;
        taken += record.len();
    }
    Ok((taken, filled))
}

fn encode_close<Data>(state: State<'_, '_, Data>) -> Vec<u8> {
    let mut message = vec![0; RECORD_OVERHEAD_MAX];
    let bytes = match state {
        Ok(ConnectionState::WriteTraffic(mut traffic)) => {
            traffic.queue_close_notify(&mut message).unwrap_or(0)
        }
        _ => 0,
    };
    message.truncate(bytes);
    message
}

/// Appends a message that rustls has prepared.
fn append<Data>(messages: &mut Vec<u8>, mut message: EncodeTlsData<'_, Data>) {
    // rustls reports the required size only when it is given a buffer that is too small.
    if let Err(EncodeError::InsufficientSize(size)) = message.encode(&mut []) {
        let from = messages.len();
        messages.resize(from + size.required_size, 0);
        message.encode(&mut messages[from..]).expect("the room is as large as requested");
    }
}

/// Reads a sequence of pieces in parts of a given size.
struct PieceReader<'a> {
    pieces: &'a [Bytes],
    /// The number of bytes of the first piece that have already been read.
    skip: usize,
}

impl<'a> PieceReader<'a> {
    /// Returns the next `len` bytes, or fewer at the end. They are copied to `gathered` only if they span several
    /// pieces.
    fn next<'b>(&mut self, len: usize, gathered: &'b mut Vec<u8>) -> &'b [u8]
    where
        'a: 'b,
    {
        gathered.clear();
        while let [first, others @ ..] = self.pieces {
            let rest = &first[self.skip..];
            let missing = len - gathered.len();
            if gathered.is_empty() && (rest.len() >= missing || others.is_empty()) {
                let part = &rest[..missing.min(rest.len())];
                self.skip += part.len();
                return part;
            }
            let part = &rest[..missing.min(rest.len())];
            gathered.extend_from_slice(part);
            if part.len() < rest.len() {
                self.skip += part.len();
                break;
            }
            (self.pieces, self.skip) = (others, 0);
        }
        gathered
    }
}
