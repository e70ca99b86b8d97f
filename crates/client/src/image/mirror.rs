//! Copies of images in other clusters.
//!
//! A copy follows an image by the differences between its snapshots, which it gets under the same names. Only scheduled
//! snapshots with a line in their names count: these names are never used for another content, except by images with
//! different [global ids](give_global_id). Clients cannot write to a copy. `docs/guide/second-cluster.md` is for operators.

use super::call::{self, run_even_full};
use super::lock::LockPolicy;
use super::names::{GLOBAL_ID, LINE, MIRROR, SOURCE, header_object};
use super::pairing::Primary;
use super::stream::write;
use super::{
    Change, Comparison, CreateOptions, Image, ImageError, Inner, OpenMode, Piece, Progress, Purpose, begin,
    header_of, id_of, snapshots, unfinished,
};
use crate::io::ObjectIo;
use bytes::Bytes;
use cairn_mon_api::schedules::{snapshot_line, snapshot_name, snapshot_time};
use cairn_types::Timestamp;
use cairn_wire::ErrorCode;
use cairn_wire::ceph::{Malformed, Reader, Writer};
use cairn_wire::op::{Op, OpKind};
use cairn_wire::rbd::Snapshot;
use futures_util::stream::TryStreamExt;

/// Parts that are copied at the same time, 1 MiB each: enough to fill a fast line over a long distance.
const PARTS_AT_A_TIME: usize = 16;
/// In place of the next snapshot while the content is neither that of one nor on the way to it. No snapshot can have
/// this name.
const RESET: &str = "/";

/// State of a copy, in its header.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Mirror {
    /// The image that it follows, for people. Empty if it was demoted here, and has got nothing since.
    pub source: String,
    /// Name of the snapshot with the newest complete content. Empty for a new image.
    pub head: String,
    /// Name of the snapshot whose changes are being written. Empty if there are none.
    pub next: String,
    /// Bytes from the start of the image that are already as in `next`.
    pub done: u64,
    /// Whether `head` is the last state of an image that was demoted.
    pub is_last: bool,
}

impl Mirror {
    /// Encodes the stored form.
    fn encode(&self) -> Bytes {
        let mut out = Writer::default();
        out.section(1, 1, |out| {
            out.string(&self.source)
                .string(&self.head)
                .string(&self.next)
                .u64(self.done)
                .u8(self.is_last.into());
        });
        out.finish()
    }

    /// Decodes the stored form.
    pub(super) fn decode(from: &mut Reader<'_>) -> Result<Mirror, Malformed> {
        let (_, mut from) = from.section(1)?;
        Ok(Mirror {
            source: from.string()?.to_owned(),
            head: from.string()?.to_owned(),
            next: from.string()?.to_owned(),
            done: from.u64()?,
            is_last: from.u8()? != 0,
        })
    }
}

/// What an image is among its copies.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Standing {
    /// State of a copy; `None` for an image that clients use.
    pub mirror: Option<Mirror>,
    /// Line in the names of its snapshots.
    pub line: Option<u32>,
}

/// A snapshot that is sent to another cluster.
#[derive(Debug)]
pub struct Shipment<'a, S> {
    /// Pool of the image.
    pub io: &'a S,
    /// Name of the image in both clusters.
    pub image: &'a str,
    /// Name of the snapshot.
    pub snap: &'a str,
    /// What the copy says that it follows.
    pub source: &'a str,
    /// Whether the image was demoted, and this is its last state.
    pub is_last: bool,
    /// Bytes of data after which the copy notes how far it is.
    pub note_interval: u64,
}

fn set(key: &'static str, value: Bytes) -> Op {
    OpKind::OmapSet { entries: vec![(key.into(), value)].into() }.into()
}

fn line_value(line: u32) -> Bytes {
    Bytes::copy_from_slice(&line.to_le_bytes())
}

/// Returns what an image is among its copies.
///
/// # Errors
/// If the image does not exist, or cannot be read.
pub async fn standing(io: &impl ObjectIo, name: &str) -> Result<Standing, ImageError> {
    let id = id_of(io, name).await?;
    let header = header_of(io, name, &id).await?;
    if header.is_unfinished {
        return Err(unfinished(io, name));
    }
    Ok(Standing { mirror: header.links.mirror, line: header.links.line })
}

/// Sets the line of an image that gets its first copy.
///
/// # Errors
/// As for [`standing`].
pub async fn set_line(io: &impl ObjectIo, name: &str, line: u32) -> Result<(), ImageError> {
    let header = header_object(&id_of(io, name).await?);
    call::run(io, &header, vec![OpKind::Stat.into(), set(LINE, line_value(line))]).await?;
    Ok(())
}

