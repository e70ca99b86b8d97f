//! What pools keep about whole VMs, as JSON in omaps. It is there, and not with the monitors, because another cluster may
//! write only to a pool. `docs/internals/format/vm-records.md` lists the objects.

use crate::io::PoolIo;
use crate::session::OPERATION_TIMEOUT;
use anyhow::Context as _;
use bytes::Bytes;
use cairn_client::OpError;
use cairn_wire::Payload;
use cairn_wire::op::{OpFlags, OpKind, OpOutput};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Entries that are read at a time.
const PAGE: u32 = 64;

/// An object with records.
#[derive(Clone)]
pub struct RecordStore<P = cairn_client::Pool> {
    pub pool: P,
    pub object: String,
}

impl<P: PoolIo> RecordStore<P> {
    pub fn new(pool: &P, object: &str) -> RecordStore<P> {
        RecordStore { pool: pool.with_timeout(OPERATION_TIMEOUT), object: object.to_owned() }
    }

    pub fn of_vm(pool: &P, uuid: u128) -> RecordStore<P> {
        RecordStore::new(pool, &format!("cairn_vm.{uuid:032x}"))
    }

    /// Works in a full pool, where snapshots must be removable. A missing object has no output.
    pub async fn run(&self, op: OpKind) -> Result<Option<OpOutput>, OpError> {
        match self.pool.operate(&self.object, vec![op.into()], Payload::none(), OpFlags::FULL_TRY).await {
            Err(error) if error.is_not_found() => Ok(None),
            answer => Ok(answer?.results.pop().map(|result| result.output)),
        }
    }

    fn decode<T: DeserializeOwned>(&self, (key, value): &(Bytes, Bytes)) -> anyhow::Result<T> {
        serde_json::from_slice(value).with_context(|| {
            let (key, pool) = (key.escape_ascii(), self.pool.pool_name());
            format!(
                "record {key} of object {} in pool {pool} is damaged, or from a newer release",
                self.object
            )
        })
    }

    pub async fn get<T: DeserializeOwned>(&self, key: &str) -> anyhow::Result<Option<T>> {
        match self.run(OpKind::OmapGetValsByKeys { keys: vec![key.to_owned().into()].into() }).await? {
            Some(OpOutput::Entries { entries, .. }) => {
                entries.first().map(|entry| self.decode(entry)).transpose()
            }
            _ => Ok(None),
        }
    }

    pub async fn all<T: DeserializeOwned>(&self, prefix: &'static str) -> anyhow::Result<Vec<T>> {
        let (mut all, mut next) = (Vec::new(), Some(Bytes::new()));
        while let Some(after) = next
            && let Some(OpOutput::Entries { entries, more }) =
                self.run(OpKind::OmapGetVals { after, prefix: prefix.into(), max: PAGE }).await?
        {
            for entry in entries.iter() {
                all.push(self.decode(entry)?);
            }
            next = entries.last().filter(|_| more).map(|(key, _)| key.clone());
        }
        Ok(all)
    }

    pub async fn put(&self, key: &str, value: &impl Serialize) -> anyhow::Result<()> {
        let entries = vec![(key.to_owned().into(), serde_json::to_vec(value)?.into())].into();
        Ok(self.run(OpKind::OmapSet { entries }).await.map(drop)?)
    }

    pub async fn remove(&self, key: &str) -> anyhow::Result<()> {
        Ok(self.run(OpKind::OmapRemove { keys: vec![key.to_owned().into()].into() }).await.map(drop)?)
    }
}
