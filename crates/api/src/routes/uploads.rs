//! Uploads: images that are filled piece by piece. Nobody can open one before it is finished, so a part of a disk
//! never looks like the whole. What a browser leaves behind when it dies is replaced by the next upload.

use super::Routes;
use super::images::{One, POOL};
use crate::cluster::Cluster;
use crate::rights::Need;
use crate::uploads::report::{Subject, command};
use crate::{Identity, Problem};
use axum::Json;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, FromRequestParts, Path, Query, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use cairn_client::image::{self, ImageError};
use cairn_files::Import;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;
use utoipa::ToSchema;
use utoipa_axum::routes;

/// Longest piece of an upload, in bytes.
const PIECE_LEN_MAX: usize = 4 << 20;

pub fn add(routes: Routes) -> Routes {
    let (schemas, paths, data) = routes!(write, abandon);
    routes
        .add(Need::change(POOL), routes!(begin))
        .add(Need::change(POOL), (schemas, paths, data.layer(DefaultBodyLimit::max(PIECE_LEN_MAX))))
        .add(Need::change(POOL), routes!(finish))
}

/// A file that is to become an image.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewUpload {
    /// Name of the image.
    name: String,
    /// Size in bytes.
    size: u64,
    /// Name of the file, for the audit log.
    file: Option<String>,
}

/// An upload that has begun.
#[derive(Serialize, ToSchema)]
struct Upload {
    /// Its id. All further requests of the upload need it.
    upload: String,
}

/// Begin an upload: create an image that nobody can open yet
///
/// It replaces what an interrupted upload has left under the same name.
#[utoipa::path(post, path = "/pools/{pool}/uploads", params(("pool" = String, Path)), request_body = NewUpload, responses((status = 201, body = Upload)))]
async fn begin(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(pool): Path<String>,
    Json(NewUpload { name, size, file }): Json<NewUpload>,
) -> Result<(StatusCode, Json<Upload>), Problem> {
    let (pool, server, user) = (cluster.pool(&pool).await?, cluster.clone(), caller.clone());
    let file = file.map(|file| file.replace(char::is_control, " "));
    let begun = async move {
        let begun = server.uploads.begin(&pool, &name, size).await;
        if let Ok(id) = &begun {
            server.uploads.report(Subject { who: user.name, file, pool, name, id: id.clone(), size });
        } else {
            server.log(&user, &command(file.as_deref(), &pool, &name), &begun).await;
        }
        begun
    };
    let upload = cluster.work(begun).await?;
    Ok((StatusCode::CREATED, Json(Upload { upload })))
}

/// Selects an upload.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Which {
    /// The id that the upload got when it began.
    upload: String,
}

/// A place in an image.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Place {
    /// Bytes from the start.
    offset: u64,
}

/// The memory for a piece. It is taken before the piece is received.
struct Turn {
    _permit: OwnedSemaphorePermit,
}

impl FromRequestParts<Cluster> for Turn {
    type Rejection = Problem;

    async fn from_request_parts(_: &mut Parts, cluster: &Cluster) -> Result<Self, Problem> {
        // A request that waited would fill the window of HTTP/2, which it may share with one whose turn it is.
        cluster.pieces.clone().try_acquire_owned().map(|_permit| Turn { _permit }).map_err(|_| {
            let why = "too many uploads are in progress: send this piece again in a moment".to_owned();
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, why)
        })
    }
}