/// Gives an image this random number as its global id, unless it has one. An image needs that before it shares its line
/// or the names of its snapshots with others, as the disks of a VM do.
///
/// # Errors
/// As for [`standing`].
pub async fn give_global_id(io: &impl ObjectIo, name: &str, random: u64) -> Result<(), ImageError> {
    let id = id_of(io, name).await?;
    if header_of(io, name, &id).await?.links.global_id.is_none() {
        store_global_id(io, &header_object(&id), Some(random)).await?;
    }
    Ok(())
}

async fn store_global_id(io: &impl ObjectIo, header: &str, global_id: Option<u64>) -> Result<(), ImageError> {
    if let Some(value) = global_id.map(|id| Bytes::copy_from_slice(&id.to_le_bytes())) {
        run_even_full(io, header, vec![OpKind::Stat.into(), set(GLOBAL_ID, value)]).await?;
    }
    Ok(())
}

/// Makes the image of this name in another cluster what it was here at a snapshot, and gives it that snapshot. Only what
/// differs from the newest snapshot that both have is sent. An interrupted transfer goes on where it stopped, if the same
/// snapshot is sent again. Returns the number of bytes of data that were sent. Prefer [`send_from`].
///
/// # Errors
/// [`ImageError::SplitBrain`], [`ImageError::GivenUp`], [`ImageError::OtherImage`] or [`ImageError::BothDemoted`] if the
/// other image must not be replaced; [`ImageError::NoSnap`]; or if one of them cannot be used.
pub async fn send<S: ObjectIo, T: ObjectIo>(
    shipment: &Shipment<'_, S>,
    to: &T,
    progress: &impl Progress,
) -> Result<u64, ImageError> {
    Ok(deliver(None, shipment, to, progress).await?.bytes)
}

/// Result of [`send_from`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delivery {
    /// Bytes of data that were sent.
    pub bytes: u64,
    /// Name of the mirror: that of the image, or another one while an image there has it.
    pub name: String,
}

/// As [`send`], from the cluster with this id. The mirror remembers the identity of the image, and follows a rename.
///
/// # Errors
/// As for [`send`].
pub async fn send_from<S: ObjectIo, T: ObjectIo>(
    cluster: &str,
    shipment: &Shipment<'_, S>,
    to: &T,
    progress: &impl Progress,
) -> Result<Delivery, ImageError> {
    deliver(Some(cluster), shipment, to, progress).await
}

fn identity(cluster: &str, io: &impl ObjectIo, id: &str) -> String {
    format!("{cluster}/{}/{id}", io.pool_id().0)
}

/// Returns the name that the mirror of an image has in `to`. It changes nothing, so it works in a full pool.
///
/// # Errors
/// If either pool cannot be read.
pub async fn mirror_of<S: ObjectIo, T: ObjectIo>(
    cluster: &str,
    io: &S,
    name: &str,
    to: &T,
) -> Result<Option<String>, ImageError> {
    let id = id_of(io, name).await?;
    let primary = Primary {
        identity: Some(identity(cluster, io, &id)),
        snaps: snapshots::all(io, name, &id).await?,
        global_id: header_of(io, name, &id).await?.links.global_id,
    };
    primary.find_mirror(to, name).await
}

async fn deliver<S: ObjectIo, T: ObjectIo>(
    cluster: Option<&str>,
    shipment: &Shipment<'_, S>,
    to: &T,
    progress: &impl Progress,
) -> Result<Delivery, ImageError> {
    let Shipment { io, image: name, snap, source, .. } = *shipment;
    let info = super::info(io, name).await?;
    let mut own = snapshots::all(io, name, &info.id).await?;
    let Some(at) = own.iter().position(|own| own.name == snap) else {
        return Err(ImageError::NoSnap { image: snapshots::full_name(io, name), snap: snap.into() });
    };
    own.truncate(at + 1);
    let options = CreateOptions { size: own[at].size, order: info.order };
    let identity = cluster.map(|cluster| identity(cluster, io, &info.id));
    let global_id = header_of(io, name, &info.id).await?.links.global_id;
    let primary = Primary { identity, snaps: own, global_id };
    let name = primary.name_mirror(to, name).await?;
    let copy = match open(to, &name, options, source, global_id).await {
        Err(ImageError::NotACopy { image }) => {
            let theirs = snapshots(to, &name).await?;
            return Err(match common(&primary.snaps, &theirs) {
                Some(since) if shipment.is_last => ImageError::GivenUp { image, since: since.into() },
                Some(since) => ImageError::SplitBrain { image, since: since.into() },
                None => ImageError::OtherImage { image },
            });
        }
        opened => opened?,
    };
    let followed = copy.follow(shipment, &primary, progress).await;
    let closed = copy.close().await;
    let bytes = followed?;
    closed?;
    Ok(Delivery { bytes, name })
}

