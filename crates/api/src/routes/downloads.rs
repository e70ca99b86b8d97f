//! Downloads of whole disks. The answer is read from the OSDs as fast as the client takes it, and never kept as a whole.

use super::Routes;
use super::images::{One, OneSnapshot, POOL};
use crate::cluster::Cluster;
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::body::{Body, Bytes};
use axum::extract::{Path, State};
use axum::http::header::{
    ACCEPT_RANGES, CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, IF_RANGE, RANGE,
};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use cairn_client::Pool;
use cairn_client::image::{Image, ImageError, Moment, OpenMode, Piece, snapshots};
use cairn_types::ShellWord;
use futures_util::stream::{StreamExt, iter, unfold};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::ops::Range;
use std::time::Duration;
use tokio::sync::mpsc::{Sender, channel};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use utoipa_axum::routes;

/// Downloads at the same time.
const DOWNLOADS_MAX: usize = 4;
static PLACES: Semaphore = Semaphore::const_new(DOWNLOADS_MAX);
/// Bytes that are read at once, and how many of these reads are in progress. A download needs this much memory.
const PIECE_LEN: u64 = 1 << 20;
const READS_AT_A_TIME: usize = 4;
/// Longest time for which a client may take nothing.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
const ZEROS: &[u8] = &[0; 64 << 10];

type Pieces = Sender<Result<Bytes, ImageError>>;

pub fn add(routes: Routes) -> Routes {
    // Who sees that a disk exists need not see the secrets on it.
    routes.add(Need::change(POOL), routes!(image)).add(Need::change(POOL), routes!(snapshot))
}

/// Download an image as a raw disk
///
/// The file has the disk as it was at the start, also if a VM writes to it. A `Range` is refused beside a writer, because
/// the parts would be of different moments: take them from a snapshot.
#[utoipa::path(get, path = "/images/{pool}/{name}/data", params(One), responses((status = 200, body = Vec<u8>, content_type = "application/octet-stream"), (status = 206, description = "The part that the header `Range` selects", body = Vec<u8>, content_type = "application/octet-stream")))]
async fn image(
    State(cluster): State<Cluster>,
    caller: Identity,
    method: Method,
    asked: HeaderMap,
    Path(One { pool, name }): Path<One>,
) -> Result<Response, Problem> {
    let image = Image::open(&cluster.pool(&pool).await?, &name, OpenMode::ReadOnly).await?;
    Download { cluster, caller, pool, name, tag: None }.send(image, &method, &asked).await
}

/// Download an image as it was at a snapshot, as a raw disk
#[utoipa::path(get, path = "/images/{pool}/{name}/snapshots/{snapshot}/data", params(OneSnapshot), responses((status = 200, body = Vec<u8>, content_type = "application/octet-stream"), (status = 206, description = "The part that the header `Range` selects", body = Vec<u8>, content_type = "application/octet-stream")))]
async fn snapshot(
    State(cluster): State<Cluster>,
    caller: Identity,
    method: Method,
    asked: HeaderMap,
    Path(one): Path<OneSnapshot>,
) -> Result<Response, Problem> {
    let (One { pool, name }, snapshot) = one.split();
    let io = cluster.pool(&pool).await?;
    let image = Image::open_snapshot(&io, &name, &snapshot).await?;
    let found = snapshots(&io, &name).await?.into_iter().find(|found| found.name == snapshot);
    let tag = found.map(|found| format!("\"{}-{}\"", image.info().id, found.id.0));
    let name = format!("{name}@{snapshot}");
    Download { cluster, caller, pool, name, tag }.send(image, &method, &asked).await
}

struct Download {
    cluster: Cluster,
    caller: Identity,
    pool: String,
    /// Name of the image, with that of its snapshot.
    name: String,
    /// Identifies content that cannot change.
    tag: Option<String>,
}

impl Download {
    async fn send(self, image: Image<Pool>, method: &Method, asked: &HeaderMap) -> Result<Response, Problem> {
        let size = image.size();
        let is_same =
            asked.get(IF_RANGE).is_none_or(|known| self.tag.as_ref().is_some_and(|tag| known == tag));
        let part = asked.get(RANGE).filter(|_| is_same).and_then(|range| part(range.to_str().ok()?, size));
        if part.as_ref().is_some_and(Range::is_empty) {
            let why = format!("invalid range: the image has {size} bytes");
            let problem = Problem::new(StatusCode::RANGE_NOT_SATISFIABLE, why);
            return Ok(([(CONTENT_RANGE, format!("bytes */{size}"))], problem).into_response());
        }
        let place = PLACES.try_acquire().map_err(|_| {
            let why =
                format!("{DOWNLOADS_MAX} other downloads are in progress: try again when one has ended");
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, why)
        })?;
        let status = if part.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
        let content_range = part
            .as_ref()
            .map(|part| [(CONTENT_RANGE, format!("bytes {}-{}/{size}", part.start, part.end - 1))]);
        let range = part.unwrap_or(0..size);
        let headers = [
            (CONTENT_TYPE, "application/octet-stream".to_owned()),
            (CONTENT_LENGTH, (range.end - range.start).to_string()),
            (ACCEPT_RANGES, "bytes".to_owned()),
            (CONTENT_DISPOSITION, format!("attachment; filename*=UTF-8''{}", file_name(&self.name))),
        ];
        let tag = self.tag.clone().map(|tag| [(ETAG, tag)]);
        let (pieces, received) = channel(1);
        if method != Method::HEAD {
            // A task of its own removes the snapshot even if the client leaves before the answer.
            let (opened, is_open) = oneshot::channel();
            tokio::spawn(self.run(image, range, opened, pieces, place));
            is_open.await.unwrap_or(Err(ImageError::Closed))?;
        }
        // After an error the connection ends early, and the browser sees that by the length.
        let body = unfold(received, async |mut received| Some((received.recv().await?, received)));
        Ok((status, headers, content_range, tag, Body::from_stream(body)).into_response())
    }

    async fn run(
        self,
        image: Image<Pool>,
        range: Range<u64>,
        opened: oneshot::Sender<Result<(), ImageError>>,
        pieces: Pieces,
        _place: SemaphorePermit<'static>,
    ) {
        let mut command =
            format!("cairn image export {} FILE", ShellWord(&format!("{}/{}", self.pool, self.name)));
        let moment = if range == (0..image.size()) {
            Moment::of(image).await
        } else {
            command += &format!(" # bytes {} to {}", range.start, range.end - 1);
            Moment::of_part(image, range.clone()).await
        };
        let moment = match moment {
            Ok(moment) => moment,
            Err(error) => return drop(opened.send(Err(error))),
        };
        drop(opened.send(Ok(())));
        let last = send_all_but_last(&moment, range, &pieces).await;
        if let Err(error) = moment.close().await {
            tracing::info!(image = self.name, %error, "the mgr will remove the snapshot of a download");
        }
        // Nobody gets all of a disk before the log has it.
        self.cluster.log(&self.caller, &command, &last).await;
        drop(pieces.send_timeout(last, STALL_TIMEOUT).await);
    }
}

