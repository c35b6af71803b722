//! Hands a TLS session over to the kernel after its handshake (`Documentation/networking/tls.rst` of Linux). The socket
//! then takes and returns plaintext, so cached log data can be spliced to it, and a network card can do the encryption.
//!
//! A receive fails at any TLS record other than application data, which ends the connection. That is correct for
//! alerts. A client that sends a key update has to reconnect; the Java client sends one after 128 GiB.
#![expect(unsafe_code, reason = "system calls on a descriptor that the caller keeps open")]

use super::session::RECORD_BYTES;
use rustls::{ConnectionTrafficSecrets, ExtractedSecrets, ProtocolVersion};
use std::io;
use std::os::fd::RawFd;

/// Bytes that AES-GCM may encrypt with one key: 2^24 full records (RFC 8446, section 5.5).
const KEY_BYTES_MAX: u64 = (RECORD_BYTES as u64) << 24;

/// The extra bytes that each record counts towards the key's limit: one block for its tag, and one partly used block.
const RECORD_BYTES_MIN: u64 = 32;

/// The TLS record type for alerts, and the alert `close_notify` (RFC 8446, sections 5.1 and 6).
const ALERT: u8 = 21;
const CLOSE_NOTIFY: [u8; 2] = [1, 0];

/// Attaches the kernel's TLS layer to a socket. Bytes pass through unchanged until the keys are set.
///
/// # Errors
/// The kernel has no TLS, or the connection has ended.
pub(super) fn prepare(fd: RawFd) -> io::Result<()> {
    set_option(fd, libc::SOL_TCP, libc::TCP_ULP, b"tls")
}

/// A TLS session that the kernel encrypts and decrypts.
pub(crate) struct KernelSession {
    /// The peer's own certificate, in DER.
    pub(crate) peer_certificate: Option<Vec<u8>>,
    /// How many bytes the current key may still encrypt. The kernel doesn't enforce this limit.
    bytes_left: u64,
}

impl KernelSession {
    /// Installs the session keys on a socket for which `prepare` has succeeded.
    ///
    /// # Errors
    /// The kernel rejects the keys. The connection must be closed, because it would send plaintext.
    pub(super) fn begin(
        fd: RawFd,
        version: ProtocolVersion,
        secrets: &ExtractedSecrets,
        peer_certificate: Option<Vec<u8>>,
    ) -> io::Result<Self> {
        for (direction, (sequence, keys)) in [(libc::TLS_TX, &secrets.tx), (libc::TLS_RX, &secrets.rx)] {
            set_option(fd, libc::SOL_TLS, direction, &crypto_info(version, *sequence, keys)?)?;
        }
        let used = secrets.tx.0.saturating_mul(RECORD_BYTES as u64);
        Ok(KernelSession { peer_certificate, bytes_left: KEY_BYTES_MAX.saturating_sub(used) })
    }

    /// Counts the bytes that one call has sent. Returns whether the key is still within its usage limit.
    pub(crate) fn count_sent(&mut self, bytes: usize) -> bool {
        self.bytes_left = self.bytes_left.saturating_sub(bytes as u64 + RECORD_BYTES_MIN);
        self.bytes_left > 0
    }
}

/// Builds the kernel's struct `tls12_crypto_info_aes_gcm_128` or `_256`. Despite their names, TLS 1.3 uses these
/// structs too.
fn crypto_info(
    version: ProtocolVersion,
    sequence: u64,
    keys: &ConnectionTrafficSecrets,
) -> io::Result<Vec<u8>> {
    let (cipher, key, iv) = match keys {
        ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (libc::TLS_CIPHER_AES_GCM_128, key, iv),
        ConnectionTrafficSecrets::Aes256Gcm { key, iv } => (libc::TLS_CIPHER_AES_GCM_256, key, iv),
        _ => return Err(io::ErrorKind::Unsupported.into()),
    };
    let (salt, iv) = iv.as_ref().split_at(libc::TLS_CIPHER_AES_GCM_128_SALT_SIZE);
    let head = [u16::from(version).to_ne_bytes(), cipher.to_ne_bytes()];
    Ok([head.as_flattened(), iv, key.as_ref(), salt, &sequence.to_be_bytes()].concat())
}

fn set_option(fd: RawFd, level: libc::c_int, name: libc::c_int, value: &[u8]) -> io::Result<()> {
    // SAFETY: the pointer and the length describe the slice, which the kernel only reads.
    let result =
        unsafe { libc::setsockopt(fd, level, name, value.as_ptr().cast(), value.len() as libc::socklen_t) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Sends the TLS alert `close_notify`, if the socket has room for it.
pub(crate) fn send_close_notify(fd: RawFd) {
    #[repr(C)]
    struct RecordType {
        header: libc::cmsghdr,
        value: u8,
    }
    let mut alert = CLOSE_NOTIFY;
    let mut vector = libc::iovec { iov_base: alert.as_mut_ptr().cast(), iov_len: alert.len() };
    // SAFETY: both types contain only integers and pointers, so all zeros is valid.
    let (mut control, mut message): (RecordType, libc::msghdr) = unsafe { std::mem::zeroed() };
    control.header.cmsg_len = size_of::<libc::cmsghdr>() + 1;
    (control.header.cmsg_level, control.header.cmsg_type) = (libc::SOL_TLS, libc::TLS_SET_RECORD_TYPE);
    control.value = ALERT;
    (message.msg_iov, message.msg_iovlen) = (&raw mut vector, 1);
    (message.msg_control, message.msg_controllen) = ((&raw mut control).cast(), size_of::<RecordType>());
    // SAFETY: the message points to local variables and gives their lengths. The kernel only reads them.
    unsafe { libc::sendmsg(fd, &raw const message, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL) };
}