/// As [`Image::remove_unneeded`], for a copy.
///
/// # Errors
/// As there, or [`ImageError::NotACopy`].
pub async fn remove_copied<I: ObjectIo>(
    io: &I,
    name: &str,
    snaps: &[&str],
    max: usize,
) -> Result<(), ImageError> {
    let copy = Image::open_copy(io, name).await?;
    let removed = copy.remove_unneeded(snaps, max).await;
    let closed = copy.close().await;
    removed?;
    closed
}

/// Returns the newest snapshot that both images have.
pub(super) fn common<'a>(own: &'a [Snapshot], theirs: &[Snapshot]) -> Option<&'a str> {
    let names = own.iter().rev().map(|snap| snap.name.as_str());
    names
        .filter(|name| snapshot_line(name).is_some())
        .find(|name| theirs.iter().any(|snap| snap.name == *name))
}

/// Opens a copy, and creates it if there is no image.
async fn open<T: ObjectIo>(
    io: &T,
    name: &str,
    options: CreateOptions,
    source: &str,
    global_id: Option<u64>,
) -> Result<Image<T>, ImageError> {
    match Image::open_copy(io, name).await {
        Err(ImageError::NotFound { .. } | ImageError::Unfinished { .. }) => {}
        opened => return opened,
    }
    let new = begin(io, name, options).await?;
    let made = async {
        // Before anybody can open it.
        new.inner.set_mirror(&Mirror { source: source.into(), ..Mirror::default() }).await?;
        store_global_id(io, &new.inner.header, global_id).await?;
        new.finish().await
    };
    let made = made.await;
    let closed = new.close().await;
    made?;
    closed?;
    Image::open_copy(io, name).await
}

/// Makes a copy an image that clients use. Returns the snapshot with its content.
///
/// Without `is_forced`, the image that it follows must have been demoted, and its last changes must be here. `line` is a
/// random number.
///
/// # Errors
/// [`ImageError::NotACopy`], [`ImageError::CopyIncomplete`], [`ImageError::NotDemoted`], or if an operation fails.
pub async fn promote<I: ObjectIo>(
    io: &I,
    name: &str,
    is_forced: bool,
    line: u32,
) -> Result<String, ImageError> {
    let copy = Image::open_copy(io, name).await?;
    let promoted = copy.inner.promote(is_forced, line).await;
    let closed = copy.close().await;
    let head = promoted?;
    closed?;
    Ok(head)
}

/// Tells a copy that the image which it follows is used again after a demotion. Its promotion then has to be forced.
///
/// # Errors
/// [`ImageError::NotACopy`], or if an operation fails.
pub async fn forget_demotion<I: ObjectIo>(io: &I, name: &str) -> Result<(), ImageError> {
    let copy = Image::open_copy(io, name).await?;
    let forgotten = async {
        copy.acquire_lock().await?;
        match standing(io, name).await?.mirror {
            Some(mirror) if mirror.is_last => {
                copy.inner.set_mirror(&Mirror { is_last: false, ..mirror }).await
            }
            _ => Ok(()),
        }
    };
    let forgotten = forgotten.await;
    forgotten.and(copy.close().await)
}

/// Makes an image that is not in use a copy. It gets a last snapshot, whose name has the time `now` and this line. Returns
/// the name.
///
/// # Errors
/// [`ImageError::IsCopy`], [`ImageError::InUse`], or if an operation fails.
pub async fn demote<I: ObjectIo>(
    io: &I,
    name: &str,
    now: Timestamp,
    line: u32,
) -> Result<String, ImageError> {
    let image = Image::open(io, name, OpenMode::ReadWrite(LockPolicy::Keep)).await?;
    let demoted = async {
        image.acquire_lock().await?;
        let inner = &*image.inner;
        let snap = loop {
            // A schedule may make a snapshot in the same second.
            let snaps = snapshots::all(io, name, &inner.id).await?;
            let newest = snaps.iter().filter_map(|snap| snapshot_time(&snap.name)).max();
            let at = now.max(newest.map_or(now, |newest| newest.plus_ms(1_000)));
            let snap = snapshot_name(at, Some(line));
            match image.create_snapshot(&snap).await {
                Err(ImageError::SnapExists { .. }) => {}
                created => break created.map(|()| snap)?,
            }
        };
        let _held = inner.held().await?;
        let mirror = Mirror { head: snap.clone(), ..Mirror::default() };
        let ops = vec![set(LINE, line_value(line)), set(MIRROR, mirror.encode())];
        run_even_full(&inner.io, &inner.header, ops).await?;
        inner.tell_of_change().await;
        Ok::<_, ImageError>(snap)
    };
    let demoted = demoted.await;
    let closed = image.close().await;
    let snap = demoted?;
    closed?;
    Ok(snap)
}

