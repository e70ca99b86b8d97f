//! A frontend with its guest, and the server to which it is connected.

use super::disk::Disk;
use super::until;
use crate::nbd::UnixSocket;
use crate::vhost::memory::shared_file;
use crate::vhost::message::code::*;
use crate::vhost::message::{Message, NEED_REPLY, send};
use crate::vhost::{Hold, Options, Server};
use rustix::event::{EventfdFlags, eventfd};
use std::fs::File;
use std::future::poll_fn;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use tokio::net::UnixStream;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

/// Of the memory and of the disk.
pub const SIZE: u64 = 16 << 20;
/// Virtio 1, the event index and indirect descriptors.
pub const FEATURES: u64 = 1 << 32 | 1 << 29 | 1 << 28;
pub const MAPPED_AT: u64 = 0x7f00_0000_0000;
const LEN: u16 = 64;
/// The queue is not the first, and its indices soon wrap around.
pub const QUEUE: u64 = 2;
const FIRST: u16 = u16::MAX - 1;

/// Addresses in the guest. The descriptors are at 0.
pub const AVAILABLE: u64 = 0x1000;
pub const USED: u64 = 0x2000;
pub const HEADERS: u64 = 0x3000;
pub const STATUSES: u64 = 0x4000;
pub const TABLES: u64 = 0x1_0000;
pub const DATA: u64 = 0x10_0000;

pub const NEXT: u16 = 1;
pub const WRITABLE: u16 = 2;
pub const INDIRECT: u16 = 4;
pub const UNTOUCHED: u8 = 0xee;

/// Address, length and flags.
pub type Buffer = (u64, u32, u16);

pub struct Served {
    dir: tempfile::TempDir,
    pub holds: watch::Receiver<Option<Hold>>,
    pub stop: Option<oneshot::Sender<()>>,
    pub task: JoinHandle<()>,
}

impl Served {
    pub fn start(disk: &Disk, options: Options) -> Served {
        let (dir, server, (stop, stopped)) =
            (tempfile::tempdir().unwrap(), Server::new(disk.clone(), options), oneshot::channel());
        let (socket, holds) = (UnixSocket::bind(&dir.path().join("s")).unwrap(), server.holds());
        let task = tokio::spawn(server.run(socket, async { drop(stopped.await) }));
        Served { dir, holds, stop: Some(stop), task }
    }

    pub async fn connect(&self) -> UnixStream {
        UnixStream::connect(self.dir.path().join("s")).await.unwrap()
    }
}

pub async fn receive(socket: &UnixStream) -> Option<Message> {
    let mut message = Message::default();
    poll_fn(|cx| message.poll_receive(cx, socket)).await.ok().flatten()
}

pub struct Guest {
    pub disk: Disk,
    pub served: Served,
    pub socket: UnixStream,
    pub ram: File,
    pub records: Option<File>,
    kick: File,
    call: File,
}

impl Guest {
    pub async fn new(options: Options) -> Guest {
        let disk = Disk::default();
        disk.state().bytes = vec![0; SIZE as usize];
        let served = Served::start(&disk, options);
        let [kick, call] = [(); 2].map(|()| eventfd(0, EventfdFlags::NONBLOCK).unwrap().into());
        let (socket, ram) = (served.connect().await, shared_file(SIZE).unwrap());
        let mut guest = Guest { disk, served, socket, ram, records: None, kick, call };
        guest.records = guest.ask(GET_INFLIGHT_FD, &[0, 0, 8], None).await.file().ok();
        guest.reset();
        guest.attach(FIRST).await;
        guest
    }

    pub fn reset(&self) {
        for index in [AVAILABLE + 2, USED + 2] {
            self.put(index, &FIRST.to_le_bytes());
        }
    }

    pub fn tell(&self, code: u32, words: &[u64], file: Option<&File>) {
        let body: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
        send(&self.socket, code, NEED_REPLY, &body, file.map(AsFd::as_fd)).unwrap();
    }

    pub async fn ask(&self, code: u32, words: &[u64], file: Option<&File>) -> Message {
        self.tell(code, words, file);
        receive(&self.socket).await.filter(|reply| reply.code() == code).unwrap()
    }

    /// Returns when the server has looked at the queue.
    pub async fn settle(&self) {
        self.ask(GET_FEATURES, &[], None).await;
    }

    pub async fn attach(&self, base: u16) {
        self.ask(SET_FEATURES, &[FEATURES], None).await;
        if let Some(records) = &self.records {
            self.ask(SET_INFLIGHT_FD, &[records.metadata().unwrap().len(), 0, 8], Some(records)).await;
        }
        self.ask(SET_MEM_TABLE, &[1, 0, SIZE, MAPPED_AT, 0], Some(&self.ram)).await;
        self.start(base).await;
    }

