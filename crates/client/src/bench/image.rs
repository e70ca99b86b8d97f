//! A load on an image.

use super::{Load, Measured, Progress, Target, generate};
use crate::Pool;
use crate::image::{Image, ImageError, Piece};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::sync::Arc;

impl Target for Image<Pool> {
    type Error = ImageError;
    type Data = Vec<Piece>;

    fn write(&self, offset: u64, data: Bytes) -> impl Future<Output = Result<(), ImageError>> {
        Image::write(self, offset, data)
    }

    fn read(&self, offset: u64, len: u64) -> impl Future<Output = Result<Vec<Piece>, ImageError>> {
        Image::read(self, offset, len)
    }
}

/// Runs a load to its end. The first failed operation ends it early.
///
/// The future is boxed so that it is compiled here, whether or not the caller's crate is optimised.
pub fn run(
    image: &Image<Pool>,
    load: Load,
    progress: Arc<Progress>,
) -> BoxFuture<'_, Result<Measured, ImageError>> {
    Box::pin(generate(image.clone(), load, progress))
}
