//! The OSD map and its increments. Only pools and OSDs are kept.

use crate::reader::codec::{Reader, malformed};
use std::collections::BTreeMap;
use std::io;

/// Bytes of the id of a PG: pool and seed.
const PG_LEN: usize = 12;

/// Settings of a pool.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pool {
    /// Name by which clients open it.
    pub name: String,
    /// Number of replicas.
    pub size: u8,
    /// Number of replicas that I/O needs.
    pub min_size: u8,
    /// Number of PGs.
    pub pg_num: u32,
    /// Number of its CRUSH rule; 0 is the default rule.
    pub crush_rule: u32,
    /// Whether it must not be removed.
    pub no_delete: bool,
    /// Whether `pg_num` must not change.
    pub no_pg_change: bool,
    /// Whether `size` and `min_size` must not change.
    pub no_size_change: bool,
    /// What uses it, such as `rbd`.
    pub application: String,
    /// Most bytes that clients may store; 0 is no limit.
    pub quota_bytes: u64,
    /// Most objects that clients may store; 0 is no limit.
    pub quota_objects: u64,
    /// The pool's setting `autoscale`.
    pub autoscale: bool,
}

/// What the map says about an OSD.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OsdInfo {
    /// Weight that the operator gave it, where 65,536 is 1 and 0 is out. An automatic out does not count.
    pub reweight: u32,
    /// Id of its store; `None` if it was destroyed.
    pub uuid: Option<[u8; 16]>,
    pub(crate) is_up: bool,
    pub(crate) is_auto_out: bool,
    pub(crate) up_from: u32,
    pub(crate) up_thru: u32,
    pub(crate) down_at: u32,
}

/// The pools and OSDs of a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OsdMap {
    /// Highest number that a pool has ever had.
    pub pool_max: i64,
    /// Pools by number.
    pub pools: BTreeMap<i64, Pool>,
    /// OSDs by number.
    pub osds: BTreeMap<i32, OsdInfo>,
    pub(crate) epoch: u32,
    pub(crate) fsid: [u8; 16],
}

/// The change that makes one epoch of the map.
pub(crate) struct Increment {
    epoch: u32,
    pool_max: Option<i64>,
    pub pools: Vec<(i64, Pool)>,
    removed_pools: Vec<i64>,
    osds: Vec<(i32, OsdInfo)>,
    up_thru: Vec<(i32, u32)>,
    weights: Vec<(i32, u32)>,
    removed_osds: Vec<i32>,
}

/// Skips an address with its port and nonce.
pub(crate) fn skip_addr(from: &mut Reader) -> io::Result<()> {
    match from.u32()? {
        0 => from.skip(4 + 2 + 8),
        1 => from.skip(16 + 2 + 8),
        _ => Err(malformed()),
    }
}

fn skip_crush(from: &mut Reader) -> io::Result<()> {
    from.skip(4)?;
    from.bytes().map(drop)
}

fn pool(from: &mut Reader) -> io::Result<(i64, Pool)> {
    let (id, name, size, min_size, pg_num) =
        (from.i64()?, from.string()?, from.u8()?, from.u8()?, from.u32()?);
    let (_pgp_num, crush_rule, flags, application) = (from.u32()?, from.u32()?, from.u32()?, from.string()?);
    let (_snap_seq, quota_bytes, quota_objects, autoscale) =
        (from.u64()?, from.u64()?, from.u64()?, from.bool()?);
    let (_created, _last_change) = (from.u64()?, from.u32()?);
    let [no_delete, no_pg_change, no_size_change] = [0, 1, 2].map(|bit| flags & (1 << bit) != 0);
    let pool = Pool {
        name,
        size,
        min_size,
        pg_num,
        crush_rule,
        no_delete,
        no_pg_change,
        no_size_change,
        application,
        quota_bytes,
        quota_objects,
        autoscale,
    };
    Ok((id, pool))
}

