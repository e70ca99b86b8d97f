//! The operations of clients on images. Clients open an image, acquire its lock or lose it to others, write,
//! read, discard and close, and remove the image and create it again. They do the same with its snapshots and
//! clones.

use super::super::client::{BLOCK_BYTES, fill, value_of};
use super::super::{Ev, Kind, World};
use super::io::SimIo;
use super::lun;
use super::tasks::lock;
use super::versions::{self, NAMES, Notes, Seen};
use crate::check::image::Place;
use crate::check::register::Value;
use crate::plan::Proc;
use crate::timeline::Instant;
use bytes::Bytes;
use cairn_client::OpError;
use cairn_client::image::{self, CreateOptions, Image, ImageError, ImageInfo, LockPolicy, OpenMode, Piece};
use cairn_wire::ErrorCode;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// Blocks per data object.
pub const OBJECT_BLOCKS: u64 = 2;
/// Size of a data object, as a power of two.
const ORDER: u8 = 13;
/// Blocks per image.
const IMAGE_BLOCKS: u64 = 10;
/// Most requests in flight per client.
const BUSY_MAX: usize = 3;
/// Time between two checks of a client after the faults have ended.
const REST_US: u64 = 400_000;

/// The end of a request.
enum Done {
    /// The image's number in [`NAMES`].
    Opened(usize, Result<Image<SimIo>, ImageError>),
    /// The name of a request, and its result.
    Ended(&'static str, Result<(), ImageError>),
    Closed,
    /// An initiator has registered this key with the image of this id.
    Registered(String, u64),
    /// The image has this number of blocks.
    Shrunk {
        image: String,
        blocks: u64,
        sent: Instant,
    },
    /// At the end of the run, all images were removed.
    CleanedUp(Result<(), ImageError>),
    Read {
        image: String,
        first: u64,
        sent: Instant,
        result: Result<Vec<Piece>, ImageError>,
    },
}

/// What a client does with an image that it has closed.
#[derive(Clone, Copy, Default)]
enum Next {
    #[default]
    Nothing,
    Remove,
    RollBack(u64),
    /// Serves it by iSCSI, and writes this value.
    Serve(u64, Value),
}

/// A client's use of an image.
#[derive(Default)]
pub struct Using {
    open: Option<Image<SimIo>>,
    /// Number of requests in flight.
    busy: usize,
    /// Whether the image is closed as soon as no request is in flight.
    leaves: bool,
    /// What the client does then.
    next: Next,
    done: Arc<Mutex<VecDeque<Done>>>,
    notes: Notes,
}

impl Using {
    fn is_at_rest(&self) -> bool {
        self.open.is_none() && self.busy == 0
    }
}

impl World {
    /// Whether a client uses images. These are the last clients.
    pub(in super::super) fn uses_images(&self, n: u16) -> bool {
        n < self.shape.clients && n + self.shape.lockers >= self.shape.clients
    }

    /// Starts a request of a client.
    fn image_request(&mut self, n: u16, request: impl Future<Output = Done> + Send + 'static) {
        let Some(user) = self.image_user(n) else { return };
        user.using.busy += 1;
        let done = user.using.done.clone();
        user.tasks.spawn(Box::pin(async move {
            let outcome = request.await;
            lock(&done).push_back(outcome);
        }));
        self.wake_images(n);
    }

