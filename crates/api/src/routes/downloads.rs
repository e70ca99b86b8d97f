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
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use cairn_client::Pool;
use cairn_client::image::{Image, ImageError, OpenMode, Piece, snapshots};
use futures_util::stream::{StreamExt, iter, unfold};
use std::fmt::Write;
use std::ops::Range;
use std::time::Duration;
use tokio::sync::mpsc::{Sender, channel};
use tokio::sync::{Semaphore, SemaphorePermit};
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

pub fn add(routes: Routes) -> Routes {
    // Who sees that a disk exists need not see the secrets on it.
    routes.add(Need::change(POOL), routes!(image)).add(Need::change(POOL), routes!(snapshot))
}

/// Download an image as a raw disk
///
/// If a VM writes to it meanwhile, the file is no consistent disk: download a snapshot then.
#[utoipa::path(get, path = "/images/{pool}/{name}/data", params(One), responses((status = 200, body = Vec<u8>, content_type = "application/octet-stream"), (status = 206, description = "The part that the header `Range` selects", body = Vec<u8>, content_type = "application/octet-stream")))]
async fn image(
    State(cluster): State<Cluster>,
    caller: Identity,
    asked: HeaderMap,
    Path(One { pool, name }): Path<One>,
) -> Result<Response, Problem> {
    let image = Image::open(&cluster.pool(&pool).await?, &name, OpenMode::ReadOnly).await?;
    send(&caller, &name, image, None, &asked)
}

/// Download an image as it was at a snapshot, as a raw disk
#[utoipa::path(get, path = "/images/{pool}/{name}/snapshots/{snapshot}/data", params(OneSnapshot), responses((status = 200, body = Vec<u8>, content_type = "application/octet-stream"), (status = 206, description = "The part that the header `Range` selects", body = Vec<u8>, content_type = "application/octet-stream")))]
async fn snapshot(
    State(cluster): State<Cluster>,
    caller: Identity,
    asked: HeaderMap,
    Path(one): Path<OneSnapshot>,
) -> Result<Response, Problem> {
    let (One { pool, name }, snapshot) = one.split();
    let pool = cluster.pool(&pool).await?;
    let image = Image::open_snapshot(&pool, &name, &snapshot).await?;
    let found = snapshots(&pool, &name).await?.into_iter().find(|found| found.name == snapshot);
    let tag = found.map(|found| format!("\"{}-{}\"", image.info().id, found.id.0));
    send(&caller, &format!("{name}@{snapshot}"), image, tag, &asked)
}

/// `tag` identifies content that cannot change.
fn send(
    caller: &Identity,
    name: &str,
    image: Image<Pool>,
    tag: Option<String>,
    asked: &HeaderMap,
) -> Result<Response, Problem> {
    let size = image.size();
    let is_same = asked.get(IF_RANGE).is_none_or(|known| tag.as_ref().is_some_and(|tag| known == tag));
    let part = asked.get(RANGE).filter(|_| is_same).and_then(|range| part(range.to_str().ok()?, size));
    let (status, range, content_range) = match part {
        None => (StatusCode::OK, 0..size, None),
        Some(part) if part.is_empty() => {
            let why = format!("invalid range: the image has {size} bytes");
            let problem = Problem::new(StatusCode::RANGE_NOT_SATISFIABLE, why);
            return Ok(([(CONTENT_RANGE, format!("bytes */{size}"))], problem).into_response());
        }
        Some(part) => {
            let header = [(CONTENT_RANGE, format!("bytes {}-{}/{size}", part.start, part.end - 1))];
            (StatusCode::PARTIAL_CONTENT, part, Some(header))
        }
    };
    let place = PLACES.try_acquire().map_err(|_| {
        let why = format!("{DOWNLOADS_MAX} other downloads are in progress: try again when one has ended");
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, why)
    })?;
    tracing::info!(user = caller.name, image = name, "download");
    let headers = [
        (CONTENT_TYPE, "application/octet-stream".to_owned()),
        (CONTENT_LENGTH, (range.end - range.start).to_string()),
        (ACCEPT_RANGES, "bytes".to_owned()),
        (CONTENT_DISPOSITION, format!("attachment; filename*=UTF-8''{}", file_name(name))),
    ];
    let (pieces, received) = channel(1);
    tokio::spawn(read(image, range, pieces, place));
    // After an error the connection ends early, and the browser sees that by the length.
    let body = unfold(received, async |mut received| Some((received.recv().await?, received)));
    Ok((status, headers, content_range, tag.map(|tag| [(ETAG, tag)]), Body::from_stream(body))
        .into_response())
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

/// Reads a part of a disk, until the client has gone or takes nothing any more.
async fn read(
    image: Image<Pool>,
    Range { start, end }: Range<u64>,
    pieces: Sender<Result<Bytes, ImageError>>,
    _place: SemaphorePermit<'static>,
) {
    let image = &image;
    let reads = (start..end).step_by(PIECE_LEN as usize);
    let reads = reads.map(|from| async move { image.read(from, PIECE_LEN.min(end - from)).await });
    let mut reads = std::pin::pin!(iter(reads).buffered(READS_AT_A_TIME));
    while let Some(read) = reads.next().await {
        let parts: Vec<Result<Bytes, ImageError>> = match read {
            Ok(found) => found.into_iter().flat_map(bytes).map(Ok).collect(),
            Err(error) => vec![Err(error)],
        };
        for part in parts {
            let is_last = part.is_err();
            if pieces.send_timeout(part, STALL_TIMEOUT).await.is_err() || is_last {
                return;
            }
        }
    }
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
    let is_disk = [".iso", ".img", ".raw"].iter().any(|end| image.ends_with(end));
    let mut encoded = String::new();
    for byte in image.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' => encoded.push(byte.into()),
            // Writing to a `String` cannot fail.
            _ => _ = write!(encoded, "%{byte:02X}"),
        }
    }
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
