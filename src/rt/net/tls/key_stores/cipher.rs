//! The block ciphers with which stores are encrypted. They are compiled into AWS-LC anyway, but `aws-lc-rs` has no safe
//! wrapper for RC2, which OpenSSL 1.1 and older versions of Java use by default. The weak ciphers only ever decrypt
//! the operator's files.
#![expect(unsafe_code, reason = "calls into AWS-LC, with buffers whose sizes are checked here")]

use aws_lc_sys as lc;
use std::ffi::c_int;

/// A cipher in CBC mode with the padding of PKCS#7.
#[derive(Clone, Copy)]
pub(super) enum Cipher {
    Aes128,
    Aes192,
    Aes256,
    Des,
    TripleDes,
    Rc2With40Bits,
    Rc2With128Bits,
}

impl Cipher {
    fn definition(self) -> *const lc::EVP_CIPHER {
        // SAFETY: these functions take no arguments, and return pointers to constants.
        unsafe {
            match self {
                Cipher::Aes128 => lc::EVP_aes_128_cbc(),
                Cipher::Aes192 => lc::EVP_aes_192_cbc(),
                Cipher::Aes256 => lc::EVP_aes_256_cbc(),
                Cipher::Des => lc::EVP_des_cbc(),
                Cipher::TripleDes => lc::EVP_des_ede3_cbc(),
                Cipher::Rc2With40Bits => lc::EVP_rc2_40_cbc(),
                Cipher::Rc2With128Bits => lc::EVP_rc2_cbc(),
            }
        }
    }

    /// The sizes in bytes of the key and of the initialization vector, which is one block long.
    pub(super) fn sizes(self) -> (usize, usize) {
        let cipher = self.definition();
        // SAFETY: `cipher` points to a constant.
        unsafe { (lc::EVP_CIPHER_key_length(cipher) as usize, lc::EVP_CIPHER_iv_length(cipher) as usize) }
    }

    /// Decrypts data. `None` if a size or the padding is wrong. A wrong key almost always results in wrong padding.
    pub(super) fn decrypt(self, key: &[u8], iv: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        if (key.len(), iv.len()) != self.sizes() {
            return None;
        }
        let length = c_int::try_from(encrypted.len()).ok()?;
        let mut plain = vec![0; encrypted.len() + 2 * iv.len()];
        let (out, mut first, mut last) = (plain.as_mut_ptr(), 0, 0);
        // SAFETY: the key and the vector have the cipher's sizes. The update writes at most one block more than its
        // input, and the final step at most one block after that, for which `plain` has room. The context is used only
        // if it isn't null, and freeing a null pointer is allowed.
        let is_decrypted = unsafe {
            let (context, engine) = (lc::EVP_CIPHER_CTX_new(), std::ptr::null_mut());
            let is_decrypted = !context.is_null()
                && lc::EVP_DecryptInit_ex(context, self.definition(), engine, key.as_ptr(), iv.as_ptr()) == 1
                && lc::EVP_DecryptUpdate(context, out, &raw mut first, encrypted.as_ptr(), length) == 1
                && lc::EVP_DecryptFinal_ex(context, out.add(first as usize), &raw mut last) == 1;
            lc::EVP_CIPHER_CTX_free(context);
            lc::ERR_clear_error();
            is_decrypted
        };
        plain.truncate(first as usize + last as usize);
        is_decrypted.then_some(plain)
    }

    /// Derives a key and an initialization vector with MD5, as OpenSSL's traditional PEM format does. For DES, the
    /// result equals that of PBKDF1 (RFC 8018, section 5.1).
    pub(super) fn derive_with_md5(self, password: &str, salt: &[u8; 8], rounds: u32) -> (Vec<u8>, Vec<u8>) {
        let (key_bytes, iv_bytes) = self.sizes();
        let (mut key, mut iv) = (vec![0; key_bytes], vec![0; iv_bytes]);
        // SAFETY: the function reads 8 bytes of salt and the password, and writes a key and a vector of the cipher's
        // sizes. If it fails, the key is wrong, which the decryption notices.
        unsafe {
            lc::EVP_BytesToKey(
                self.definition(),
                lc::EVP_md5(),
                salt.as_ptr(),
                password.as_ptr(),
                password.len(),
                rounds,
                key.as_mut_ptr(),
                iv.as_mut_ptr(),
            );
        }
        (key, iv)
    }
}
