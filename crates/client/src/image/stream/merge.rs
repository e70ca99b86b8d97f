//! One diff from two that follow each other.

use super::super::transfer::CHUNK_LEN;
use super::export::DiffWriter;
use super::origin::Origins;
use super::read::{DiffReader, Stream};
use super::{DiffHeader, StreamError, Version};
use crate::image::Change;
use tokio::io::{AsyncRead, AsyncWrite};

/// Merges two diffs. The second one must start from the snapshot with which the first one ends.
///
/// # Errors
/// [`StreamError::NotInSequence`], or if a diff is damaged, cannot be read or cannot be written.
pub async fn merge_diffs(
    first: impl AsyncRead + Unpin + Send,
    second: impl AsyncRead + Unpin + Send,
    out: impl AsyncWrite + Unpin + Send,
) -> Result<DiffHeader, StreamError> {
    let first = DiffReader::begin(Stream::new(first), Version::One).await?;
    let second = DiffReader::begin(Stream::new(second), Version::One).await?;
    if first.header.to.is_none() || first.header.to != second.header.from {
        let shown = |snap: &Option<String>, none: &str| {
            snap.as_ref().map_or_else(|| none.to_owned(), |snap| format!("snapshot '{snap}'"))
        };
        return Err(StreamError::NotInSequence {
            first: shown(&first.header.to, "no snapshot"),
            second: shown(&second.header.from, "an empty image"),
        });
    }
    if second.origins.excludes_start(&first.origins.to) {
        let snap = first.header.to.unwrap_or_default();
        return Err(StreamError::NotInSequence {
            first: format!("another snapshot named '{snap}'"),
            second: format!("snapshot '{snap}'"),
        });
    }
    let origins = Origins { from: first.origins.from.clone(), to: second.origins.to.clone() };
    let size = second.header.size;
    let (from, to) = (first.header.from.clone(), second.header.to.clone());
    let header = DiffHeader { from, to, size, is_protected: false };
    let mut out = DiffWriter::new(out, Version::One);
    out.begin(&header, &origins).await?;
    // An image that shrank and grew again reads as zeros where it was cut off.
    let grown = size.saturating_sub(first.header.size);
    let grown = Change { offset: first.header.size, len: grown, has_data: false };
    let mut first =
        Ranges { diff: first, range: None, last: Some(grown).filter(|grown| grown.len > 0), reached: 0 };
    let mut second = Ranges { diff: second, range: None, last: None, reached: 0 };
    // What the second diff has replaced ends here.
    let mut replaced = 0;
    loop {
        match (first.peek().await?, second.peek().await?) {
            (Some(old), _) if old.offset < replaced => {
                first.skip(old.len.min(replaced - old.offset)).await?;
            }
            (Some(old), _) if old.offset >= size => first.skip(old.len).await?,
            (Some(old), new) if new.is_none_or(|new| old.offset < new.offset) => {
                let end = new.map_or(size, |new| new.offset);
                first.copy(old.len.min(end - old.offset), &mut out).await?;
            }
            (_, Some(new)) => {
                second.copy(new.len, &mut out).await?;
                replaced = new.offset + new.len;
            }
            (_, None) => break,
        }
    }
    first.diff.check_end().await?;
    second.diff.check_end().await?;
    out.end().await?;
    out.flush().await?;
    Ok(header)
}

/// The ranges of a diff, which are taken from their start.
struct Ranges<R> {
    diff: DiffReader<R>,
    range: Option<Change>,
    /// Range that follows the last one of the diff.
    last: Option<Change>,
    reached: u64,
}

impl<R: AsyncRead + Unpin + Send> Ranges<R> {
    /// Returns what is left of the current range, or the next one.
    async fn peek(&mut self) -> Result<Option<Change>, StreamError> {
        if self.range.is_none() {
            let next = self.diff.next().await?;
            self.range = next.or_else(|| self.last.take());
            if let Some(range) = self.range {
                if range.offset < self.reached {
                    return Err(self
                        .diff
                        .stream
                        .malformed("the ranges are not in order, so it cannot be merged"));
                }
                self.reached = range.offset + range.len;
            }
        }
        Ok(self.range)
    }

    fn take(&mut self, len: u64) -> Option<Change> {
        let range = self.range.take()?;
        let rest = Change { offset: range.offset + len, len: range.len - len, ..range };
        self.range = Some(rest).filter(|rest| rest.len > 0);
        Some(Change { len, ..range })
    }

    async fn skip(&mut self, len: u64) -> Result<(), StreamError> {
        match self.take(len) {
            Some(range) if range.has_data => self.diff.skip(len).await,
            _ => Ok(()),
        }
    }

    async fn copy<W: AsyncWrite + Unpin + Send>(
        &mut self,
        len: u64,
        out: &mut DiffWriter<W>,
    ) -> Result<(), StreamError> {
        let Some(range) = self.take(len) else { return Ok(()) };
        out.range(range).await?;
        let mut left = if range.has_data { len } else { 0 };
        while left > 0 {
            let data = self.diff.data(left.min(CHUNK_LEN as u64) as usize).await?;
            out.put(&data).await?;
            left -= data.len() as u64;
        }
        Ok(())
    }
}
