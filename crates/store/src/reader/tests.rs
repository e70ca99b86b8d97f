use super::*;
use crate::device::file::{FileMedium, QueueKind};
use crate::device::sim::SimDevice;
use crate::device::{AlignedBuf, Device};
use crate::engine::fixture::{self, PG, checkpoint, commit, object, write};
use crate::{CreateOptions, Edit, Engine, Op, OpenOptions, Transaction};
use std::sync::mpsc::{Receiver, channel};

const BLOCK: usize = 4096;

fn request(offset: usize, len: usize) -> ReadRequest {
    ReadRequest { pg: PG, object: object("a"), offset: offset as u64, len: len as u64, bypass_cache: false }
}

fn simulated() -> Engine<SimDevice> {
    let (mut engine, _) = fixture::store(16 << 20);
    commit(&mut engine, vec![write("a", 0, vec![1; BLOCK])]);
    checkpoint(&mut engine);
    engine
}

fn locate_first(engine: &mut Engine<SimDevice>) -> Option<Located> {
    let loan = engine.loan();
    engine.lending(|_| locate(&loan, &request(0, BLOCK), &BufferPool::new(0), true))
}

/// Reads the first block from the device, with something in between that and the lookup.
fn read_across(meanwhile: impl FnOnce(&mut Engine<SimDevice>)) -> (AlignedBuf, Option<ReadData>) {
    let mut engine = simulated();
    let Some(Located::Device(extent)) = locate_first(&mut engine) else { panic!("it is in place") };
    meanwhile(&mut engine);
    let [found, buf] = [(); 2].map(|()| {
        let mut buf = AlignedBuf::new(BLOCK);
        engine.lending(|device| device.blocking().read_at(extent.offset(), &mut buf)).unwrap();
        buf
    });
    (found, extent.verify(&engine.loan(), buf))
}

#[test]
fn a_block_that_was_overwritten_meanwhile_is_not_returned() {
    assert_eq!(read_across(checkpoint).1.unwrap().data, vec![1; BLOCK]);
    let (found, read) = read_across(|engine| {
        commit(engine, vec![write("a", 0, vec![2; BLOCK])]);
        checkpoint(engine);
    });
    assert_eq!((found[0], read), (2, None));
}

#[test]
fn a_reused_block_is_not_returned_even_with_the_same_checksum() {
    let mut other = vec![1; BLOCK];
    // The polynomial of CRC-32.
    other.iter_mut().zip([0x41, 0x06, 0x71, 0xdb, 0x01]).for_each(|(byte, bits)| *byte ^= bits);
    assert_eq!(crc32fast::hash(&other), crc32fast::hash(&[1; BLOCK]));
    let (found, read) = read_across(|engine| {
        commit(engine, vec![Op::edit(PG, object("a"), Edit::Remove)]);
        checkpoint(engine);
        commit(engine, vec![write("b", 0, other.clone())]);
        checkpoint(engine);
    });
    assert!(found[..] == other, "the block was reused");
    assert_eq!(read, None);
}

#[test]
fn a_transaction_is_not_seen_before_it_is_durable() {
    use crate::device::sim::{Fault, FaultRule, OpKind};
    let mut engine = simulated();
    engine.lending(|device| device.handle().inject(FaultRule::every(OpKind::Write, Fault::Slow(1000))));
    engine.submit(1, Transaction { ops: vec![write("a", 0, vec![2; 16 * BLOCK])] }).unwrap();
    engine.poll(crate::device::Wait::No, &mut Vec::new()).unwrap();
    assert_eq!(engine.unfinished(), 1);
    assert!(locate_first(&mut engine).is_none());
}

#[test]
fn a_read_that_hangs_stops_the_progress_of_the_device() {
    let mut engine = simulated();
    let before = engine.device_progress();
    assert!(locate_first(&mut engine).is_some());
    commit(&mut engine, vec![write("b", 0, vec![2; 16 * BLOCK])]);
    assert_eq!(engine.device_progress(), before);
}

/// A store in a file. Its object has four blocks, a hole, and a part of a block.
struct Real {
    reader: Reader,
    store: Store,
    _dir: tempfile::TempDir,
}

type Answer = Result<ReadData, ReadError>;