    pub(in super::super) fn image_think(&mut self, n: u16, life: u64) {
        let calm = self.calm;
        let others_rest = self.images_at_rest(Some(n));
        let is_gone = self.image_is_gone;
        let Some(client) = self.clients.get_mut(&n).filter(|client| client.life == life) else { return };
        let Some(user) = client.images.as_deref_mut() else { return };
        let rng = &mut client.rng;
        let rest_us = match rng.below(50) {
            0 => rng.between(100_000, 1_500_000),
            _ => rng.between(300, 30_000),
        };
        let (drawn, more) = (rng.below(100), rng.next());
        let using = &mut user.using;
        self.line.after_us(if calm { REST_US } else { rest_us }, Ev::ClientThink { client: n, life });
        let io = user.io.clone();
        let Some(image) = using.open.clone() else {
            if using.busy > 0 {
                return;
            }
            if calm {
                // When all clients have closed the images, the first of them removes them.
                if n + self.shape.lockers == self.shape.clients && others_rest && !is_gone {
                    let notes = using.notes.clone();
                    self.image_request(n, async { Done::CleanedUp(versions::clean_up(io, notes).await) });
                }
                return;
            }
            let policy = if drawn < 70 { LockPolicy::HandOver } else { LockPolicy::Keep };
            let which = [0, 0, 0, 1, 1, 2][(more % 6) as usize];
            return self.image_request(n, async move {
                Done::Opened(which, Image::open(&io, NAMES[which], OpenMode::ReadWrite(policy)).await)
            });
        };
        if calm || using.leaves {
            if using.busy == 0 {
                let next = std::mem::take(&mut using.next);
                (using.open, using.leaves) = (None, false);
                let ImageInfo { name, id, .. } = image.info();
                self.image_request(n, async move {
                    // If the lock is not released, the next client breaks it.
                    drop(image.close().await);
                    match next {
                        Next::Remove if !calm => Done::Ended("removal", versions::remove(io, &name).await),
                        Next::RollBack(drawn) if !calm => {
                            Done::Ended("rollback", versions::roll_back(io, &name, drawn).await)
                        }
                        Next::Serve(drawn, value) if !calm => {
                            let mut block = Vec::new();
                            fill(value, BLOCK_BYTES, &mut block);
                            match lun::serve(io, &name, &id, drawn, block).await {
                                Ok(Some(key)) => Done::Registered(id, key),
                                other => Done::Ended("iSCSI", other.map(drop)),
                            }
                        }
                        _ => Done::Closed,
                    }
                });
            }
            return;
        }
        if using.busy >= BUSY_MAX {
            return;
        }
        let blocks = image.size() / BLOCK_BYTES;
        let first = more % blocks;
        let count = (1 + (more >> 8) % 3).min(blocks - first);
        let (offset, len) = (first * BLOCK_BYTES, count * BLOCK_BYTES);
        let (id, notes) = (image.info().id, using.notes.clone());
        let name = image.info().name;
        match drawn {
            0..=41 => {
                let mut bytes = Vec::with_capacity(len as usize);
                for _ in 0..count {
                    let value = Value(self.checks.new_number());
                    self.checks.images.made(value, &id);
                    fill(value, BLOCK_BYTES, &mut bytes);
                }
                let bytes = Bytes::from(bytes);
                self.image_request(n, async move { Done::Ended("write", image.write(offset, bytes).await) });
            }
            42..=79 => {
                let sent = self.now();
                self.image_request(n, async move {
                    Done::Read { image: id, first, sent, result: image.read(offset, len).await }
                });
            }
            80..=83 => self.image_request(n, async move {
                Done::Ended("read of a snapshot", versions::read_any(io, &name, more, notes).await)
            }),
            84..=85 => self.image_request(n, async move {
                Done::Ended("comparison", versions::compare_any(io, &name, more, notes).await)
            }),
            86..=88 => {
                let snap = format!("s{}", self.checks.new_number());
                self.checks.images.snapshot_requested(&snap, self.line.now());
                self.image_request(n, async move {
                    Done::Ended("creation of a snapshot", versions::create(io, image, snap).await)
                });
            }
            89 => self.image_request(n, async move {
                Done::Ended("removal of a snapshot", versions::remove_any(io, image, more).await)
            }),
            90 if more.is_multiple_of(4) => self
                .image_request(n, async move { Done::Ended("flattening", image.flatten(|_, _| ()).await) }),
            91..=92 => {
                self.image_request(n, async move { Done::Ended("lock", image.acquire_lock().await) });
            }
            93..=95 => {
                // Discard to the end of the image, from its last object or a block before it. The other
                // objects keep their data.
                let from = blocks - 1 - more % OBJECT_BLOCKS;
                (from..blocks).for_each(|block| self.checks.images.unwanted(&id, block));
                let (from, len) = (from * BLOCK_BYTES, (blocks - from) * BLOCK_BYTES);
                self.image_request(n, async move { Done::Ended("discard", image.discard(from, len).await) });
            }
            96 => {
                using.leaves = true;
                using.next = match more % 8 {
                    0 | 1 => Next::Remove,
                    2..=4 => Next::RollBack(more >> 8),
                    _ => Next::Nothing,
                };
            }
            97 if more.is_multiple_of(2) => {
                // Half of the time back to the full size.
                let (sent, small) = (self.now(), IMAGE_BLOCKS - 1 - (more >> 8) % (IMAGE_BLOCKS / 2));
                let blocks = if blocks < IMAGE_BLOCKS { IMAGE_BLOCKS } else { small };
                (blocks..IMAGE_BLOCKS).for_each(|block| self.checks.images.unwanted(&id, block));
                self.image_request(n, async move {
                    match image.resize(blocks * BLOCK_BYTES, true).await {
                        Ok(()) => Done::Shrunk { image: id, blocks, sent },
                        Err(error) => Done::Ended("change of the size", Err(error)),
                    }
                });
            }
            98 if self.shape.serves_iscsi => {
                let value = Value(self.checks.new_number());
                self.checks.images.made(value, &id);
                (using.leaves, using.next) = (true, Next::Serve(more, value));
            }
            _ => {}
        }
    }

