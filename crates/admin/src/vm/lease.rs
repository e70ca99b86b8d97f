//! Lets one client at a time do a kind of work on a VM: the only one that watches an object. The OSD ends the watch of
//! a client that has died.

use super::Subject;
use super::records::RecordStore;
use crate::Refused;
use crate::io::{AdminIo, ClientIo, PoolIo};
use cairn_client::{Ack, Notice, ObjectIo, OpError, WatchHandler};
use cairn_wire::op::{OpKind, OpOutput};
use std::sync::Arc;
use std::time::Duration;

/// Longer than the watch of a lost machine lasts.
const PATIENCE: Duration = Duration::from_secs(40);

/// A kind of work. The first is taken last, if one needs two.
#[derive(Clone, Copy)]
pub enum Lease {
    Snapshots,
    Mirror,
    Clone,
}

impl Lease {
    pub const ALL: [Lease; 3] = [Lease::Snapshots, Lease::Mirror, Lease::Clone];

    fn name(self) -> &'static str {
        match self {
            Lease::Snapshots => "snapshot",
            Lease::Mirror => "mirror",
            Lease::Clone => "clone",
        }
    }

    pub fn object<P: PoolIo>(self, store: &RecordStore<P>) -> RecordStore<P> {
        RecordStore::new(&store.pool, &format!("{}.{}", store.object, self.name()))
    }
}

struct Silent;

impl WatchHandler for Silent {
    fn notified(&self, _: Notice, _: Ack) {}

    fn ended(&self, _: OpError) {}
}

impl<'a, A: AdminIo> Subject<'a, A> {
    /// Does work under a lease, on the VM as it is by then.
    pub async fn alone<T>(
        &self,
        lease: Lease,
        work: impl AsyncFnOnce(Subject<'a, A>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let (store, mut waited) = (lease.object(&self.store().await?), Duration::ZERO);
        store.run(OpKind::Create { exclusive: false }).await?;
        loop {
            let watch = store.pool.watch(&store.object, Arc::new(Silent)).await?;
            if matches!(store.run(OpKind::ListWatchers).await?, Some(OpOutput::Watchers(all)) if all.len() == 1)
            {
                let outcome = Box::pin(async { work(self.again().await?).await }).await;
                // Otherwise it ends with the session.
                let _ = store.pool.unwatch(&watch).await;
                return outcome;
            }
            store.pool.unwatch(&watch).await?;
            if waited > PATIENCE {
                let why = format!(
                    "another command or a schedule works on a {} of VM {}; retry",
                    lease.name(),
                    self.name
                );
                return Err(Refused::Later(why).into());
            }
            // Two that have seen each other must not come back together.
            let pause = Duration::from_millis(100 + self.client.random() % 400);
            self.client.sleep(pause).await;
            waited += pause;
        }
    }
}
