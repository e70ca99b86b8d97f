//! One PG, from all its replicas.
//!
//! A write was acknowledged when the whole acting set had it. So each complete replica of the newest activation
//! knows the version of every object that has all acknowledged writes: the one that it stores, or the one that its
//! missing set asks for. Such a replica is *current*. Any replica that stores this version can supply the object.

use crate::reader::codec::{Reader, malformed, require};
use crate::reader::store::format::{BLOCK, HEAD, Head, ObjectKey, PG_KEY_LEN};
use crate::reader::store::{ObjectName, Objects};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;

/// First byte of every value of an OSD's own state.
pub(crate) const STATE_VERSION: u8 = 3;

/// Epoch and counter of a change.
type Version = (u32, u64);

fn version(from: &mut Reader) -> io::Result<Version> {
    Ok((from.u32()?, from.u64()?))
}

fn object_key(from: &mut Reader) -> io::Result<ObjectKey> {
    let (pool, hash) = (from.i64()?, from.u32()?);
    let name = ObjectName { namespace: from.string()?, locator: from.string()?, name: from.string()? };
    Ok(ObjectKey { pool, hash, name, snap: from.u64()? })
}

/// What a replica says about itself.
#[derive(Clone, Copy, Default)]
pub(crate) struct Info {
    last_update: Version,
    /// The newest activation in which it took part.
    started: u32,
    /// The newest activation that it knows of.
    pg_started: u32,
    /// Changes up to this one were on the whole acting set.
    committed_to: Version,
    /// False during a backfill.
    is_complete: bool,
}

impl Info {
    pub fn decode(bytes: &[u8]) -> io::Result<Info> {
        let from = &mut Reader(bytes);
        require(from.u8()? == STATE_VERSION)?;
        from.skip(PG_KEY_LEN)?;
        let (last_update, _last_complete, _log_tail) = (version(from)?, version(from)?, version(from)?);
        let (started, committed_to) = (from.u32()?, version(from)?);
        let is_complete = match from.u32()? {
            0 => false,
            1 => object_key(from).map(|_| false)?,
            2 => true,
            _ => return Err(malformed()),
        };
        let (_born, _created, pg_started) = (from.u32()?, from.u32()?, from.u32()?);
        let (_last_clean, _same_interval_since) = (from.u32()?, from.u32()?);
        from.end().map(|()| Info { last_update, started, pg_started, committed_to, is_complete })
    }
}

/// Decodes an entry of the missing set: the object, and the version that is needed.
pub(crate) fn missing(bytes: &[u8]) -> io::Result<(ObjectKey, Version)> {
    let from = &mut Reader(bytes);
    require(from.u8()? == STATE_VERSION)?;
    Ok((object_key(from)?, version(from)?))
}

fn version_of(head: &Head) -> io::Result<Version> {
    let (_, value) = head.xattrs.iter().find(|(name, _)| name == "_v").ok_or_else(malformed)?;
    version(&mut Reader(value))
}

/// What one OSD has of a PG.
pub(crate) struct Replica<'a> {
    pub osd: i32,
    store: &'a dyn Objects,
    info: Info,
    missing: BTreeMap<Vec<u8>, Version>,
}

impl<'a> Replica<'a> {
    /// `None` if the OSD does not have the PG, or has begun to remove it.
    pub fn load(osd: i32, store: &'a dyn Objects, pg: &[u8]) -> io::Result<Option<Self>> {
        let Some(state) = store.head(&ObjectKey::own("group").encode(pg))? else { return Ok(None) };
        let info = Info::decode(store.omap(&state, b"i")?.get(&b"i"[..]).ok_or_else(malformed)?)?;
        let entry = |value: Vec<u8>| missing(&value).map(|(object, need)| (object.encode(pg), need));
        let missing = store.omap(&state, b"q")?.into_values().map(entry).collect::<io::Result<_>>()?;
        Ok(Some(Replica { osd, store, info, missing }))
    }

    /// The version that the object should have; `None` if it does not exist.
    fn wants(&self, key: &[u8]) -> io::Result<Option<Version>> {
        match self.missing.get(key) {
            Some(need) => Ok(Some(*need)),
            None => self.store.head(key)?.as_ref().map(version_of).transpose(),
        }
    }

    fn next_key(&self, after: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let mut missing = self.missing.range::<[u8], _>((Bound::Excluded(after), Bound::Unbounded));
        Ok(self.store.next_key(after)?.into_iter().chain(missing.next().map(|(key, _)| key.clone())).min())
    }
}

/// An object that a listing has found.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Its name within the pool.
    pub name: ObjectName,
    pub(crate) seed: u32,
    pub(crate) key: Vec<u8>,
}

/// What clients have stored in an object. Watchers are left out.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Object {
    /// All bytes, with zeros for holes; at most 15 MiB.
    pub data: Vec<u8>,
    /// Extended attributes, by the names that clients use.
    pub xattrs: Vec<(String, Vec<u8>)>,
    /// Empty if it has none.
    pub omap_header: Vec<u8>,
    /// Omap entries by key.
    pub omap: BTreeMap<Vec<u8>, Vec<u8>>,
}