impl<I: ObjectIo> Image<I> {
    /// Removes snapshots, at most `max` of them. Those that are protected, have clones or are gone are skipped.
    ///
    /// # Errors
    /// As for [`Image::remove_snapshot`].
    pub async fn remove_unneeded(&self, snaps: &[&str], max: usize) -> Result<(), ImageError> {
        let mut left = max;
        for snap in snaps {
            if left == 0 {
                break;
            }
            match self.remove_snapshot(snap).await {
                Ok(()) => left -= 1,
                Err(error) if matches!(error.code(), ErrorCode::BUSY | ErrorCode::NOENT) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Opens a copy to change it. Nobody else can, until it is closed.
    async fn open_copy(io: &I, name: &str) -> Result<Self, ImageError> {
        Self::open_as(io, name, OpenMode::ReadWrite(LockPolicy::Keep), Purpose::Mirror).await
    }

    /// Makes this copy what another image was at the last of its snapshots.
    async fn follow<S: ObjectIo>(
        &self,
        shipment: &Shipment<'_, S>,
        primary: &Primary,
        progress: &impl Progress,
    ) -> Result<u64, ImageError> {
        let inner = &*self.inner;
        let Shipment { io, image: name, snap, source, is_last, note_interval } = *shipment;
        self.acquire_lock().await?;
        let theirs = snapshots::all(&inner.io, &inner.name, &inner.id).await?;
        let links = header_of(&inner.io, &inner.name, &inner.id).await?.links;
        let (own, before) = (&primary.snaps, links.mirror.clone().unwrap_or_default());
        let common = common(own, &theirs).unwrap_or_default();
        let was_demoted = before.source.is_empty() && !before.head.is_empty();
        // A demoted image may still send an older snapshot.
        if was_demoted && common != before.head && (is_last || standing(io, name).await?.mirror.is_some()) {
            return Err(ImageError::BothDemoted { image: inner.full_name() });
        }
        if !primary.may_replace(&links, &theirs, source) {
            return Err(ImageError::OtherImage { image: inner.full_name() });
        }
        store_global_id(&inner.io, &inner.header, primary.global_id.filter(|_| links.global_id.is_none()))
            .await?;
        if let Some(identity) = primary.identity.clone().filter(|_| primary.identity != links.source) {
            run_even_full(&inner.io, &inner.header, vec![set(SOURCE, identity.into())]).await?;
        }
        // The snapshot is made when all of its content is there, and noted after that.
        let is_noted_late = !common.is_empty() && before.next == common;
        let goes_on = before.head == common && (before.next.is_empty() || before.next == snap);
        let done = if is_noted_late || before.next.is_empty() { 0 } else { before.done };
        let mut mirror =
            Mirror { source: source.into(), head: common.into(), next: snap.into(), done, is_last: false };
        if links.rollback.is_some() || !(goes_on || is_noted_late) {
            inner.set_mirror(&Mirror { next: RESET.into(), ..before }).await?;
            if common.is_empty() {
                self.discard(0, self.size()).await?;
            } else {
                inner.roll_back(common, |_, _| {}).await?;
                inner.refresh().await?;
            }
            mirror.done = 0;
        }
        // Before the snapshot, with which this copy can be promoted.
        let metadata = super::metadata(io, &id_of(io, name).await?).await?;
        super::set_metadata(&inner.io, &inner.id, &metadata).await?;
        let mut sent = 0;
        if common != snap {
            inner.set_mirror(&mirror).await?;
            let size = own.last().map_or(0, |snap| snap.size);
            if self.size() != size {
                self.resize(size, true).await?;
            }
            let from = Some(common).filter(|common| !common.is_empty());
            let comparison = Comparison::open(io, name, from, Some(snap)).await?;
            sent = self.copy_changes(&comparison, &mut mirror, note_interval, progress).await?;
            self.create_snapshot(snap).await?;
        }
        inner
            .set_mirror(&Mirror { head: snap.into(), next: String::new(), done: 0, is_last, ..mirror })
            .await?;
        Ok(sent)
    }

    /// Copies what differs, from where an earlier attempt stopped.
    async fn copy_changes<S: ObjectIo>(
        &self,
        comparison: &Comparison<S>,
        mirror: &mut Mirror,
        note_interval: u64,
        progress: &impl Progress,
    ) -> Result<u64, ImageError> {
        let (from, is_new) = (&comparison.to, comparison.from.is_none());
        let copy = |part: Change| async move {
            let pieces = if part.has_data {
                from.read_to_copy(part.offset, part.len).await?
            } else {
                vec![Piece::Zero(part.len)]
            };
            let mut offset = part.offset;
            for piece in pieces {
                let len = piece.len();
                let data = if let Piece::Data(data) = piece { Some(data) } else { None };
                write(self, offset, len, data, is_new).await?;
                offset += len;
            }
            Ok::<_, ImageError>(part)
        };
        let mut copied =
            std::pin::pin!(comparison.parts(mirror.done).map_ok(copy).try_buffered(PARTS_AT_A_TIME));
        let (mut sent, mut noted) = (0, 0);
        // They end in their order, so everything before is done, too.
        while let Some(part) = copied.try_next().await? {
            progress.done(part.offset + part.len);
            sent += if part.has_data { part.len } else { 0 };
            if sent - noted >= note_interval {
                noted = sent;
                mirror.done = part.offset + part.len;
                self.inner.set_mirror(mirror).await?;
            }
        }
        Ok(sent)
    }
}

impl<I: ObjectIo> Inner<I> {
    /// Notes the state of this copy.
    async fn set_mirror(&self, mirror: &Mirror) -> Result<(), ImageError> {
        let _held = self.held().await?;
        run_even_full(&self.io, &self.header, vec![set(MIRROR, mirror.encode()), self.fail_readers(false)])
            .await?;
        Ok(())
    }

    async fn promote(&self, is_forced: bool, line: u32) -> Result<String, ImageError> {
        // A transfer that is in progress delays only what is possible.
        self.check_promotion(is_forced).await?;
        self.held().await.map(drop)?;
        let (mirror, is_whole) = self.check_promotion(is_forced).await?;
        let head = mirror.head.clone();
        if !is_whole {
            // If this is interrupted, a transfer must not go on where it has stopped.
            self.set_mirror(&Mirror { next: RESET.into(), ..mirror }).await?;
            self.roll_back(&head, |_, _| {}).await?;
        }
        let _held = self.held().await?;
        let forget = OpKind::OmapRemove { keys: vec![MIRROR.into(), SOURCE.into()].into() };
        run_even_full(&self.io, &self.header, vec![set(LINE, line_value(line)), forget.into()]).await?;
        self.tell_of_change().await;
        Ok(head)
    }

    /// Returns the state of this copy with its newest complete snapshot, and whether that is its content.
    async fn check_promotion(&self, is_forced: bool) -> Result<(Mirror, bool), ImageError> {
        let (image, links) = (self.full_name(), header_of(&self.io, &self.name, &self.id).await?.links);
        let Some(mut mirror) = links.mirror else { return Err(ImageError::NotACopy { image }) };
        let is_whole = !mirror.head.is_empty() && mirror.next.is_empty() && links.rollback.is_none();
        let snaps = snapshots::all(&self.io, &self.name, &self.id).await?;
        if snaps.iter().any(|snap| snap.name == mirror.next) {
            // The snapshot is made when all of its content is there, and noted after that.
            mirror.head = mirror.next.clone();
        } else if !is_whole && !snaps.iter().any(|snap| snap.name == mirror.head) {
            // Everything is being sent again, or the snapshot was removed. What was complete before is still there.
            let newest = snaps.into_iter().rfind(|snap| snapshot_line(&snap.name).is_some());
            let Some(newest) = newest else { return Err(ImageError::CopyIncomplete { image }) };
            mirror.head = newest.name;
        }
        if !is_forced && !mirror.is_last {
            return Err(ImageError::NotDemoted { image, source_image: mirror.source, head: mirror.head });
        }
        Ok((mirror, is_whole))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_of_a_copy_has_its_documented_form() {
        let mirror =
            Mirror { source: "a".into(), head: "b".into(), next: String::new(), done: 0x0102, is_last: true };
        let golden =
            [&[1, 1, 23, 0, 0, 0][..], b"\x01\0\0\0a\x01\0\0\0b\0\0\0\0", &[2, 1, 0, 0, 0, 0, 0, 0, 1]];
        assert_eq!(mirror.encode()[..], golden.concat());
        assert_eq!(Mirror::decode(&mut Reader::new(&mirror.encode())), Ok(mirror));
    }
}
