//! A store on a simulated device, driven on the test's own thread, for tests of the engine's modules.

use super::runner::Inline;
use super::{CreateOptions, Engine, Event, OpenOptions};
use crate::device::Wait;
use crate::device::sim::{SimDevice, SimHandle, SimOptions};
use crate::txn::{Edit, Op, Transaction};
use bytes::Bytes;
use cairn_types::{ObjectId, ObjectKey, PgId, PoolId, SnapId};

/// The only collection of the store.
pub const PG: PgId = PgId { pool: PoolId(1), seed: 0 };

pub fn object(name: &str) -> ObjectKey {
    ObjectKey::new(ObjectId {
        pool: PG.pool,
        hash: 0,
        namespace: String::new(),
        key: String::new(),
        name: name.to_owned(),
        snap: SnapId::HEAD,
    })
}

pub fn write(name: &str, offset: u64, data: impl Into<Bytes>) -> Op {
    Op::edit(PG, object(name), Edit::Write { offset, data: data.into(), checksums: None })
}

/// Creates and opens a store with the collection.
pub fn store(len_bytes: u64) -> (Engine<SimDevice>, SimHandle) {
    let device = SimDevice::new(len_bytes, SimOptions::default());
    let medium = device.handle();
    Engine::<SimDevice>::create(medium.blocking(), &CreateOptions::default()).unwrap();
    let mut engine = Engine::open(device, &OpenOptions::default(), Box::new(Inline::default())).unwrap();
    commit(&mut engine, vec![Op::CreateCollection(PG)]);
    (engine, medium)
}

/// Submits a transaction and waits until it is durable.
pub fn commit(engine: &mut Engine<SimDevice>, ops: Vec<Op>) {
    engine.submit(0, Transaction { ops }).unwrap();
    let mut events = Vec::new();
    while engine.unfinished() > 0 {
        engine.poll(Wait::Event, &mut events).unwrap();
    }
    assert!(matches!(&events[..], [Event::Committed { result: Ok(()), .. }]), "{events:?}");
}

/// Makes a checkpoint and waits until all the space that it freed is returned.
pub fn checkpoint(engine: &mut Engine<SimDevice>) {
    engine.request_checkpoint();
    let mut events = Vec::new();
    while engine.is_checkpointing() {
        engine.poll(Wait::Event, &mut events).unwrap();
    }
    assert!(events.is_empty(), "{events:?}");
}
