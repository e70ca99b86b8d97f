//! The cryptography of cephx with keys of type 1: AES-128-CBC with a fixed IV, as the clients dictate.

use crate::{Fault, encode};
use aws_lc_rs::cipher::{
    AES_128, DecryptionContext, EncryptionContext, PaddedBlockDecryptingKey, PaddedBlockEncryptingKey,
    UnboundCipherKey,
};
use aws_lc_rs::hmac;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use cairn_mon_api::ceph::Key;
use cairn_types::EntityName;
use cairn_wire::ceph::Writer;

/// Ceph's number for this method of authentication.
pub(crate) const METHOD: u32 = 2;
const KEY_TYPE_AES: u16 = 1;
const IV: [u8; 16] = *b"cephsageyudagreg";
/// Every plaintext begins with a version and a magic number.
const PREFIX: [u8; 9] = [1, 0x55, 0xaa, 0x26, 0x88, 0xad, 0x9c, 0x00, 0xff];

/// Unpredictable bytes from the driver, which are used for nothing else.
pub type Entropy = [u8; 32];

/// Returns up to 64 bytes that tell nothing of `secret`, or of those for another purpose.
pub(crate) fn derive<const N: usize>(secret: &[u8], purpose: &str) -> [u8; N] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, secret), purpose.as_bytes());
    *tag.as_ref().first_chunk().expect("at most 64 bytes")
}

/// Signs the bytes of a handshake.
pub(crate) fn sign(key: &Key, bytes: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key.0), bytes)
}

fn aes(key: &Key) -> UnboundCipherKey {
    UnboundCipherKey::new(&AES_128, &key.0).expect("a key has 16 bytes")
}

/// Encrypts what `fill` writes.
pub(crate) fn encrypt(key: &Key, fill: impl FnOnce(&mut Writer)) -> Vec<u8> {
    let mut text = encode(|out| fill(out.put(&PREFIX))).to_vec();
    let cipher = PaddedBlockEncryptingKey::cbc_pkcs7(aes(key));
    let done =
        cipher.and_then(|cipher| cipher.less_safe_encrypt(&mut text, EncryptionContext::Iv128(IV.into())));
    done.expect("CBC takes any length");
    text
}

/// Decrypts. All errors are the same, so that they tell nothing of the padding.
pub(crate) fn decrypt(key: &Key, text: &[u8]) -> Result<Vec<u8>, Fault> {
    if text.is_empty() || !text.len().is_multiple_of(16) {
        return Err(Fault::Denied);
    }
    let (cipher, mut text) = (PaddedBlockDecryptingKey::cbc_pkcs7(aes(key)), text.to_vec());
    let plain = cipher.and_then(|cipher| cipher.decrypt(&mut text, DecryptionContext::Iv128(IV.into())));
    plain.ok().and_then(|plain| plain.strip_prefix(&PREFIX)).map(Vec::from).ok_or(Fault::Denied)
}

/// The number with which a client shows that it has a key.
pub(crate) fn proof(key: &Key, server_challenge: u64, client_challenge: u64) -> u64 {
    let text = encrypt(key, |out| _ = out.u64(server_challenge).u64(client_challenge));
    encode(|out| _ = out.bytes(&text))
        .as_chunks::<8>()
        .0
        .iter()
        .fold(0, |sum, word| sum ^ u64::from_le_bytes(*word))
}

/// Writes a key with its type, and without the time of its creation.
pub(crate) fn write_key(out: &mut Writer, key: &Key) {
    out.u16(KEY_TYPE_AES).u64(0).u16(key.0.len() as u16).put(&key.0);
}

/// Returns a key as keyrings and libvirt's secrets have it.
pub fn key_text(key: &Key) -> String {
    BASE64_STANDARD.encode(encode(|out| write_key(out, key)))
}

pub fn keyring(name: &EntityName, key: &Key) -> String {
    format!("[{name}]\n\tkey = {}\n", key_text(key))
}