    /// Whether no client uses the image, not counting client `but`.
    fn images_at_rest(&self, but: Option<u16>) -> bool {
        let users = self.clients.iter().filter(|(n, _)| self.uses_images(**n) && Some(**n) != but);
        users
            .into_iter()
            .all(|(_, client)| client.images.as_ref().is_some_and(|user| user.using.is_at_rest()))
    }

    /// The reason why the clients of images are not finished, if they are not.
    pub(in super::super) fn images_unsettled(&self) -> Option<String> {
        if self.shape.lockers == 0 || self.image_is_gone {
            return None;
        }
        let busy = self.clients.iter().filter_map(|(n, client)| {
            let using = &client.images.as_ref()?.using;
            (!using.is_at_rest()).then(|| format!(" client.{n} has {} requests under way;", using.busy))
        });
        Some(format!("the image is not removed;{}", busy.collect::<String>()))
    }

    pub(super) fn image_outcomes(&mut self, n: u16) {
        loop {
            let Some(user) = self.image_user(n) else { return };
            let (notes, done) = (user.using.notes.take(), lock(&user.using.done).pop_front());
            notes.into_iter().for_each(|seen| self.image_seen(n, seen));
            let (Some(user), Some(done)) = (self.image_user(n), done) else { return };
            user.using.busy -= 1;
            self.image_done(n, done);
        }
    }

    fn image_done(&mut self, n: u16, done: Done) {
        let (now, who) = (self.now(), Some(Proc::Client(n)));
        match done {
            Done::Opened(_, Ok(image)) => {
                let info = image.info();
                self.log.say(now, who, || format!("has {} open, image {}", info.name, info.id));
                self.image_opened(info);
                if let Some(user) = self.image_user(n) {
                    user.using.open = Some(image);
                }
            }
            Done::Opened(which, Err(ImageError::NotFound { .. })) => {
                let Some(client) = self.clients.get_mut(&n) else { return };
                let drawn = client.rng.next();
                let Some(io) = self.image_user(n).map(|user| user.io.clone()) else { return };
                let options = CreateOptions { size: IMAGE_BLOCKS * BLOCK_BYTES, order: ORDER };
                self.image_request(n, async move {
                    Done::Ended(
                        "creation",
                        match which {
                            0 => image::create(&io, NAMES[0], options).await,
                            _ => versions::clone(io, which, drawn).await,
                        },
                    )
                });
            }
            // The client that removes the image has died or is still at work.
            Done::Opened(which, Err(ImageError::Unfinished { .. })) => {
                let Some(io) = self.image_user(n).map(|user| user.io.clone()) else { return };
                self.image_request(n, async move {
                    Done::Ended("removal", image::remove(&io, NAMES[which], |_, _| ()).await)
                });
            }
            // The client that rolled the image back has died or is still at work.
            Done::Opened(which, Err(ImageError::RolledBackInPart { snap, .. })) => {
                let Some(io) = self.image_user(n).map(|user| user.io.clone()) else { return };
                self.image_request(n, async move {
                    Done::Ended("rollback", image::rollback(&io, NAMES[which], &snap, |_, _| ()).await)
                });
            }
            Done::Opened(_, Err(error)) => self.image_failed(n, "opening", error),
            Done::Ended(what, Err(error)) => self.image_failed(n, what, error),
            Done::Ended(what, Ok(())) => self.log.say(now, who, || format!("{what} is done")),
            Done::Closed => {}
            Done::Registered(image, key) => {
                *self.faults.entry("iSCSI owner changed").or_default() += 1;
                if !self.checks.registered.insert((image.clone(), key)) {
                    self.fail(
                        Kind::Safety,
                        format!("image {image} has forgotten the registration of key {key}"),
                    );
                }
            }
            Done::Shrunk { image, blocks, sent } => {
                self.log.say(now, who, || format!("image {image} has {blocks} blocks"));
                self.checks.images.shrunk(&image, blocks, IMAGE_BLOCKS, sent, now);
            }
            Done::CleanedUp(Ok(())) => {
                self.log.say(now, who, || "has removed all images".to_owned());
                self.image_is_gone = self.images_at_rest(None);
            }
            Done::CleanedUp(Err(error)) => self.image_failed(n, "cleaning up", error),
            Done::Read { image, first, sent, result: Ok(pieces) } => {
                self.image_read(n, &image, first, sent, &Piece::concat(pieces));
            }
            Done::Read { result: Err(error), .. } => self.image_failed(n, "read", error),
        }
    }

