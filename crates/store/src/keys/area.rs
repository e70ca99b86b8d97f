//! The key area, which follows the first sector of each superblock.

use super::{
    DiskKey, HolderKey, KeyError, Locked, PublicKey, RecoveryKey, Share, ShareRequest, derive, key_id,
};
use crate::format::codec::{Malformed, Put, Reader};
use aws_lc_rs::key_wrap::{AES_256, AesKek, KeyWrap};
use bytes::Bytes;
use cairn_types::KeyRecipients;
use std::collections::BTreeMap;

/// Size of the area.
pub const KEY_AREA_BYTES: usize = 4096 - 512;
/// Longest name of a holder, in bytes.
const NAME_LEN_MAX: usize = 255;
const OPEN: u8 = 1;
const SEALED: u8 = 2;

/// A disk key, wrapped as in RFC 3394.
type Slot = [u8; 40];

/// The key of a store, in the open or sealed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyArea(Form);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Form {
    Open(DiskKey),
    Sealed(Sealed),
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Sealed {
    check: [u8; 16],
    ephemeral: PublicKey,
    recipients: KeyRecipients,
    recovery: Slot,
    /// In the order of [`pairs`].
    pairs: Vec<Slot>,
}

fn pairs<T>(all: &[T]) -> impl Iterator<Item = [&T; 2]> {
    all.iter().enumerate().flat_map(|(at, first)| all[at + 1..].iter().map(move |second| [first, second]))
}

/// The key of the slot that these shares open.
fn wrapping_key(shares: &[&Share]) -> AesKek {
    let joined = zeroize::Zeroizing::new(shares.iter().flat_map(|share| share.secret).collect::<Vec<_>>());
    AesKek::new(&AES_256, &*derive::<32>(&[], &joined, &[b"cairn slot"])).expect("32 bytes")
}

fn wrap(key: &DiskKey, shares: &[&Share]) -> Slot {
    let mut slot = [0; 40];
    wrapping_key(shares).wrap(key.as_bytes(), &mut slot).expect("room for the key");
    slot
}

fn unwrap(slot: &Slot, shares: &[&Share]) -> Option<DiskKey> {
    let mut key = zeroize::Zeroizing::new([0; 32]);
    wrapping_key(shares).unwrap(slot, &mut *key).ok()?;
    Some(DiskKey::from_bytes(*key))
}

impl KeyArea {
    /// Seals the key of the store with this id. Without recipients, it lies in the open.
    ///
    /// # Errors
    /// If the recipients are invalid, or too many.
    pub fn new(key: &DiskKey, store: [u8; 16], recipients: Option<&KeyRecipients>) -> Result<Self, KeyError> {
        let Some(recipients) = recipients else { return Ok(KeyArea(Form::Open(key.clone()))) };
        let holders = &recipients.holders;
        if holders.len() > KeyRecipients::HOLDERS_MAX || holders.keys().any(|name| name.len() > NAME_LEN_MAX)
        {
            return Err(KeyError::Recipients("too many holders, or too long a name"));
        }
        let own = HolderKey::generate();
        let request = ShareRequest { store, ephemeral: own.public() };
        let share =
            |of: &PublicKey| own.agree(of, &request, *of).ok_or(KeyError::Recipients("invalid public key"));
        let shares = holders.values().map(share).collect::<Result<Vec<_>, _>>()?;
        Ok(KeyArea(Form::Sealed(Sealed {
            check: key.check(),
            ephemeral: request.ephemeral,
            recipients: recipients.clone(),
            recovery: wrap(key, &[&share(&recipients.recovery)?]),
            pairs: pairs(&shares).map(|pair| wrap(key, &pair)).collect(),
        })))
    }

    fn sealed(&self) -> Option<&Sealed> {
        if let Form::Sealed(sealed) = &self.0 { Some(sealed) } else { None }
    }

    /// Those to whom the key is sealed; `None` if it lies in the open.
    pub fn recipients(&self) -> Option<&KeyRecipients> {
        Some(&self.sealed()?.recipients)
    }

    /// The key, if it lies in the open.
    pub fn open_key(&self) -> Option<&DiskKey> {
        if let Form::Open(key) = &self.0 { Some(key) } else { None }
    }

    /// Whether this is the key in the area.
    pub fn has(&self, key: &DiskKey) -> bool {
        key.check() == self.check()
    }

    pub(crate) fn check(&self) -> [u8; 16] {
        match &self.0 {
            Form::Open(key) => key.check(),
            Form::Sealed(sealed) => sealed.check,
        }
    }

