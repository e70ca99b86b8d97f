//! Images that are being uploaded. They stay open between two pieces, because opening one takes longer than a write.
//!
//! None of this has to survive: whatever is missing here is opened again.

mod convert;
pub mod report;

use cairn_client::image::{self, CreateOptions, Image, ImageError};
use cairn_client::{ObjectIo, Pool};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Uploads whose images are open at the same time.
const OPEN_MAX: usize = 16;
/// Time without a piece after which an image is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// An open image that is being filled.
#[derive(Clone)]
struct Open {
    image: Image<Pool>,
    /// Names of its pool and of itself.
    place: (String, String),
    used: Instant,
}

/// The reports of uploads, by their places and ids.
type Reports = HashMap<((String, String), String), report::Report>;

/// The open images by the ids of their uploads. Cheap to clone.
#[derive(Clone, Default)]
pub struct Uploads {
    open: Arc<Mutex<HashMap<String, Open>>>,
    reports: Arc<Mutex<Reports>>,
    pub conversions: convert::Conversions,
}

impl Uploads {
    /// Begins an upload and returns its id. What another one has left under the same name is removed.
    pub async fn begin(&self, pool: &Pool, name: &str, size: u64) -> Result<String, ImageError> {
        let place = place(pool, name);
        let left: Vec<String> = {
            let open = self.open();
            open.iter().filter(|(_, open)| open.place == place).map(|(id, _)| id.clone()).collect()
        };
        for id in left {
            self.close(&id).await;
        }
        let image = image::begin(pool, name, CreateOptions::of_size(size)).await?;
        let replaced: Vec<_> =
            self.reports().iter().filter(|(key, _)| key.0 == place).map(|(_, it)| it.clone()).collect();
        for report in replaced {
            report.end(Err("interrupted: another upload has taken its name".to_owned())).await;
        }
        let id = image.info().id;
        self.keep(&id, image, place).await;
        Ok(id)
    }

    /// The image of an upload.
    pub async fn image(&self, pool: &Pool, name: &str, id: &str) -> Result<Image<Pool>, ImageError> {
        let place = place(pool, name);
        // The sender may have no rights at the place of another upload.
        if let Some(open) = self.open().get_mut(id).filter(|open| open.place == place) {
            open.used = Instant::now();
            return Ok(open.image.clone());
        }
        let image = image::resume(pool, name, id).await?;
        self.keep(id, image.clone(), place).await;
        Ok(image)
    }

    /// Closes the image of an upload, if it is open, after the writes in progress.
    pub async fn close(&self, id: &str) {
        let open = self.open().remove(id);
        if let Some(Open { image, place: (pool, name), .. }) = open
            && let Err(error) = image.close().await
        {
            tracing::info!(pool, image = name, %error, "cannot close an image that was uploaded");
        }
    }

    /// Keeps an image open until nothing was sent for a while.
    async fn keep(&self, id: &str, image: Image<Pool>, place: (String, String)) {
        let oldest = {
            let mut open = self.open();
            open.insert(id.to_owned(), Open { image, place, used: Instant::now() });
            let oldest = open.iter().min_by_key(|(_, open)| open.used).map(|(id, _)| id.clone());
            oldest.filter(|_| open.len() > OPEN_MAX)
        };
        if let Some(oldest) = oldest {
            self.close(&oldest).await;
        }
        let (uploads, id) = (self.clone(), id.to_owned());
        tokio::spawn(async move {
            loop {
                let Some(used) = uploads.open().get(&id).map(|open| open.used) else { return };
                if used.elapsed() >= IDLE_TIMEOUT {
                    return uploads.close(&id).await;
                }
                sleep_until(used + IDLE_TIMEOUT).await;
            }
        });
    }

    fn reports(&self) -> MutexGuard<'_, Reports> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn open(&self) -> MutexGuard<'_, HashMap<String, Open>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn place(pool: &Pool, name: &str) -> (String, String) {
    (pool.pool_name().to_owned(), name.to_owned())
}