/// The bytes that a header `Range` selects. `None` for several ranges or an invalid one, which RFC 9110 lets a
/// server ignore.
fn part(header: &str, size: u64) -> Option<Range<u64>> {
    match header.strip_prefix("bytes=")?.trim().split_once('-')? {
        ("", len) => Some(size.saturating_sub(len.parse().ok()?)..size),
        (first, "") => Some(first.parse().ok()?..size),
        (first, last) => {
            let (first, last): (u64, u64) = (first.parse().ok()?, last.parse().ok()?);
            (first <= last).then_some(first..last.saturating_add(1).min(size))
        }
    }
}

/// Sends a part of a disk, until the client has gone or takes nothing any more. Returns its last bytes once it is certain
/// that all are of one moment.
async fn send_all_but_last(
    moment: &Moment<Pool>,
    Range { start, end }: Range<u64>,
    pieces: &Pieces,
) -> Result<Bytes, ImageError> {
    let image = moment.image();
    let reads = (start..end).step_by(PIECE_LEN as usize);
    let reads = reads.map(|from| async move { image.read(from, PIECE_LEN.min(end - from)).await });
    let mut reads = std::pin::pin!(iter(reads).buffered(READS_AT_A_TIME));
    let (mut last, mut offset) = (Bytes::new(), start);
    while let Some(read) = reads.next().await {
        let parts: Vec<Bytes> = read?.into_iter().flat_map(bytes).collect();
        for part in parts {
            let earlier = std::mem::replace(&mut last, part);
            let len = earlier.len() as u64;
            if len > 0 && pieces.send_timeout(Ok(earlier), STALL_TIMEOUT).await.is_err() {
                return Err(ImageError::Destination { offset, why: "the download was cut off".to_owned() });
            }
            offset += len;
        }
    }
    moment.check().await.map(|()| last)
}

/// The bytes of a piece, also those that are not stored.
fn bytes(piece: Piece) -> Vec<Bytes> {
    match piece {
        Piece::Data(data) => vec![data],
        Piece::Zero(len) => {
            let zeros =
                |from: u64| Bytes::from_static(&ZEROS[..(len - from).min(ZEROS.len() as u64) as usize]);
            (0..len).step_by(ZEROS.len()).map(zeros).collect()
        }
    }
}

/// The name of the file, as RFC 8187 encodes it.
fn file_name(image: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    let is_disk = [".iso", ".img", ".raw"].iter().any(|end| image.ends_with(end));
    let encoded = utf8_percent_encode(image, ESCAPED).to_string();
    if is_disk { encoded } else { encoded + ".raw" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_the_name_of_its_image_whatever_that_is() {
        assert_eq!(file_name("debian-12.iso"), "debian-12.iso");
        assert_eq!(file_name("web@monday"), "web%40monday.raw");
        assert_eq!(file_name("a\"; b\u{e9}"), "a%22%3B%20b%C3%A9.raw");
    }

    #[test]
    fn zeros_that_are_not_stored_are_sent() {
        let len = |piece| bytes(piece).iter().map(Bytes::len).sum::<usize>();
        assert_eq!(len(Piece::Zero(1 << 20)), 1 << 20);
        assert_eq!(len(Piece::Zero(65_537)), 65_537);
        assert_eq!(bytes(Piece::Data(Bytes::from_static(b"it"))), [b"it"[..].to_vec()]);
    }

    #[test]
    fn a_range_is_cut_to_the_image_or_ignored() {
        for (asked, wanted) in [
            ("0-0", Some(0..1)),
            ("40-", Some(40..100)),
            ("-30", Some(70..100)),
            ("-300", Some(0..100)),
            ("9-18446744073709551615", Some(9..100)),
            ("100-", Some(100..100)),
            ("5-4", None),
            ("0-1,5-6", None),
            ("-", None),
        ] {
            assert_eq!(part(&format!("bytes={asked}"), 100), wanted, "{asked}");
        }
    }
}