    pub async fn start(&self, base: u16) {
        self.ask(SET_VRING_NUM, &[QUEUE | u64::from(LEN) << 32], None).await;
        self.ask(SET_VRING_BASE, &[QUEUE | u64::from(base) << 32], None).await;
        self.ask(SET_VRING_ADDR, &[QUEUE, MAPPED_AT, MAPPED_AT + USED, MAPPED_AT + AVAILABLE, 0], None).await;
        self.ask(SET_VRING_KICK, &[QUEUE], Some(&self.kick)).await;
        self.ask(SET_VRING_CALL, &[QUEUE], Some(&self.call)).await;
    }

    pub async fn stop(&self) -> u16 {
        (self.ask(GET_VRING_BASE, &[QUEUE], None).await.u64().unwrap() >> 32) as u16
    }

    pub async fn go_to_new_server(&mut self, base: u16) {
        self.served = Served::start(&self.disk, Options::default());
        self.socket = self.served.connect().await;
        self.attach(base).await;
    }

    pub fn put(&self, at: u64, bytes: &[u8]) {
        self.ram.write_all_at(bytes, at).unwrap();
    }

    pub fn get(&self, at: u64, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.ram.read_exact_at(&mut bytes, at).unwrap();
        bytes
    }

    fn number(&self, at: u64) -> u16 {
        u16::from_le_bytes(self.get(at, 2).try_into().unwrap())
    }

    pub fn used(&self) -> u16 {
        self.number(USED + 2)
    }

    pub fn describe(&self, at: u64, (address, len, flags): Buffer, next: u16) {
        self.put(
            at,
            &[&address.to_le_bytes()[..], &len.to_le_bytes(), &flags.to_le_bytes(), &next.to_le_bytes()]
                .concat(),
        );
    }

    /// Notifies the server only if it has asked for that, and asks for an interrupt at the next answer.
    pub fn offer(&self, head: u16) {
        let index = self.number(AVAILABLE + 2);
        self.put(STATUSES + u64::from(head), &[UNTOUCHED]);
        self.put(AVAILABLE + 4 + 2 * u64::from(LEN), &self.used().to_le_bytes());
        self.put(AVAILABLE + 4 + 2 * u64::from(index % LEN), &head.to_le_bytes());
        self.put(AVAILABLE + 2, &index.wrapping_add(1).to_le_bytes());
        if self.number(USED + 4 + 8 * u64::from(LEN)) == index {
            rustix::io::write(&self.kick, &1_u64.to_ne_bytes()).unwrap();
        }
    }

    pub fn offer_chain(&self, head: u16, buffers: &[Buffer]) {
        let table = TABLES + 0x1000 * u64::from(head);
        for (index, &(address, len, flags)) in buffers.iter().enumerate() {
            let more = if index + 1 < buffers.len() { NEXT } else { 0 };
            self.describe(table + 16 * index as u64, (address, len, flags | more), index as u16 + 1);
        }
        self.describe(16 * u64::from(head), (table, 16 * buffers.len() as u32, INDIRECT), 0);
        self.offer(head);
    }

    pub fn submit(&self, head: u16, kind: u32, sector: u64, data: &[Buffer]) {
        let header = HEADERS + 16 * u64::from(head);
        self.put(header, [kind.into(), sector].map(u64::to_le_bytes).as_flattened());
        self.offer_chain(
            head,
            &[&[(header, 16, 0)], data, &[(STATUSES + u64::from(head), 1, WRITABLE)]].concat(),
        );
    }

    pub fn interrupts(&self) -> u64 {
        let mut count = [0; 8];
        rustix::io::read(&self.call, &mut count).map_or(0, |_| u64::from_ne_bytes(count))
    }

    /// Waits for the next answer and its interrupt, and returns the status of request 0.
    pub async fn answer(&self) -> u8 {
        let used = self.used();
        self.interrupts();
        until(|| self.interrupts() > 0 && self.used() != used).await;
        self.get(STATUSES, 1)[0]
    }

    pub async fn run(&self, kind: u32, sector: u64, data: &[Buffer]) -> u8 {
        self.submit(0, kind, sector, data);
        self.answer().await
    }

    /// The requests that were answered since the start, sorted.
    pub fn answered(&self) -> Vec<u16> {
        let head = |count| self.number(USED + 4 + 8 * u64::from(FIRST.wrapping_add(count) % LEN));
        let mut heads: Vec<u16> = (0..self.used().wrapping_sub(FIRST)).map(head).collect();
        heads.sort_unstable();
        heads
    }
}
