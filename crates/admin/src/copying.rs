//! The source of an export or a copy.

use crate::name::ImageAt;
use crate::progress;
use crate::stopping::unless_asked_to;
use cairn_client::Pool;
use cairn_client::image::{ImageError, Moment};

impl ImageAt {
    /// Opens it as it is at this moment.
    pub(crate) async fn moment(&self, pool: &Pool) -> Result<Moment<Pool>, ImageError> {
        Box::pin(Moment::open(pool, &self.image.image, self.snap.as_deref())).await
    }

    /// Takes the outcome of [`Moment::close`], which does not decide that of the copy.
    pub(crate) fn note_leftover(&self, closed: anyhow::Result<()>) {
        if let Err(why) = closed {
            progress::note(&format!(
                "the temporary snapshot of {self} stays until the mgr removes it ({why})"
            ));
        }
    }

    /// Lets a command export it as it is at this moment. A signal ends the export, and a second one the removal of its
    /// snapshot.
    pub async fn export_with<T>(
        &self,
        pool: &Pool,
        export: impl AsyncFnOnce(&Moment<Pool>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let moment = unless_asked_to(async { Ok(self.moment(pool).await?) }).await?;
        let exported = unless_asked_to(export(&moment)).await;
        self.note_leftover(unless_asked_to(async { Ok(moment.close().await?) }).await);
        exported
    }
}