/// Write up to 4 MiB of an upload
///
/// Zeros need not be sent. A piece may be sent again if its answer was lost.
#[utoipa::path(put, path = "/images/{pool}/{name}/data", params(One, Which, Place), request_body(content = Vec<u8>, content_type = "application/octet-stream"), responses((status = 204)))]
async fn write(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(One { pool, name }): Path<One>,
    Query(Which { upload }): Query<Which>,
    Query(Place { offset }): Query<Place>,
    turn: Turn,
    data: Bytes,
) -> Result<StatusCode, Problem> {
    let (pool, uploads) = (cluster.pool(&pool).await?, cluster.uploads.clone());
    let written = async move {
        let _turn = turn;
        let image = uploads.image(&pool, &name, &upload).await.map_err(busy)?;
        let (id, size, end) = (upload.clone(), image.size(), offset.saturating_add(data.len() as u64));
        let report = uploads.report(Subject { who: caller.name, file: None, pool, name, id, size });
        if let Err(error) = image.write_bulk(offset, data).await {
            report.piece(Err(error.to_string()));
            // It may have lost its lock. Then the next piece gets it again.
            uploads.close(&upload).await;
            return Err(error.into());
        }
        report.piece(Ok(end));
        Ok::<_, Problem>(())
    };
    cluster.work(written).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The treatment of an uploaded file.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Treatment {
    /// Keep the bytes as they are, whatever their format.
    #[serde(default)]
    raw: bool,
    /// Name of the file, whose extension counts as in `cairn image import`. By default that of the image.
    file: Option<String>,
}

/// Finish an upload: from now on its image can be used
///
/// The file is unpacked, converted or refused as by `cairn image import`. Meanwhile a repeated request gets 503.
#[utoipa::path(post, path = "/images/{pool}/{name}/finish", params(One, Which, Treatment), responses((status = 204)))]
async fn finish(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(One { pool, name }): Path<One>,
    Query(Which { upload }): Query<Which>,
    Query(Treatment { raw, file }): Query<Treatment>,
) -> Result<StatusCode, Problem> {
    let (pool, uploads) = (cluster.pool(&pool).await?, cluster.uploads.clone());
    // The answer to an earlier request may have been lost.
    if let Some(outcome) = uploads.conversions.outcome(&pool, &name, &upload) {
        return outcome.map(|()| StatusCode::NO_CONTENT);
    }
    if image::info(&pool, &name).await.is_ok_and(|image| image.id == upload) {
        return Ok(StatusCode::NO_CONTENT);
    }
    let finished = async move {
        let image = uploads.image(&pool, &name, &upload).await.map_err(busy)?;
        let file = file.unwrap_or_else(|| name.clone());
        let is_raw = raw || Import::is_raw(&image, &file).await?;
        // It is no outcome if the client has to wait for its turn.
        let conversion = (!is_raw).then(|| uploads.conversions.begin(&pool, &name, &upload)).transpose()?;
        let (who, id, size) = (caller.name, upload.clone(), image.size());
        let report = uploads.report(Subject { who, file: None, pool: pool.clone(), name, id, size });
        report.finishing(raw);
        let outcome = if let Some(conversion) = conversion {
            uploads.close(&upload).await;
            conversion.run(&pool, &file, &report).await
        } else {
            let finished = image.finish().await;
            uploads.close(&upload).await;
            finished.map_err(Problem::from)
        };
        report.end(outcome.clone().map_err(|problem| problem.to_string())).await;
        outcome
    };
    cluster.work(finished).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Cancel an upload, and remove what was sent
#[utoipa::path(delete, path = "/images/{pool}/{name}/data", params(One, Which), responses((status = 204)))]
async fn abandon(
    State(cluster): State<Cluster>,
    Path(One { pool, name }): Path<One>,
    Query(Which { upload }): Query<Which>,
) -> Result<StatusCode, Problem> {
    let (pool, uploads) = (cluster.pool(&pool).await?, cluster.uploads.clone());
    let abandoned = async move {
        if let Some(report) = uploads.known_report(&pool, &name, &upload) {
            report.cancel().await;
        }
        // Only who may change this image closes it.
        uploads.image(&pool, &name, &upload).await?;
        uploads.close(&upload).await;
        image::abandon(&pool, &name, &upload).await
    };
    cluster.work(abandoned).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// If an earlier request still has the image, the sender is to try again.
fn busy(error: ImageError) -> Problem {
    match error {
        ImageError::InUse { .. } => Problem::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        error => error.into(),
    }
}
