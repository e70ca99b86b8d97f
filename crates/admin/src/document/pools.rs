//! Pools with their settings and figures.

use cairn_crush::binary;
use cairn_types::{Digest, Epoch, OsdMap, PoolId, PoolStat, Timestamp};
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The application that uses a new pool, unless another one is named.
pub const APPLICATION: &str = "rbd";

/// A pool.
#[derive(Debug, Serialize, ToSchema)]
pub struct Pool {
    /// Name of the pool.
    pub name: String,
    /// Number of the pool, which is never reused.
    #[schema(value_type = i64)]
    pub id: PoolId,
    /// Copies of each object.
    pub size: u8,
    /// Copies that must be available for I/O.
    pub min_size: u8,
    /// Number of placement groups.
    pub pg_num: u32,
    /// Number of placement groups that are placed by themselves; grows towards `pg_num`.
    pub pgp_num: u32,
    /// Name of the CRUSH rule, or its number if it has no name.
    pub rule: String,
    /// Flags that protect the pool, such as `nodelete`.
    pub flags: Vec<&'static str>,
    /// The application that uses it.
    pub application: String,
    /// Most bytes that clients can store; 0 for no limit.
    pub quota_bytes: u64,
    /// Most objects that clients can store; 0 for no limit.
    pub quota_objects: u64,
    /// Whether the number of placement groups follows the number of OSDs.
    pub autoscale: bool,
    /// Whether clients read from a replica on their own machine.
    pub local_reads: bool,
    /// Erasure code, such as `4+2`.
    pub coding: Option<String>,
    /// Whether data is folded although there is room for replicas.
    pub coding_eager: bool,
    /// Seconds without a write after which coded objects are compressed.
    pub compress_after_s: Option<u32>,
    /// Time at which it was created, in milliseconds since 1970.
    #[schema(value_type = u64)]
    pub created_ms: Timestamp,
    /// Epoch of the OSD map that last changed it.
    #[schema(value_type = u32)]
    pub last_change: Epoch,
    /// Figures of the mgr, if it has some.
    #[schema(value_type = Option<Object>)]
    pub stats: Option<PoolStat>,
}

/// The pools of a map.
pub fn all(map: &OsdMap, digest: &Digest) -> Vec<Pool> {
    let rules = rules(map);
    map.pools.iter().map(|(id, pool)| one(*id, pool, digest, &rules)).collect()
}

impl Pool {
    /// Describes a pool of a map.
    pub fn new(id: PoolId, pool: &cairn_types::Pool, digest: &Digest, map: &OsdMap) -> Pool {
        one(id, pool, digest, &rules(map))
    }
}

/// The names of the CRUSH rules.
fn rules(map: &OsdMap) -> BTreeMap<i32, String> {
    binary::decode(map.crush.bytes()).map(|crush| crush.rule_names).unwrap_or_default()
}

fn one(id: PoolId, pool: &cairn_types::Pool, digest: &Digest, rules: &BTreeMap<i32, String>) -> Pool {
    Pool {
        name: pool.name.clone(),
        id,
        size: pool.size,
        min_size: pool.min_size,
        pg_num: pool.pg_num,
        pgp_num: pool.pgp_num,
        rule: rules.get(&(pool.crush_rule as i32)).cloned().unwrap_or_else(|| pool.crush_rule.to_string()),
        flags: pool.flags.iter().map(|flag| flag.as_str()).collect(),
        application: pool.application.clone(),
        quota_bytes: pool.quota_bytes,
        quota_objects: pool.quota_objects,
        autoscale: pool.autoscale,
        local_reads: !pool.primary_reads,
        coding: pool.coding.code.map(|code| code.to_string()),
        coding_eager: pool.coding.is_eager,
        compress_after_s: pool.coding.compress_after_s,
        created_ms: pool.created,
        last_change: pool.last_change,
        stats: digest.pools.get(&id).copied(),
    }
}

/// A pool that was created just now.
#[derive(Debug, Serialize, ToSchema)]
pub struct NewPool {
    /// Name of the pool.
    pub name: String,
    /// Number of the pool.
    #[schema(value_type = i64)]
    pub id: PoolId,
    /// Number of placement groups.
    pub pg_num: u32,
}