pub(crate) struct Pg<'a> {
    key: Vec<u8>,
    replicas: Vec<Replica<'a>>,
    /// Indexes of the current replicas, with the longest log first.
    current: Vec<usize>,
    /// Epoch of the newest activation; 0 if the PG was never active.
    pub started: u32,
}

impl<'a> Pg<'a> {
    /// Fails if there are replicas, but none is current.
    pub fn new(key: Vec<u8>, replicas: Vec<Replica<'a>>) -> Result<Self, String> {
        let infos: Vec<Info> = replicas.iter().map(|replica| replica.info).collect();
        let known = |info: &Info| info.pg_started.max(if info.is_complete { info.started } else { 0 });
        let started = infos.iter().map(known).max().unwrap_or(0);
        let newest = infos.iter().filter(|info| info.started >= started);
        let committed_to = newest.map(|info| info.committed_to).max().unwrap_or_default();
        // A log that ends before a committed change has lost its tail to damage.
        let is_current =
            |info: &Info| info.is_complete && info.started >= started && info.last_update >= committed_to;
        let mut current: Vec<usize> = (0..infos.len()).filter(|at| is_current(&infos[*at])).collect();
        current.sort_by_key(|at| Reverse(infos[*at].last_update));
        if current.is_empty() && !replicas.is_empty() {
            return Err(format!("no complete replica has the writes since epoch {started}"));
        }
        Ok(Pg { key, replicas, current, started })
    }

    pub fn current(&self) -> impl Iterator<Item = &Replica<'a>> {
        self.current.iter().map(|at| &self.replicas[*at])
    }

    /// The object of a client that follows the key `after`, or the first one.
    pub fn next(&self, after: Option<&[u8]>) -> Result<Option<(Vec<u8>, ObjectName)>, String> {
        let next_of = |replica: &Replica| {
            let mut after = after.unwrap_or(&self.key).to_vec();
            while let Some(key) = replica.next_key(&after)?.filter(|key| key.starts_with(&self.key)) {
                let object = ObjectKey::decode(&key)?;
                if object.pool >= 0 {
                    require(object.snap == HEAD)?;
                    return Ok(Some((key, object.name)));
                }
                after = key;
            }
            io::Result::Ok(None)
        };
        let mut faults = Vec::new();
        for replica in self.current() {
            match next_of(replica) {
                Ok(next) => return Ok(next),
                Err(error) => faults.push(format!("osd.{}: {error}", replica.osd)),
            }
        }
        if faults.is_empty() { Ok(None) } else { Err(faults.join(", ")) }
    }

    /// Reads an object. Current replicas differ only by writes that were not acknowledged. So if the version of one
    /// is damaged, that of another is as good, even if it says that the object does not exist.
    pub fn read(&self, key: &[u8]) -> Result<Option<Object>, String> {
        let mut faults = BTreeMap::new();
        for replica in self.current() {
            match replica.wants(key) {
                Ok(None) => return Ok(None),
                Ok(Some(version)) => {
                    if let Some(object) = self.assemble(key, version, &mut faults) {
                        return Ok(Some(object));
                    }
                }
                Err(error) => _ = faults.insert(replica.osd, error.to_string()),
            }
        }
        let faults: Vec<String> = faults.iter().map(|(osd, fault)| format!("osd.{osd}: {fault}")).collect();
        Err(if faults.is_empty() { "no OSD has its newest version".to_owned() } else { faults.join(", ") })
    }

    /// Reads one version of an object. Each block comes from the first replica in which it is intact.
    fn assemble(&self, key: &[u8], version: Version, faults: &mut BTreeMap<i32, String>) -> Option<Object> {
        let mut partial = None::<(Object, Vec<usize>)>;
        for replica in &self.replicas {
            let (copy, bad) = match read_version(replica.store, key, version) {
                Ok(Some(read)) => read,
                Ok(None) => continue,
                Err(error) => {
                    faults.insert(replica.osd, error.to_string());
                    continue;
                }
            };
            if let Some(first) = bad.first() {
                faults.insert(replica.osd, format!("wrong checksum at byte {}", *first as u64 * BLOCK));
            }
            match &mut partial {
                Some((object, wanted)) if object.data.len() == copy.data.len() => wanted.retain(|at| {
                    let range = at * BLOCK as usize..copy.data.len().min((at + 1) * BLOCK as usize);
                    object.data[range.clone()].copy_from_slice(&copy.data[range]);
                    bad.contains(at)
                }),
                _ => partial = Some((copy, bad)),
            }
            if let Some((object, _)) = partial.take_if(|(_, wanted)| wanted.is_empty()) {
                return Some(object);
            }
        }
        None
    }
}

