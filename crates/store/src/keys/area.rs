//! The key area, which follows the first sector of each superblock.

use super::split::MachineShare;
use super::{
    DiskKey, HolderKey, KeyError, Locked, PublicKey, RecoveryKey, Share, ShareRequest, derive, key_id,
};
use crate::format::codec::{Malformed, Put, Reader};
use aws_lc_rs::key_wrap::{AES_256, AesKek, KeyWrap};
use bytes::Bytes;
use cairn_types::{BasicRecipients, KeyRecipients};
use std::collections::BTreeMap;

/// Size of the area.
pub const KEY_AREA_BYTES: usize = 4096 - 512;
/// Longest name of a holder, in bytes.
const NAME_LEN_MAX: usize = 255;
const OPEN: u8 = 1;
const SEALED: u8 = 2;
const BASIC: u8 = 3;

/// A disk key, wrapped as in RFC 3394.
type Slot = [u8; 40];
/// The slot of a pair of holders that is barred.
const EMPTY: Slot = [0; 40];

/// The key of a store, in the open or sealed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyArea(Form);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Form {
    Open(DiskKey),
    Sealed(Box<Sealed>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Sealed {
    check: [u8; 16],
    ephemeral: PublicKey,
    recipients: KeyRecipients,
    recovery: Slot,
    /// In the order of [`pairs`].
    pairs: Vec<Slot>,
    /// One for each cluster key of the recipients.
    cluster: Vec<(Slot, MachineShare)>,
    /// The key itself, unless the recipients say that it is sealed.
    open: Option<DiskKey>,
}

fn pairs<T>(all: &[T]) -> impl Iterator<Item = [&T; 2]> {
    all.iter().enumerate().flat_map(|(at, first)| all[at + 1..].iter().map(move |second| [first, second]))
}

/// The names of the holders for each slot of a pair.
fn named_pairs(recipients: &KeyRecipients) -> Vec<[String; 2]> {
    pairs(&Vec::from_iter(recipients.holders.keys())).map(|pair| pair.map(|name| (*name).clone())).collect()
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
    pub fn open(key: &DiskKey) -> Self {
        KeyArea(Form::Open(key.clone()))
    }

    /// Seals the key of the store with this id. Without recipients, it lies in the open. `cluster_keys` must include
    /// those that the recipients name.
    ///
    /// # Errors
    /// If the recipients are invalid or too many, or a cluster key is missing.
    pub fn new(
        key: &DiskKey,
        store: [u8; 16],
        recipients: Option<&KeyRecipients>,
        cluster_keys: &[HolderKey],
    ) -> Result<Self, KeyError> {
        let Some(recipients) = recipients else { return Ok(KeyArea::open(key)) };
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
        let slot = |(pair, names): ([&Share; 2], _)| {
            if recipients.barred.contains(&names) { EMPTY } else { wrap(key, &pair) }
        };
        let mut cluster = Vec::new();
        if let Some(BasicRecipients { keys, machine, .. }) = &recipients.basic {
            if keys.len() > BasicRecipients::KEYS_MAX || machine.len() > NAME_LEN_MAX || !holders.is_empty() {
                return Err(KeyError::Recipients("too many cluster keys, or too long a name"));
            }
            for public in keys {
                let private = cluster_keys.iter().rev().find(|private| private.public() == *public);
                let private = private.ok_or(KeyError::Recipients("this machine lacks the cluster key"))?;
                cluster.push((wrap(key, &[&share(public)?]), MachineShare::of(private, machine)));
            }
        }
        Ok(KeyArea(Form::Sealed(Box::new(Sealed {
            check: key.check(),
            ephemeral: request.ephemeral,
            recipients: recipients.clone(),
            recovery: wrap(key, &[&share(&recipients.recovery)?]),
            pairs: pairs(&shares).zip(named_pairs(recipients)).map(slot).collect(),
            cluster,
            open: (!recipients.is_sealed()).then(|| key.clone()),
        }))))
    }

    /// An area that nothing opens. It has the sealed form, which each release with encryption can read.
    pub(crate) fn erased() -> Self {
        KeyArea(Form::Sealed(Box::new(Sealed {
            check: [0; 16],
            ephemeral: [0; 32],
            recipients: KeyRecipients::new([0; 32], BTreeMap::new()),
            recovery: [0; 40],
            pairs: Vec::new(),
            cluster: Vec::new(),
            open: None,
        })))
    }

    /// Whether the key was erased.
    pub fn is_erased(&self) -> bool {
        *self == KeyArea::erased()
    }

    /// The cluster keys of basic protection.
    pub fn basic(&self) -> Option<&BasicRecipients> {
        self.recipients()?.basic.as_ref()
    }

    /// A copy that has the machine's shares of the cluster keys, and never an open key. `None` without such shares.
    pub fn with_shares_only(&self) -> Option<Self> {
        let mut sealed = Sealed { open: None, ..self.sealed()?.clone() };
        sealed.recipients.basic.as_mut()?.is_sealed = true;
        Some(KeyArea(Form::Sealed(sealed.into())))
    }

    /// The cluster keys that the shares in this area and in that of another machine's disk give together.
    pub fn join(&self, other: &KeyArea) -> Vec<HolderKey> {
        let mut keys = Vec::new();
        for (public, _, own) in self.sealed().into_iter().flat_map(Sealed::cluster_slots) {
            let others = other.sealed().into_iter().flat_map(Sealed::cluster_slots);
            let mut joined = others.filter_map(|(_, _, share)| own.join(share));
            keys.extend(joined.find(|key| key.public() == *public));
        }
        keys
    }

    fn sealed(&self) -> Option<&Sealed> {
        if let Form::Sealed(sealed) = &self.0 { Some(sealed) } else { None }
    }

    /// Those for whom the area has slots; `None` if it has only the open key.
    pub fn recipients(&self) -> Option<&KeyRecipients> {
        Some(&self.sealed()?.recipients)
    }

    /// The key, if it lies in the open.
    pub fn open_key(&self) -> Option<&DiskKey> {
        match &self.0 {
            Form::Open(key) => Some(key),
            Form::Sealed(sealed) => sealed.open.as_ref(),
        }
    }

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
            Form::Sealed(sealed) => sealed.put(&mut out),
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
            SEALED => Form::Sealed(Sealed::take_start(&mut reader)?.take_holders(&mut reader)?.into()),
            BASIC => Form::Sealed(Sealed::take_start(&mut reader)?.take_basic(&mut reader)?.into()),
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

fn put_name(out: &mut Vec<u8>, name: &str) {
    out.put_u8(name.len() as u8);
    out.extend(name.as_bytes());
}

fn take_name(reader: &mut Reader) -> Result<String, Malformed> {
    let len = reader.u8()?;
    String::from_utf8(reader.take(len.into())?.to_vec()).map_err(|_| Malformed)
}

impl Sealed {
    fn cluster_slots(&self) -> impl Iterator<Item = (&PublicKey, &Slot, &MachineShare)> {
        let keys = self.recipients.basic.iter().flat_map(|basic| &basic.keys);
        keys.zip(&self.cluster).map(|(public, (slot, share))| (public, slot, share))
    }

    fn put(&self, out: &mut Vec<u8>) {
        let Sealed { check, ephemeral, recipients, recovery, .. } = self;
        out.put_u8(if recipients.basic.is_some() { BASIC } else { SEALED });
        out.extend([&check[..], ephemeral, &recipients.recovery, recovery].concat());
        if let Some(basic) = &recipients.basic {
            put_name(out, &basic.machine);
            out.put_u8(basic.keys.len() as u8);
            for (public, slot, share) in self.cluster_slots() {
                out.extend([&public[..], slot, &share.0[..]].concat());
            }
            out.put_u8(self.open.is_some().into());
            out.extend(self.open.iter().flat_map(DiskKey::as_bytes));
        } else {
            out.put_u8(recipients.holders.len() as u8);
            for (name, key) in &recipients.holders {
                put_name(out, name);
                out.extend(key);
            }
            out.extend(self.pairs.concat());
        }
    }

    /// Reads what both forms begin with.
    fn take_start(reader: &mut Reader) -> Result<Self, Malformed> {
        Ok(Sealed {
            check: reader.array()?,
            ephemeral: reader.array()?,
            recipients: KeyRecipients::new(reader.array()?, BTreeMap::new()),
            recovery: reader.array()?,
            pairs: Vec::new(),
            cluster: Vec::new(),
            open: None,
        })
    }

    fn take_basic(mut self, reader: &mut Reader) -> Result<Self, Malformed> {
        let (machine, count, mut keys) = (take_name(reader)?, usize::from(reader.u8()?), Vec::new());
        if count > BasicRecipients::KEYS_MAX {
            return Err(Malformed);
        }
        for _ in 0..count {
            keys.push(reader.array()?);
            self.cluster.push((reader.array()?, MachineShare(Box::new(reader.array()?))));
        }
        self.open = match reader.u8()? {
            0 => None,
            1 => Some(DiskKey::from_bytes(reader.array()?)),
            _ => return Err(Malformed),
        };
        self.recipients.basic = Some(BasicRecipients { keys, machine, is_sealed: self.open.is_none() });
        Ok(self)
    }

    fn take_holders(mut self, reader: &mut Reader) -> Result<Self, Malformed> {
        let (count, holders) = (usize::from(reader.u8()?), &mut self.recipients.holders);
        if count > KeyRecipients::HOLDERS_MAX {
            return Err(Malformed);
        }
        for _ in 0..count {
            let name = take_name(reader)?;
            if holders.last_key_value().is_some_and(|(last, _)| *last >= name) {
                return Err(Malformed);
            }
            holders.insert(name, reader.array()?);
        }
        self.pairs =
            (0..count * count.saturating_sub(1) / 2).map(|_| reader.array()).collect::<Result<_, _>>()?;
        let slots = named_pairs(&self.recipients).into_iter().zip(&self.pairs);
        self.recipients.barred = slots.filter(|(_, slot)| **slot == EMPTY).map(|(names, _)| names).collect();
        Ok(self)
    }
}

impl Locked {
    /// What to ask the holders; `None` if they cannot open the store.
    pub fn request(&self) -> Option<ShareRequest> {
        let sealed =
            self.area.sealed().filter(|sealed| !sealed.pairs.is_empty() || !sealed.cluster.is_empty())?;
        Some(ShareRequest { store: self.store, ephemeral: sealed.ephemeral })
    }

    /// Whether the store has a slot that needs this share.
    pub fn takes(&self, share: &Share) -> bool {
        let cluster_keys = self.area.basic().into_iter().flat_map(|basic| &basic.keys);
        let holders = self.area.recipients().into_iter().flat_map(|to| to.holders.values());
        holders.chain(cluster_keys).any(|key| *key == share.holder)
    }

    /// Returns the key, if these include a cluster key of the store, or the keys of two of its holders.
    pub fn open_with(&self, keys: &[HolderKey]) -> Option<DiskKey> {
        let request = self.request()?;
        self.combine(&keys.iter().filter_map(|key| key.share(&request)).collect::<Vec<_>>())
    }

    /// Returns the key, if these include the right share of a cluster key, or those of two holders.
    pub fn combine(&self, shares: &[Share]) -> Option<DiskKey> {
        let sealed = self.area.sealed()?;
        for (public, slot, _) in sealed.cluster_slots() {
            let mut offered = shares.iter().filter(|share| share.holder == *public);
            if let Some(key) = offered.find_map(|share| unwrap(slot, &[share])) {
                return Some(key);
            }
        }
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
        if self.area.is_erased() {
            return Err(KeyError::Locked(Box::new(self.clone())));
        }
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
        let area =
            KeyArea::new(key, [7; 16], Some(&KeyRecipients::new(recovery.public(), named.collect())), &[]);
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
    fn a_barred_pair_opens_nothing() {
        let (key, holders) = (DiskKey::generate(), [(); 3].map(|()| HolderKey::generate()));
        let named =
            ["a1", "a2", "w"].map(str::to_owned).into_iter().zip(holders.iter().map(HolderKey::public));
        let mut to = KeyRecipients::new(RecoveryKey::generate().public(), named.collect());
        to.barred.insert(["a1", "a2"].map(str::to_owned));
        let bytes = KeyArea::new(&key, [7; 16], Some(&to), &[]).unwrap().encode(&[7; 16]);
        let locked =
            Locked { osd: OsdId(0), store: [7; 16], area: KeyArea::decode(&bytes, &[7; 16]).unwrap() };
        assert_eq!(locked.area.recipients(), Some(&to));
        assert_eq!(locked.open_with(&holders[..2]), None);
        assert_eq!(locked.open_with(&holders[1..]), Some(key));
        assert!(locked.needs().starts_with("two of the machines a1, a2, w that are not in one room"));
    }

    #[test]
    fn a_share_for_one_store_does_not_open_another() {
        let holders = [(); 2].map(|()| HolderKey::generate());
        let locked = locked(&DiskKey::generate(), &RecoveryKey::generate(), &holders);
        let lie = ShareRequest { store: [8; 16], ..locked.request().unwrap() };
        assert_eq!(locked.combine(&holders.each_ref().map(|holder| holder.share(&lie).unwrap())), None);
        assert_eq!(holders[0].share(&ShareRequest { ephemeral: [0; 32], ..lie }), None);
    }

    fn basic(key: &DiskKey, cluster_keys: &[HolderKey], machine: &str, is_sealed: bool) -> Locked {
        let (keys, machine) = (cluster_keys.iter().map(HolderKey::public).collect(), machine.to_owned());
        let to = KeyRecipients::basic(
            RecoveryKey::generate().public(),
            BasicRecipients { keys, machine, is_sealed },
        );
        let bytes = KeyArea::new(key, [7; 16], Some(&to), cluster_keys).unwrap().encode(&[7; 16]);
        let has = |secret: &[u8; 32]| bytes.windows(8).any(|part| part == &secret[..8]);
        assert!(has(key.as_bytes()) != is_sealed && !cluster_keys.iter().any(|key| has(key.as_bytes())));
        let area = KeyArea::decode(&bytes, &[7; 16]).unwrap();
        assert_eq!(area.recipients(), Some(&to));
        assert!(KeyArea::new(key, [7; 16], Some(&to), &cluster_keys[1..]).is_err());
        Locked { osd: OsdId(0), store: [7; 16], area }
    }

    #[test]
    fn disks_of_any_two_machines_give_the_cluster_key_and_those_of_one_do_not() {
        let (key, cluster_keys) = (DiskKey::generate(), [(); 2].map(|()| HolderKey::generate()));
        // One disk of each machine has the successor already, and one has it alone.
        let disks = |n: usize| {
            [&cluster_keys[..], &cluster_keys[1..]]
                .map(|keys| basic(&key, keys, &format!("{n:0NAME_LEN_MAX$}"), true))
        };
        let all: Vec<_> = (0..12).flat_map(|n| disks(n).map(|disk| (n, disk))).collect();
        for ((n, one), (m, other)) in all.iter().flat_map(|one| all.iter().map(move |other| (one, other))) {
            assert_eq!(one.open_with(&one.area.join(&other.area)).as_ref(), (n != m).then_some(&key));
        }
        let (disk, foreign) = (&all[0].1, basic(&key, &[HolderKey::generate()], "other", true));
        assert!(disk.area.join(&foreign.area).is_empty() && disk.area.join(&KeyArea::open(&key)).is_empty());
        assert_eq!(disk.open_with(&cluster_keys[..1]), Some(key));
    }

    #[test]
    fn an_open_disk_gives_its_share_without_its_key() {
        let (key, cluster_keys) = (DiskKey::generate(), [HolderKey::generate()]);
        let (open, sealed) =
            (basic(&key, &cluster_keys, "n1", false), basic(&key, &cluster_keys, "n2", true));
        let shares = open.area.with_shares_only().unwrap();
        assert_eq!((open.area.open_key(), shares.open_key()), (Some(&key), None));
        assert_eq!(sealed.area.join(&shares), cluster_keys);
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
