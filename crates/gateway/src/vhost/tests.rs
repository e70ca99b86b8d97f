//! The server through its socket. It shares the test's thread, so it runs only while the test waits.

mod disk;
mod guest;

use crate::vhost::engine::BYTES_MAX;
use crate::vhost::memory::shared_file;
use crate::vhost::message::CONFIG_CHANGE;
use crate::vhost::message::code::*;
use crate::vhost::session::LOG_ALL;
use crate::vhost::{Hold, Options};
use guest::*;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

const READ: u32 = 0;
const WRITE: u32 = 1;
const FLUSH: u32 = 4;
const SERIAL: u32 = 8;
const DISCARD: u32 = 11;
const ZERO: u32 = 13;

const OK: u8 = 0;
const FAILED: u8 = 1;
const UNSUPPORTED: u8 = 2;

const SOURCE: Buffer = (DATA, 512, 0);
const TARGET: Buffer = (DATA + 512, 512, WRITABLE);

async fn until(is_done: impl Fn() -> bool) {
    while !is_done() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

fn pattern(len: usize, seed: usize) -> Vec<u8> {
    (0..len).map(|at| ((at + seed) % 251 + 1) as u8).collect()
}

async fn clear(guest: &Guest, kind: u32, sector: u64, sectors: u64, flags: u64) -> u8 {
    guest.put(DATA, [sector, sectors | flags << 32].map(u64::to_le_bytes).as_flattened());
    guest.run(kind, 0, &[(DATA, 16, 0)]).await
}

#[tokio::test]
async fn each_kind_of_request_is_executed() {
    let guest =
        Guest::new(Options { serial: "disk7".into(), detects_zeroes: true, ..Options::default() }).await;
    // Guests that migrate from an earlier release rely on these.
    assert_eq!(guest.ask(GET_FEATURES, &[], None).await.u64().unwrap(), 0x1_7400_7444);
    let (len, mut data) = (9 << 20, pattern(9 << 20, 0));
    guest.put(DATA, &data);
    assert_eq!(guest.run(WRITE, 3, &[(DATA, 7, 0), (DATA + 7, len - 7, 0)]).await, OK);
    assert!(guest.disk.state().bytes[1536..].starts_with(&data));
    for (kind, sector, flags, freed) in [(DISCARD, 4, 0, 512), (ZERO, 5, 0, 512), (ZERO, 6, 1, 1024)] {
        assert_eq!(clear(&guest, kind, sector, 1, flags).await, OK);
        assert_eq!(guest.disk.state().freed, freed);
    }
    assert_eq!(guest.run(WRITE, 7, &[(SIZE - 512, 512, 0)]).await, OK);
    assert_eq!(guest.disk.state().freed, 1536);
    data[512..2560].fill(0);
    assert_eq!(guest.run(FLUSH, 0, &[]).await, OK);
    assert_eq!(guest.run(READ, 3, &[(DATA + 1, len, WRITABLE)]).await, OK);
    assert!(guest.get(DATA + 1, data.len()) == data);
    assert_eq!(guest.run(SERIAL, 0, &[(DATA, 20, WRITABLE)]).await, OK);
    assert_eq!(guest.get(DATA, 6), b"disk7\0");
    assert_eq!(guest.run(READ, 30_000, &[(DATA, 5120, WRITABLE)]).await, OK);
    assert_eq!(guest.get(DATA, 5121), [&[0; 5120][..], &[data[5119]]].concat());
}

#[tokio::test]
async fn a_request_may_be_split_anywhere() {
    let guest = Guest::new(Options::default()).await;
    for cut in (0..20).chain(510..=513) {
        let data = pattern(512, cut as usize);
        let split = |at, len, flags| [(at, cut, flags), (at + u64::from(cut), len - cut, flags)];
        guest.put(DATA, &[&u128::from(WRITE).to_le_bytes()[..], &data].concat());
        guest.offer_chain(0, &[&split(DATA, 528, 0)[..], &[(STATUSES, 1, WRITABLE)]].concat());
        assert_eq!(guest.answer().await, OK);
        guest.offer_chain(0, &[&[(HEADERS, 16, 0)][..], &split(STATUSES - 512, 513, WRITABLE)].concat());
        assert_eq!((guest.answer().await, guest.get(STATUSES - 512, 512)), (OK, data));
    }
}

#[tokio::test]
async fn a_malformed_request_fails_alone() {
    let guest = Guest::new(Options::default()).await;
    let bad: [(u32, u64, &[Buffer]); 11] = [
        (WRITE, SIZE / 512, &[SOURCE]),
        (WRITE, 1 << 55, &[SOURCE]),
        (WRITE, (1 << 55) - 1, &[SOURCE]),
        (WRITE, 0, &[(DATA, 511, 0)]),
        (WRITE, 0, &[SOURCE, (SIZE - 1, 512, 0)]),
        (WRITE, 0, &[(u64::MAX, 512, 0)]),
        (WRITE, 0, &[TARGET]),
        (WRITE, 0, &[(DATA, 0, WRITABLE), SOURCE]),
        (READ, 0, &[SOURCE]),
        (READ, 0, &[(DATA, 1 << 31, WRITABLE)]),
        (DISCARD, 0, &[(DATA, 32, 0)]),
    ];
    for (kind, sector, data) in bad {
        assert_eq!(guest.run(kind, sector, data).await, FAILED, "{kind} {sector} {data:?}");
    }
    assert_eq!(guest.run(99, 0, &[]).await, UNSUPPORTED);
    assert_eq!(clear(&guest, DISCARD, 0, 1, 1).await, UNSUPPORTED);
    assert_eq!(clear(&guest, ZERO, 1, SIZE / 512, 0).await, FAILED);
    guest.disk.state().is_read_only = true;
    assert_eq!(guest.run(WRITE, 0, &[SOURCE]).await, FAILED);
    guest.disk.state().is_read_only = false;

    let (header, status) = ((HEADERS, 16, 0), (STATUSES, 1, WRITABLE));
    guest.offer_chain(0, &[(HEADERS, 15, 0), status]);
    assert_eq!(guest.answer().await, FAILED);
    // These have no status byte.
    for last in [SOURCE, (SIZE, 1, WRITABLE), (STATUSES, 1, WRITABLE | NEXT), (TABLES, 48, INDIRECT)] {
        guest.offer_chain(0, &[header, SOURCE, last]);
        assert_eq!(guest.answer().await, UNTOUCHED);
    }
    guest.describe(0, (HEADERS, 16, NEXT), 0);
    guest.offer(0);
    assert_eq!(guest.answer().await, UNTOUCHED);
    assert_eq!(guest.disk.state().begun, 0);
    assert_eq!(guest.run(WRITE, 0, &[SOURCE]).await, OK);
}

#[tokio::test]
async fn a_damaged_queue_works_again_after_a_reset() {
    let guest = Guest::new(Options::default()).await;
    for damage in [|guest: &Guest| guest.offer(2000), |guest: &Guest| guest.put(AVAILABLE + 2, &[0, 9])] {
        let used = guest.used();
        damage(&guest);
        guest.settle().await;
        assert_eq!((guest.stop().await, guest.used()), (used, used));
        guest.reset();
        guest.start(guest.used()).await;
        assert_eq!(guest.run(READ, 0, &[TARGET]).await, OK);
    }
}

#[tokio::test]
async fn answers_share_an_interrupt() {
    let guest = Guest::new(Options::default()).await;
    guest.interrupts();
    (0..32).for_each(|head| guest.submit(head, READ, 0, &[TARGET]));
    guest.settle().await;
    assert_eq!((guest.answered().len(), guest.interrupts()), (32, 1));
}

#[tokio::test]
async fn memory_is_bounded_and_a_stop_waits_for_writes_in_progress() {
    let guest = Guest::new(Options::default()).await;
    guest.disk.state().is_stalled = true;
    (0..40).for_each(|head| guest.submit(head, WRITE, 0, &[(DATA, 1 << 20, 0)]));
    guest.settle().await;
    assert_eq!(guest.disk.state().begun, BYTES_MAX);
    guest.tell(GET_VRING_BASE, &[QUEUE], None);
    assert!(tokio::time::timeout(Duration::from_millis(50), receive(&guest.socket)).await.is_err());
    guest.disk.state().is_stalled = false;
    let base = (receive(&guest.socket).await.unwrap().u64().unwrap() >> 32) as u16;
    assert_eq!((base, guest.answered().len()), (guest.used(), 32));
    guest.start(base).await;
    until(|| guest.answered().into_iter().eq(0..40)).await;
}

/// A guest whose writes 0, 2 and 4 are held, and whose reads in between are answered.
async fn with_held_writes() -> Guest {
    let guest = Guest::new(Options::default()).await;
    guest.disk.state().is_full = true;
    guest.put(DATA, &[7; 512]);
    for sector in 0..3 {
        guest.submit(2 * sector, WRITE, sector.into(), &[SOURCE]);
        guest.submit(2 * sector + 1, READ, 0, &[TARGET]);
    }
    guest.settle().await;
    assert_eq!((guest.answered(), *guest.served.holds.borrow()), (vec![1, 3, 5], Some(Hold::NoSpace)));
    guest
}

async fn each_is_answered_once(guest: &Guest) {
    guest.disk.state().is_full = false;
    until(|| guest.answered().len() >= 6).await;
    assert_eq!((guest.answered(), guest.get(STATUSES, 6)), ((0..6).collect(), vec![OK; 6]));
    assert!(guest.disk.state().bytes.starts_with(&[7; 1536]) && guest.served.holds.borrow().is_none());
}

#[tokio::test]
async fn held_requests_migrate_with_their_queue() {
    let mut guest = with_held_writes().await;
    let base = guest.stop().await;
    assert_eq!(*guest.served.holds.borrow(), None);
    guest.records = None;
    guest.go_to_new_server(base).await;
    assert_eq!(*guest.served.holds.borrow(), Some(Hold::NoSpace));
    each_is_answered_once(&guest).await;
}

#[tokio::test]
async fn open_requests_outlast_their_server() {
    for is_killed in [true, false] {
        let mut guest = with_held_writes().await;
        if is_killed {
            guest.served.task.abort()
        } else {
            (guest.served.stop, guest.records) = (None, None);
        }
        assert!(receive(&guest.socket).await.is_none());
        guest.disk.state().is_full = false;
        guest.go_to_new_server(guest.used()).await;
        each_is_answered_once(&guest).await;
    }
}

#[tokio::test]
async fn other_failures_are_held_by_choice() {
    for (holds_failures, outcome) in [(false, (FAILED, None)), (true, (UNTOUCHED, Some(Hold::Failed)))] {
        let guest = Guest::new(Options { holds_failures, ..Options::default() }).await;
        guest.disk.state().is_broken = true;
        guest.submit(0, WRITE, 0, &[SOURCE]);
        guest.settle().await;
        assert_eq!((guest.get(STATUSES, 1)[0], *guest.served.holds.borrow()), outcome);
    }
}

#[tokio::test]
async fn the_dirty_log_has_data_status_and_rings() {
    let guest = with_held_writes().await;
    let base = guest.stop().await;
    guest.ask(SET_FEATURES, &[FEATURES | LOG_ALL], None).await;
    guest.submit(6, READ, 0, &[(DATA + 4095, 4608, WRITABLE)]);
    guest.start(base).await;
    let (log, mut bits) = (shared_file(512).unwrap(), [0; 512]);
    guest.ask(SET_LOG_BASE, &[512, 0], Some(&log)).await;
    guest.stop().await;
    log.read_exact_at(&mut bits, 0).unwrap();
    let pages = (0..4096).filter(|page| bits[*page as usize / 8] >> (page % 8) & 1 == 1);
    let dirty: Vec<u64> = pages.map(|page| page * 4096).collect();
    assert_eq!(dirty, [AVAILABLE, USED, STATUSES, DATA, DATA + 4096, DATA + 8192]);
}

#[tokio::test]
async fn requests_go_on_while_a_region_is_split() {
    let guest = Guest::new(Options::default()).await;
    for (code, start, len) in [(REM_MEM_REG, 0, SIZE), (ADD_MEM_REG, 0, DATA), (ADD_MEM_REG, DATA, DATA)] {
        guest.ask(code, &[0, start, len, MAPPED_AT + start, start], Some(&guest.ram)).await;
        guest.put(DATA - 256, &[1; 512]);
        guest.submit(0, READ, 0, &[(DATA - 256, 512, WRITABLE)]);
        guest.settle().await;
        assert_eq!(guest.get(DATA - 256, 512), [0; 512]);
    }
}

#[tokio::test]
async fn the_frontend_learns_of_a_new_size() {
    let guest = Guest::new(Options::default()).await;
    let sectors = async || guest.ask(GET_CONFIG, &[8 << 32, 0, 0], None).await.body()[12..].to_vec();
    assert_eq!(sectors().await, (SIZE / 512).to_le_bytes());
    let (channel, theirs) = UnixStream::pair().unwrap();
    guest.ask(SET_BACKEND_REQ_FD, &[], Some(&OwnedFd::from(theirs.into_std().unwrap()).into())).await;
    guest.disk.state().bytes.extend([0; 512]);
    assert_eq!(receive(&channel).await.unwrap().code(), CONFIG_CHANGE);
    assert_eq!(sectors().await, (SIZE / 512 + 1).to_le_bytes());
    assert_eq!(guest.run(WRITE, SIZE / 512, &[SOURCE]).await, OK);
}

#[tokio::test]
async fn a_bad_or_second_frontend_is_closed_and_the_next_is_served() {
    let mut guest = Guest::new(Options::default()).await;
    assert!(receive(&guest.served.connect().await).await.is_none());
    let bad: [(u32, &[u64]); 8] = [
        (999, &[]),
        (SET_FEATURES, &[]),
        (SET_VRING_NUM, &[256]),
        (SET_VRING_KICK, &[0]),
        (GET_CONFIG, &[u64::MAX, 0]),
        (SET_LOG_BASE, &[SIZE, 4096]),
        (ADD_MEM_REG, &[0, u64::MAX, SIZE, 0, 0]),
        (ADD_MEM_REG, &[0, 4096, SIZE, 0, 0]),
    ];
    for (code, words) in bad {
        guest.tell(code, words, Some(&guest.ram));
        assert!(receive(&guest.socket).await.is_none(), "{code}");
        guest.socket = guest.served.connect().await;
        guest.attach(guest.used()).await;
    }
    // QEMU is frozen within a message.
    guest.socket.write_all(&[1, 0, 0]).await.unwrap();
    assert_eq!(guest.run(READ, 0, &[TARGET]).await, OK);
}