    /// Returns the [`KEY_AREA_BYTES`] of the area in the store with this id.
    pub fn encode(&self, store: &[u8; 16]) -> Vec<u8> {
        let mut out = Vec::with_capacity(KEY_AREA_BYTES);
        match &self.0 {
            Form::Open(key) => {
                out.put_u8(OPEN);
                out.extend(key.as_bytes());
            }
            Form::Sealed(Sealed { check, ephemeral, recipients, recovery, pairs }) => {
                out.put_u8(SEALED);
                out.extend([&check[..], ephemeral, &recipients.recovery, recovery].concat());
                out.put_u8(recipients.holders.len() as u8);
                for (name, key) in &recipients.holders {
                    out.put_u8(name.len() as u8);
                    out.extend(name.as_bytes().iter().chain(key));
                }
                out.extend(pairs.concat());
            }
        }
        assert!(out.len() <= KEY_AREA_BYTES - 4, "the limits keep the area within its block");
        out.resize(KEY_AREA_BYTES - 4, 0);
        out.put_u32(checksum(store, &out));
        out
    }

    /// Decodes the area of the store with this id.
    ///
    /// # Errors
    /// If it is damaged or torn.
    pub fn decode(bytes: &[u8], store: &[u8; 16]) -> Result<Self, Malformed> {
        let (body, crc) = bytes.split_last_chunk().ok_or(Malformed)?;
        if bytes.len() != KEY_AREA_BYTES || *crc != checksum(store, body).to_le_bytes() {
            return Err(Malformed);
        }
        let mut reader = Reader::new(Bytes::copy_from_slice(body));
        let form = match reader.u8()? {
            OPEN => Form::Open(DiskKey::from_bytes(reader.array()?)),
            SEALED => Form::Sealed(Sealed::take(&mut reader)?),
            _ => return Err(Malformed),
        };
        reader.rest().iter().all(|byte| *byte == 0).then_some(KeyArea(form)).ok_or(Malformed)
    }
}

fn checksum(store: &[u8; 16], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(store);
    hasher.update(body);
    hasher.finalize()
}

impl Sealed {
    fn take(reader: &mut Reader) -> Result<Self, Malformed> {
        let (check, ephemeral, recovery_key, recovery) =
            (reader.array()?, reader.array()?, reader.array()?, reader.array()?);
        let (count, mut holders) = (usize::from(reader.u8()?), BTreeMap::<String, PublicKey>::new());
        if count > KeyRecipients::HOLDERS_MAX {
            return Err(Malformed);
        }
        for _ in 0..count {
            let len = reader.u8()?;
            let name = String::from_utf8(reader.take(len.into())?.to_vec()).map_err(|_| Malformed)?;
            if holders.last_key_value().is_some_and(|(last, _)| *last >= name) {
                return Err(Malformed);
            }
            holders.insert(name, reader.array()?);
        }
        let pairs =
            (0..count * count.saturating_sub(1) / 2).map(|_| reader.array()).collect::<Result<_, _>>()?;
        Ok(Sealed {
            check,
            ephemeral,
            recipients: KeyRecipients::new(recovery_key, holders),
            recovery,
            pairs,
        })
    }
}

impl Locked {
    /// What to ask the holders; `None` if they cannot open the store.
    pub fn request(&self) -> Option<ShareRequest> {
        let sealed = self.area.sealed().filter(|sealed| !sealed.pairs.is_empty())?;
        Some(ShareRequest { store: self.store, ephemeral: sealed.ephemeral })
    }

    /// Returns the key, if these are the right shares of two holders at least. Other shares do no harm.
    pub fn combine(&self, shares: &[Share]) -> Option<DiskKey> {
        let sealed = self.area.sealed()?;
        let of = |holder: &PublicKey| shares.iter().filter(|share| share.holder == *holder).collect();
        let offered: Vec<Vec<&Share>> = sealed.recipients.holders.values().map(of).collect();
        pairs(&offered).zip(&sealed.pairs).find_map(|([firsts, seconds], slot)| {
            let mut both =
                firsts.iter().flat_map(|first| seconds.iter().map(move |second| [*first, *second]));
            both.find_map(|pair| unwrap(slot, &pair))
        })
    }