/// Reads an object and finds its damaged blocks, if the store has this version.
fn read_version(
    store: &dyn Objects,
    key: &[u8],
    version: Version,
) -> io::Result<Option<(Object, Vec<usize>)>> {
    let Some(head) = store.head(key)? else { return Ok(None) };
    if version_of(&head)? != version {
        return Ok(None);
    }
    let ((data, bad), omap) = (store.data(&head)?, store.omap(&head, b"")?);
    // Attributes without the dot are the OSD's own.
    let of_client = |(name, value): (String, Vec<u8>)| Some((name.strip_prefix('.')?.to_owned(), value));
    let xattrs = head.xattrs.into_iter().filter_map(of_client).collect();
    Ok(Some((Object { data, xattrs, omap_header: head.omap_header, omap }, bad)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reader::store::Omap;

    /// A store with at most one object, of three blocks. Its bytes are the counter of its version.
    struct One {
        counter: Option<u8>,
        bad: Vec<usize>,
    }

    const PG: [u8; PG_KEY_LEN] = [1; PG_KEY_LEN];

    fn key() -> Vec<u8> {
        ObjectKey { pool: 1, ..ObjectKey::own("object") }.encode(&PG)
    }

    impl Objects for One {
        fn head(&self, _: &[u8]) -> io::Result<Option<Head>> {
            let head = |counter| {
                let xattrs = vec![("_v".to_owned(), vec![1, 0, 0, 0, counter, 0, 0, 0, 0, 0, 0, 0])];
                Head { nid: 1, size: 3 * BLOCK, omap: 0, omap_header: Vec::new(), xattrs }
            };
            Ok(self.counter.map(head))
        }

        fn next_key(&self, after: &[u8]) -> io::Result<Option<Vec<u8>>> {
            Ok(self.counter.map(|_| key()).filter(|key| &key[..] > after))
        }

        fn omap(&self, _: &Head, _: &[u8]) -> io::Result<Omap> {
            Ok(Omap::new())
        }

        fn data(&self, _: &Head) -> io::Result<(Vec<u8>, Vec<usize>)> {
            let block =
                |at| [if self.bad.contains(&at) { 0xff } else { self.counter.unwrap() }; BLOCK as usize];
            Ok(((0..3).flat_map(block).collect(), self.bad.clone()))
        }
    }

    fn has(counter: u8, bad: &[usize]) -> One {
        One { counter: Some(counter), bad: bad.to_vec() }
    }

    static EMPTY: One = One { counter: None, bad: Vec::new() };

    fn replica(store: &One, started: u32, last: u64, committed: u64) -> Replica<'_> {
        let (last_update, committed_to) = ((1, last), (1, committed));
        let info = Info { last_update, started, pg_started: started, committed_to, is_complete: true };
        Replica { osd: 0, store, info, missing: BTreeMap::new() }
    }

    /// Lists the PG and reads its object. Returns the counter of the version.
    fn found(replicas: Vec<Replica>) -> Result<Option<u8>, String> {
        let pg = Pg::new(PG.to_vec(), replicas)?;
        let Some((key, _)) = pg.next(None)? else { return Ok(None) };
        let data = pg.read(&key)?.map(|object| object.data);
        Ok(data.inspect(|data| assert!(data.iter().all(|byte| *byte == data[0]))).map(|data| data[0]))
    }

    #[test]
    fn a_longer_log_of_an_older_activation_does_not_count() {
        assert_eq!(found(vec![replica(&has(9, &[]), 1, 9, 0), replica(&has(5, &[]), 2, 5, 5)]), Ok(Some(5)));
        assert_eq!(found(vec![replica(&has(9, &[]), 1, 9, 0), replica(&EMPTY, 2, 5, 5)]), Ok(None));
    }

    #[test]
    fn a_missing_object_comes_from_an_outdated_replica() {
        let missing = || Replica { missing: [(key(), (1, 4))].into(), ..replica(&EMPTY, 2, 5, 5) };
        assert_eq!(found(vec![missing(), replica(&has(4, &[]), 1, 4, 4)]), Ok(Some(4)));
        assert!(found(vec![missing(), replica(&has(3, &[]), 1, 3, 3)]).is_err());
    }

    #[test]
    fn a_backfill_target_is_not_current() {
        let target = || {
            let whole = replica(&EMPTY, 2, 5, 5);
            Replica { info: Info { is_complete: false, ..whole.info }, ..whole }
        };
        assert_eq!(found(vec![target(), replica(&has(4, &[]), 2, 5, 5)]), Ok(Some(4)));
        assert!(found(vec![target(), replica(&has(3, &[]), 1, 3, 3)]).is_err());
    }

    #[test]
    fn replicas_that_are_damaged_in_different_blocks_complete_each_other() {
        let stores = [has(5, &[0, 1]), has(5, &[1, 2]), has(5, &[0, 2])];
        assert_eq!(found(stores.iter().map(|store| replica(store, 1, 5, 5)).collect()), Ok(Some(5)));
        assert!(found(stores[..2].iter().map(|store| replica(store, 1, 5, 5)).collect()).is_err());
    }

    #[test]
    fn a_damaged_write_is_given_up_only_if_it_was_not_committed() {
        let (damaged, older) = (has(5, &[1]), has(4, &[]));
        assert_eq!(found(vec![replica(&damaged, 1, 5, 4), replica(&older, 1, 4, 3)]), Ok(Some(4)));
        assert!(found(vec![replica(&damaged, 1, 6, 5), replica(&older, 1, 4, 3)]).is_err());
    }
}