impl Real {
    fn new(kind: QueueKind, read_cache_bytes: usize) -> Real {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        Engine::<SimDevice>::create(FileMedium::create(&path, 16 << 20).unwrap(), &CreateOptions::default())
            .unwrap();
        let store =
            Store::open(&path, &OpenOptions { read_cache_bytes, ..OpenOptions::default() }, kind).unwrap();
        let content: Vec<u8> = (0..4 * BLOCK).map(|at| (at / 13) as u8).collect();
        let ops =
            vec![Op::CreateCollection(PG), write("a", 0, content), write("a", 5 * BLOCK as u64, vec![7; 99])];
        store.commit(Transaction { ops }).unwrap();
        store.request_checkpoint().unwrap();
        while store.is_checkpointing().unwrap() {}
        Real { reader: Reader::of(&store).unwrap(), store, _dir: dir }
    }

    /// Starts a read when the store's thread sleeps. The answer says whether it came on this thread.
    fn start(&mut self, request: ReadRequest) -> Receiver<(Answer, bool)> {
        while self.reader.loan.try_with(|_| Some(())).is_none() {
            std::thread::yield_now();
        }
        let ((done, answer), here) = (channel(), std::thread::current().id());
        self.reader.read(request, move |read| drop(done.send((read, std::thread::current().id() == here))));
        answer
    }

    fn read(&mut self, request: ReadRequest) -> (Answer, bool) {
        let answer = self.start(request);
        loop {
            self.reader.poll();
            match answer.try_recv() {
                Ok(answer) => return answer,
                Err(_) => std::thread::yield_now(),
            }
        }
    }
}

#[test]
fn it_returns_what_the_stores_thread_returns() {
    for (kind, cache) in
        [QueueKind::Auto, QueueKind::Threads].into_iter().flat_map(|kind| [(kind, 0), (kind, 1 << 20)])
    {
        let mut real = Real::new(kind, cache);
        let is_here = (0..100).any(|_| real.read(request(0, BLOCK)).1);
        assert_eq!(is_here, cache > 0 || real.reader.fd().is_some(), "{kind:?}, {cache}");
        real.store.commit(Transaction { ops: vec![write("a", 2 * BLOCK as u64, vec![9; BLOCK])] }).unwrap();
        for offset in (0..7 * BLOCK).step_by(BLOCK / 2) {
            for len in [0, 1, BLOCK, 2 * BLOCK, 9 * BLOCK] {
                let read = real.read(request(offset, len)).0.unwrap();
                let wanted = real.store.fetch(ReadRequest { bypass_cache: true, ..request(offset, len) });
                assert!(read == wanted.unwrap(), "{kind:?}, {cache}: {len} bytes at {offset}");
            }
        }
        assert_eq!(real.reader.loan.oldest_io.load(SeqCst), u64::MAX);
    }
}

#[test]
fn errors_come_from_the_store() {
    let mut real = Real::new(QueueKind::Auto, 0);
    let damage = real.store.ask(|engine| {
        let offset = engine.superblock().data_offset;
        engine.lending(|device| device.blocking().write_at(offset, &[0xff; BLOCK]))
    });
    damage.unwrap().unwrap();
    assert!(matches!(real.read(request(0, BLOCK)).0, Err(ReadError::Corrupt { .. })));
    let missing = ReadRequest { object: object("b"), ..request(0, 1) };
    assert!(matches!(real.read(missing).0, Err(ReadError::NoObject { .. })));
    real.store.close().unwrap();
    let (done, answer) = channel();
    real.reader.read(request(0, 1), move |read| done.send(read).unwrap());
    assert!(matches!(answer.try_recv(), Ok(Err(ReadError::Store(_)))));
}

#[test]
fn it_does_not_wait_for_a_stuck_thread_and_loses_no_read_when_dropped() {
    let mut real = Real::new(QueueKind::Auto, 0);
    let mut answers: Vec<_> = (0..200).map(|_| real.start(request(0, BLOCK))).collect();
    let ((began, is_stuck), (release, released)) = (channel(), channel::<()>());
    real.store.query(move |_| (began.send(()), released.recv()), drop).unwrap();
    is_stuck.recv().unwrap();
    let (done, answer) = channel();
    assert!(!real.reader.read(request(0, BLOCK), move |read| done.send((read, false)).unwrap()));
    answers.push(answer);
    drop(real.reader);
    drop(release);
    assert!(answers.iter().all(|answer| answer.recv().unwrap().0.unwrap().data.len() == BLOCK));
}
