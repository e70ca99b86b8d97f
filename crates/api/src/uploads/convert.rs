//! Uploads that are not raw disks. The disk in the file replaces the image that has received the file.

use super::report::Report;
use crate::Problem;
use axum::http::StatusCode;
use cairn_client::image::{self, ImageError};
use cairn_client::{ObjectIo, Pool};
use cairn_files::Import;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Conversions at the same time. Each takes a processor and temporary space.
const RUNNING_MAX: usize = 2;
/// Outcomes that are kept for clients that have lost the answer.
const ENDED_MAX: usize = 64;

/// Pool, image name and id of an upload.
type Key = [String; 3];

#[derive(Default)]
struct State {
    running: Vec<Key>,
    ended: VecDeque<(Key, Result<(), Problem>)>,
}

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct Conversions(Arc<Mutex<State>>);

/// The right to convert one upload.
pub struct Conversion {
    all: Conversions,
    key: Key,
}

impl Conversions {
    /// The answer to a repeated request, if the upload is being converted or was replaced by that.
    pub fn outcome(&self, pool: &Pool, name: &str, id: &str) -> Option<Result<(), Problem>> {
        let (state, key) = (self.state(), [pool.pool_name(), name, id].map(String::from));
        let ended = state.ended.iter().find(|(ended, _)| *ended == key).map(|(_, outcome)| outcome.clone());
        ended.or_else(|| state.running.contains(&key).then(|| Err(busy("the file is being converted"))))
    }

    pub fn begin(&self, pool: &Pool, name: &str, id: &str) -> Result<Conversion, Problem> {
        let (mut state, key) = (self.state(), [pool.pool_name(), name, id].map(String::from));
        if state.running.len() >= RUNNING_MAX || state.running.contains(&key) {
            return Err(busy("other conversions are in progress"));
        }
        state.running.push(key.clone());
        Ok(Conversion { all: self.clone(), key })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Conversion {
    /// Converts an upload whose image is closed. A file that is refused stays, to be finished raw or abandoned.
    pub async fn run(self, pool: &Pool, file: &str, report: &Report) -> Result<(), Problem> {
        let [_, name, id] = &self.key;
        let upload = image::resume(pool, name, id).await?;
        let import = report.unless_stopped(Import::of_upload(&upload, file, &|_, _, _| {})).await;
        upload.close().await?;
        let import = import.map_err(refused)?;
        image::abandon(pool, name, id).await?;
        let outcome = create(pool, name, import, report).await;
        let mut state = self.all.state();
        state.ended.push_front((self.key.clone(), outcome.clone()));
        state.ended.truncate(ENDED_MAX);
        outcome
    }
}

impl Drop for Conversion {
    fn drop(&mut self) {
        self.all.state().running.retain(|key| *key != self.key);
    }
}

async fn create(pool: &Pool, name: &str, import: Import, report: &Report) -> Result<(), Problem> {
    // The file is gone, so no status may ask the client to try again.
    let failed = |error: anyhow::Error| {
        Problem::new(
            StatusCode::CONFLICT,
            format!("the conversion has failed, and the upload is removed: {error:#}"),
        )
    };
    let image = image::begin(pool, name, import.options()).await.map_err(|error| failed(error.into()))?;
    let filled = async {
        report.unless_stopped(import.copy_to(&image, &|_, _, _| {})).await?;
        Ok(image.finish().await?)
    };
    let filled = filled.await.map_err(failed);
    let mut cleaned: Result<(), ImageError> = image.close().await;
    if filled.is_err() {
        cleaned = image::abandon(pool, name, &image.info().id).await;
    }
    if let Err(error) = cleaned {
        tracing::info!(image = name, %error, "cannot close or remove the image of a conversion");
    }
    filled
}

fn refused(error: anyhow::Error) -> Problem {
    Problem::new(StatusCode::UNPROCESSABLE_ENTITY, format!("{error:#}"))
}

fn busy(why: &str) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, format!("{why}: repeat this request in a moment"))
}