    /// Returns the key.
    ///
    /// # Errors
    /// If the store is sealed to another recovery key.
    pub fn recover(&self, recovery: &RecoveryKey) -> Result<DiskKey, KeyError> {
        let sealed = match &self.area.0 {
            Form::Open(key) => return Ok(key.clone()),
            Form::Sealed(sealed) => sealed,
        };
        let (given, needed) = (recovery.public(), sealed.recipients.recovery);
        if given != needed {
            return Err(KeyError::WrongRecoveryKey { given: key_id(&given), needed: key_id(&needed) });
        }
        let share =
            recovery.private().share(&ShareRequest { store: self.store, ephemeral: sealed.ephemeral });
        share.and_then(|share| unwrap(&sealed.recovery, &[&share])).ok_or(KeyError::WrongKey)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::OsdId;

    fn locked(key: &DiskKey, recovery: &RecoveryKey, holders: &[HolderKey]) -> Locked {
        let named = holders.iter().zip(0..).map(|(key, n)| (format!("{n:0NAME_LEN_MAX$}"), key.public()));
        let area = KeyArea::new(key, [7; 16], Some(&KeyRecipients::new(recovery.public(), named.collect())));
        let bytes = area.unwrap().encode(&[7; 16]);
        assert!(!bytes.windows(8).any(|part| part == &key.as_bytes()[..8]));
        assert!(KeyArea::decode(&bytes, &[8; 16]).is_err(), "it belongs to its store");
        Locked { osd: OsdId(0), store: [7; 16], area: KeyArea::decode(&bytes, &[7; 16]).unwrap() }
    }

    #[test]
    fn a_recorded_area_opens_and_decrypts() {
        use crate::device::xts::{Direction, Xts, tests::bytes};
        let lines: Vec<_> = include_str!("../../tests/golden/keys.txt").lines().skip(2).collect();
        let mut recorded = bytes(lines[0]);
        recorded.resize(KEY_AREA_BYTES - 4, 0);
        recorded.extend(bytes(lines[1]));
        let locked =
            Locked { osd: OsdId(0), store: [7; 16], area: KeyArea::decode(&recorded, &[7; 16]).unwrap() };
        let (key, recovery) = (DiskKey::from_bytes([9; 32]), RecoveryKey::find(lines[2].as_bytes()).unwrap());
        assert!(
            locked.area.encode(&[7; 16]) == recorded && locked.area.has(&key) && recovery.text() == lines[2]
        );
        assert_eq!(locked.recover(&recovery).unwrap(), key);
        for pair in [[1, 2], [1, 3], [2, 3]] {
            let shares =
                pair.map(|n| HolderKey::from_bytes([n; 32]).share(&locked.request().unwrap()).unwrap());
            assert_eq!(locked.combine(&shares).as_ref(), Some(&key));
        }
        let mut end = bytes(lines[3]);
        Xts::new(&key.for_cipher(), Direction::Decrypt).in_place(6 * 4096 - 32, &mut end);
        assert_eq!(end, [0; 32]);
    }

    #[test]
    fn any_two_holders_open_it_and_one_does_not() {
        let (key, recovery) = (DiskKey::generate(), RecoveryKey::generate());
        let holders = [(); KeyRecipients::HOLDERS_MAX].map(|()| HolderKey::generate());
        let locked = locked(&key, &recovery, &holders);
        let shares = holders.map(|holder| holder.share(&locked.request().unwrap()).unwrap());
        for (one, other) in shares.iter().flat_map(|one| shares.iter().map(move |other| (one, other))) {
            assert_eq!(
                locked.combine(&[one.clone(), other.clone()]).as_ref(),
                (one != other).then_some(&key)
            );
        }
        let forged = Share { holder: shares[1].holder, secret: shares[0].secret };
        assert_eq!(locked.combine(&[shares[0].clone(), forged.clone()]), None);
        assert_eq!(locked.combine(&[forged, shares[0].clone(), shares[1].clone()]), Some(key));
    }

    #[test]
    fn a_share_for_one_store_does_not_open_another() {
        let holders = [(); 2].map(|()| HolderKey::generate());
        let locked = locked(&DiskKey::generate(), &RecoveryKey::generate(), &holders);
        let lie = ShareRequest { store: [8; 16], ..locked.request().unwrap() };
        assert_eq!(locked.combine(&holders.each_ref().map(|holder| holder.share(&lie).unwrap())), None);
        assert_eq!(holders[0].share(&ShareRequest { ephemeral: [0; 32], ..lie }), None);
    }

    #[test]
    fn only_its_recovery_key_opens_it() {
        let (key, recovery) = (DiskKey::generate(), RecoveryKey::generate());
        let locked = locked(&key, &recovery, &[]);
        assert_eq!((locked.request(), locked.recover(&recovery).unwrap()), (None, key));
        let error = locked.recover(&RecoveryKey::generate()).unwrap_err().to_string();
        assert!(error.ends_with("former one") && error.contains(&key_id(&recovery.public())), "{error}");
    }
}
