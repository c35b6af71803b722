//! Keyed 128-bit digests, computed by SipHash-1-3 (Aumasson, Bernstein 2012). Two different inputs have the same digest
//! with a probability of 2^-128, and without the key nobody can construct such a pair.

use siphasher::sip128::{Hasher128, SipHasher13};
use std::hash::Hasher;

#[derive(Clone, Copy, Debug)]
pub struct DigestKey {
    words: [u64; 2],
}

impl DigestKey {
    /// Creates a key from two words, which must be random.
    #[must_use]
    pub const fn new(words: [u64; 2]) -> Self {
        DigestKey { words }
    }

    /// Starts a digest over bytes that arrive in pieces.
    #[must_use]
    #[inline]
    pub fn begin(&self) -> Digest {
        Digest(SipHasher13::new_with_keys(self.words[0], self.words[1]))
    }

    /// The digest of `bytes`.
    #[must_use]
    pub fn of(&self, bytes: &[u8]) -> u128 {
        let mut digest = self.begin();
        digest.update(bytes);
        digest.end()
    }
}

/// A digest that is being computed.
#[derive(Clone, Debug)]
pub struct Digest(SipHasher13);

impl Digest {
    #[inline]
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.write(bytes);
    }

    /// The digest of all bytes so far.
    #[must_use]
    #[inline]
    pub fn end(&self) -> u128 {
        self.0.finish128().as_u128()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_and_the_whole_have_the_same_digest() {
        let key = DigestKey::new([1, 2]);
        let bytes: Vec<u8> = (0..100).collect();
        for piece in [1, 3, 7, 8, 9, 64, 100] {
            let mut digest = key.begin();
            bytes.chunks(piece).for_each(|chunk| digest.update(chunk));
            assert_eq!(digest.end(), key.of(&bytes), "{piece}");
        }
    }

    #[test]
    fn texts_keys_and_lanes_differ() {
        let key = DigestKey::new([1, 2]);
        let digests = [key.of(b""), key.of(b"a"), key.of(b"b"), DigestKey::new([1, 3]).of(b"a")];
        for (nth, digest) in digests.iter().enumerate() {
            assert!(digests[..nth].iter().all(|other| other != digest));
            assert_ne!(digest >> 64, digest & u128::from(u64::MAX), "a lane is not the other's copy");
        }
    }
}
