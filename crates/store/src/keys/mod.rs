//! The keys of encrypted stores (`docs/internals/format/store.md#encryption`, `docs/internals/disk-keys.md`).
//!
//! A store has one [`DiskKey`] for its whole life. Its [`KeyArea`] has that key in the open, or sealed to public keys.
//! The owner of a [`HolderKey`] can compute one [`Share`]. Two holders' shares open the area, and so does the
//! [`RecoveryKey`]. With basic protection, the one share of a cluster key opens it, and the disks of two machines
//! together give that key.

mod area;
mod recovery;
mod split;

pub use area::{KEY_AREA_BYTES, KeyArea};
pub use recovery::RecoveryKey;

use aws_lc_rs::{agreement, hkdf};
use cairn_types::OsdId;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::{fmt, io};
use zeroize::Zeroizing;

/// A public X25519 key.
pub type PublicKey = [u8; 32];

/// Reason why an encrypted store stays closed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// No key was given, and the store has none in the open.
    #[error("the store is encrypted and locked: it needs {}", .0.needs())]
    Locked(Box<Locked>),
    /// The key belongs to another store.
    #[error("this is not the key of the store")]
    WrongKey,
    /// The recovery key is well-formed, but the store is sealed to another one.
    #[error(
        "wrong recovery key: this is key {given}, but key {needed} is needed; a disk or backup target that was \
         offline while the key was replaced needs the former one"
    )]
    WrongRecoveryKey {
        /// Id of the key that was given.
        given: String,
        /// Id of the right one.
        needed: String,
    },
    /// The text is no recovery key.
    #[error("invalid recovery key: {0}")]
    Malformed(&'static str),
    /// A key cannot be sealed to these recipients.
    #[error("cannot seal the key: {0}")]
    Recipients(&'static str),
}

/// A store whose key is sealed. It has no secret.
#[derive(Clone, Debug)]
pub struct Locked {
    /// The OSD of the store.
    pub osd: OsdId,
    pub store: [u8; 16],
    /// Its sealed key.
    pub area: KeyArea,
}

impl Locked {
    /// What opens the store, for messages.
    pub fn needs(&self) -> String {
        let Some(recipients) = self.area.recipients() else { return "no key".to_owned() };
        if self.area.is_erased() {
            return "the key that was erased when its OSD was destroyed".to_owned();
        }
        let recovery = format!("recovery key {}", key_id(&recipients.recovery));
        if let Some(basic) = &recipients.basic {
            let own = basic.machine.escape_debug();
            return format!(
                "a system disk of its cluster, a disk of another machine than {own}, or {recovery}"
            );
        }
        let names: Vec<_> = recipients.holders.keys().map(|name| name.escape_debug().to_string()).collect();
        let apart = if recipients.barred.is_empty() { "" } else { " that are not in one room" };
        match names.len() {
            0 | 1 => recovery,
            _ => format!("two of the machines {}{apart}, or {recovery}", names.join(", ")),
        }
    }
}

/// The short name of a key pair.
pub fn key_id(key: &PublicKey) -> String {
    crate::engine::open::hex(&key[..4])
}

/// 32 bytes that are erased when they are dropped, and never printed.
#[derive(Clone, PartialEq, Eq)]
struct Secret(Zeroizing<[u8; 32]>);

impl Secret {
    fn random() -> Self {
        let mut secret = Secret::from([0; 32]);
        aws_lc_rs::rand::fill(&mut *secret.0).expect("the system has random numbers");
        secret
    }
}

impl From<[u8; 32]> for Secret {
    fn from(bytes: [u8; 32]) -> Self {
        Secret(Zeroizing::new(bytes))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("secret")
    }
}

/// HKDF with SHA-256.
fn derive<const N: usize>(salt: &[u8], secret: &[u8], info: &[&[u8]]) -> Zeroizing<[u8; N]> {
    struct Len(usize);
    impl hkdf::KeyType for Len {
        fn len(&self) -> usize {
            self.0
        }
    }
    let (mut out, key) = (Zeroizing::new([0; N]), hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(secret));
    key.expand(info, Len(N)).and_then(|bytes| bytes.fill(&mut *out)).expect("a short output");
    out
}

/// The key of one store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskKey(Secret);

impl DiskKey {
    /// Draws a new key.
    pub fn generate() -> Self {
        DiskKey(Secret::random())
    }

    /// The key with these bytes.
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        DiskKey(bytes.into())
    }

    /// The secret itself.
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0.0
    }

    pub(crate) fn for_cipher(&self) -> Zeroizing<[u8; 64]> {
        derive(&[], self.as_bytes(), &[b"cairn xts"])
    }

    /// A value by which a store knows its key, and that does not reveal it.
    fn check(&self) -> [u8; 16] {
        *derive(&[], self.as_bytes(), &[b"cairn check"])
    }
}

/// A private X25519 key: that of a holder, or a cluster key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HolderKey(Secret);

impl HolderKey {
    /// Draws a new key.
    pub fn generate() -> Self {
        HolderKey(Secret::random())
    }

    /// The key with these bytes.
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        HolderKey(bytes.into())
    }

    /// The secret itself.
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0.0
    }

    /// Reads a file of keys, the newest last. A missing file has none, and a damaged key is merely another one.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn load_all(path: &Path) -> io::Result<Vec<HolderKey>> {
        match std::fs::read(path).map(Zeroizing::new) {
            Ok(bytes) => Ok(bytes.as_chunks().0.iter().map(|key| HolderKey::from_bytes(*key)).collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    fn private(&self) -> agreement::PrivateKey {
        agreement::PrivateKey::from_private_key(&agreement::X25519, self.as_bytes())
            .expect("any 32 bytes are a key")
    }

    /// The public part.
    pub fn public(&self) -> PublicKey {
        let public = self.private().compute_public_key().expect("a private key has a public one");
        public.as_ref().try_into().expect("32 bytes")
    }

    /// This holder's share of a store's key. `None` if the request has an invalid key.
    pub fn share(&self, request: &ShareRequest) -> Option<Share> {
        self.agree(&request.ephemeral, request, self.public())
    }

    /// Both sides of the agreement get the same share. It is useless for any other store than the request names.
    fn agree(&self, peer: &PublicKey, request: &ShareRequest, holder: PublicKey) -> Option<Share> {
        let peer = agreement::UnparsedPublicKey::new(&agreement::X25519, peer);
        let info: [&[u8]; 3] = [b"cairn share", &request.ephemeral, &holder];
        let secret =
            agreement::agree(&self.private(), peer, (), |agreed| Ok(derive(&request.store, agreed, &info)));
        Some(Share { holder, secret: *secret.ok()? })
    }
}

/// What a holder needs to compute its share.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShareRequest {
    pub store: [u8; 16],
    /// The key that the store drew when it was sealed.
    pub ephemeral: PublicKey,
}

/// One holder's contribution to a store's key. It reveals nothing by itself.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    pub holder: PublicKey,
    secret: [u8; 32],
}

impl fmt::Debug for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "share of {}", key_id(&self.holder))
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        zeroize::Zeroize::zeroize(&mut self.secret);
    }
}
