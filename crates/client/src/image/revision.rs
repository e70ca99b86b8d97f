//! Tells whether an image has changed, without a snapshot and without reading its data.

use super::names::data_object;
use super::{Image, ImageError, OBJECTS_AT_A_TIME};
use crate::io::ObjectIo;
use cairn_wire::op::{OpKind, OpOutput};
use futures_util::stream::{self, StreamExt, TryStreamExt};

impl<I: ObjectIo> Image<I> {
    /// Feeds `digest` with bytes that differ after each change of the content. It takes one request for each object, so
    /// it suits kernels and ISOs.
    ///
    /// # Errors
    /// As for [`Image::read`].
    pub async fn revision(&self, mut digest: impl FnMut(&[u8])) -> Result<(), ImageError> {
        let (inner, info) = (&*self.inner, self.info());
        digest(info.id.as_bytes());
        digest(&info.size.to_le_bytes());
        digest(&info.parent.and_then(|parent| parent.overlap).unwrap_or(0).to_le_bytes());
        let stat = |object| async move {
            inner
                .read_object_at(&data_object(&inner.object_prefix, object), inner.version(), OpKind::Stat)
                .await
        };
        let mut answers =
            stream::iter(0..inner.layout.object_count(info.size)).map(stat).buffered(OBJECTS_AT_A_TIME);
        while let Some(answer) = answers.try_next().await? {
            let answer = answer.unwrap_or_default();
            digest(&answer.user_version.to_le_bytes());
            if let Some(OpOutput::Stat { mtime, .. }) = answer.results.first().map(|result| &result.output) {
                digest(&mtime.0.to_le_bytes());
            }
        }
        inner.verify().await
    }
}