    /// Tells the checker of which snapshot an image is a clone. Returns its id.
    fn image_opened(&mut self, info: ImageInfo) -> String {
        let parent = info.parent.map(|parent| (parent.spec.image, parent.spec.snap));
        self.checks.images.opened(&info.id, parent);
        info.id
    }

    /// Checks what a client has read of an image.
    fn image_read(&mut self, n: u16, image: &str, first: u64, sent: Instant, bytes: &[u8]) {
        let now = self.now();
        for (block, content) in (first..).zip(bytes.chunks(BLOCK_BYTES as usize)) {
            let place = Place { image: image.to_owned(), object: block / OBJECT_BLOCKS, block };
            let seen = match value_of(content) {
                Some(value) => self.checks.images.read(&place, value, sent, now),
                None => Err(format!("block {block} of image {image} was read torn")),
            };
            if let Err(why) = seen {
                self.fail(Kind::Safety, format!("client.{n}: {why}"));
            }
        }
    }

    /// Checks what a client has read of a version of an image.
    fn image_seen(&mut self, n: u16, seen: Seen) {
        let now = self.now();
        let Seen { image, snap, bytes, by_differences } = seen;
        let image = self.image_opened(image);
        let Some(snap) = snap else {
            // Nobody else uses the image.
            return self.image_read(n, &image, 0, now, &bytes);
        };
        let snap = (image, snap);
        for (block, content) in (0..).zip(bytes.chunks(BLOCK_BYTES as usize)) {
            let seen = match value_of(content) {
                Some(value) => self.checks.images.snapshot_read(&snap, block, value, now),
                None => Err(format!("block {block} of snapshot {} of image {} is torn", snap.1.0, snap.0)),
            };
            if let Err(why) = seen {
                let how = if by_differences { "by the differences since an older snapshot, " } else { "" };
                self.fail(Kind::Safety, format!("client.{n}: {how}{why}"));
            }
        }
    }

    /// Handles a failed request. Some errors are expected, since other clients use and remove the image and its
    /// snapshots, and disks and monitors fail. The client then opens the image again.
    fn image_failed(&mut self, n: u16, what: &str, error: ImageError) {
        let now = self.now();
        self.log.say(now, Some(Proc::Client(n)), || format!("{what}: {error}"));
        let hurt = self.osds.values().any(|node| node.hurt);
        let expected = match &error {
            ImageError::Op(OpError::Blocklisted { .. }) => {
                let Some(client) = self.clients.get_mut(&n).filter(|client| !client.is_out) else { return };
                client.is_out = true;
                let life = client.life;
                self.line.after_us(1_000, Ev::ClientRenew { client: n, life });
                return;
            }
            // What others do with snapshots and clones. The image stays usable.
            ImageError::NoSnap { .. }
            | ImageError::SnapCloned { .. }
            | ImageError::HasSnapshots { .. }
            | ImageError::NotAClone { .. } => return,
            ImageError::SnapRemoved { .. } if what != "read" => return,
            ImageError::Lost { .. }
            | ImageError::InUse { .. }
            | ImageError::NotFound { .. }
            | ImageError::Exists { .. }
            | ImageError::Unfinished { .. }
            | ImageError::OutOfRange { .. }
            | ImageError::RolledBackInPart { .. }
            | ImageError::Replaced { .. }
            | ImageError::CannotGrow { .. }
            | ImageError::WouldShrink { .. }
            | ImageError::Unanswered { .. }
            | ImageError::Refused { .. }
            | ImageError::Closed
            | ImageError::Op(OpError::Monitors(_)) => true,
            ImageError::Op(OpError::Code { code: ErrorCode::NOENT, .. }) => true,
            ImageError::Op(OpError::Code { code: ErrorCode::IO, .. }) => hurt,
            _ => false,
        };
        if !expected {
            return self.fail(Kind::Safety, format!("client.{n}: {what} of an image: {error}"));
        }
        if let Some(user) = self.image_user(n)
            && user.using.open.is_some()
        {
            user.using.leaves = true;
        }
    }
}