fn osd(from: &mut Reader) -> io::Result<(i32, OsdInfo)> {
    let (id, is_up, weight, before_auto_out) =
        (from.i32()?, from.bool()?, from.u32()?, from.option(Reader::u32)?);
    let (_primary_affinity, uuid) = (from.u32()?, from.option(Reader::array)?);
    let (up_from, up_thru, down_at) = (from.u32()?, from.u32()?, from.u32()?);
    let (_last_clean_interval, _lost_at) = (from.u64()?, from.u32()?);
    let (_public, _cluster) = (from.option(skip_addr)?, from.option(skip_addr)?);
    let (reweight, is_auto_out) = (before_auto_out.unwrap_or(weight), before_auto_out.is_some());
    Ok((id, OsdInfo { reweight, uuid, is_up, is_auto_out, up_from, up_thru, down_at }))
}

/// Skips `pg_temp`, `primary_temp`, the upmaps and the blocklist. In an increment their values are optional.
fn skip_exceptions(from: &mut Reader, are_optional: bool) -> io::Result<()> {
    let has_value = |from: &mut Reader| if are_optional { from.bool() } else { Ok(true) };
    for (is_list, len) in [(true, 4), (false, 4), (true, 4), (true, 8)] {
        from.list(|from| {
            from.skip(PG_LEN)?;
            match (has_value(from)?, is_list) {
                (false, _) => Ok(()),
                (true, true) => from.skip_list(len),
                (true, false) => from.skip(len),
            }
        })?;
    }
    from.list(|from| {
        skip_addr(from)?;
        if has_value(from)? { from.skip(8) } else { Ok(()) }
    })?;
    Ok(())
}

impl OsdMap {
    pub(crate) fn decode(from: &mut Reader) -> io::Result<OsdMap> {
        let (epoch, fsid, _created, _modified) = (from.u32()?, from.array()?, from.u64()?, from.u64()?);
        let (_flags, _ratios) = (from.u32()?, from.take(12)?);
        skip_crush(from)?;
        let (pool_max, pools, osds) = (from.i64()?, from.list(pool)?, from.list(osd)?);
        skip_exceptions(from, false)?;
        Ok(OsdMap {
            epoch,
            fsid,
            pool_max,
            pools: BTreeMap::from_iter(pools),
            osds: BTreeMap::from_iter(osds),
        })
    }

    pub(crate) fn apply(&mut self, change: Increment) -> io::Result<()> {
        if self.epoch.checked_add(1) != Some(change.epoch) {
            return Err(malformed());
        }
        self.epoch = change.epoch;
        self.pool_max = change.pool_max.unwrap_or(self.pool_max);
        self.pools.extend(change.pools);
        self.pools.retain(|id, _| !change.removed_pools.contains(id));
        self.osds.extend(change.osds);
        for (id, epoch) in change.up_thru {
            self.osds.get_mut(&id).ok_or_else(malformed)?.up_thru = epoch;
        }
        for (id, weight) in change.weights {
            let osd = self.osds.get_mut(&id).ok_or_else(malformed)?;
            if !osd.is_auto_out {
                osd.reweight = weight;
            }
        }
        self.osds.retain(|id, _| !change.removed_osds.contains(id));
        Ok(())
    }
}

impl Increment {
    pub fn decode(from: &mut Reader) -> io::Result<Increment> {
        let (epoch, _fsid, _modified) = (from.u32()?, from.take(16)?, from.u64()?);
        let (_flags, _ratios) = (from.option(Reader::u32)?, from.option(|from| from.skip(12))?);
        from.option(skip_crush)?;
        let of_osd = |from: &mut Reader| Ok((from.i32()?, from.u32()?));
        let change = Increment {
            epoch,
            pool_max: from.option(Reader::i64)?,
            pools: from.list(pool)?,
            removed_pools: from.list(Reader::i64)?,
            osds: from.list(osd)?,
            up_thru: from.list(of_osd)?,
            weights: from.list(of_osd)?,
            removed_osds: from.list(Reader::i32)?,
        };
        skip_exceptions(from, true)?;
        Ok(change)
    }
}
