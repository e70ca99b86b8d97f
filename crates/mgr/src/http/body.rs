//! Bodies of requests, which are read to their end before the answer is sent.
//!
//! A server that answers earlier has to stop the client: HTTP/2 resets the stream, HTTP/1.1 closes the connection with
//! unread data in it. Some clients, such as curl 7.88, then report that, and not the answer.

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::Request;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::EXPECT;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Sleep, sleep, timeout};

/// Most bytes that are read for nothing: a piece of an upload.
const UNUSED_LEN_MAX: u64 = 4 << 20;
/// Longest time for it.
pub(super) const UNUSED_TIMEOUT: Duration = Duration::from_secs(5);

/// Time for a body that a service reads, besides [`BYTE_TIME`].
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// More time for each byte that has arrived: a line of 128 kbit/s is fast enough.
const BYTE_TIME: Duration = Duration::from_micros(64);

/// The body of a request. What its reader leaves is read before the answer is sent.
pub struct RequestBody {
    /// `None` after its end.
    incoming: Option<Incoming>,
    /// Whether the client sends it without a further word.
    is_sent: bool,
    /// End of the time for what has not arrived yet. It begins when the body is first read.
    deadline: Option<Pin<Box<Sleep>>>,
    unread: Unread,
}

/// What nobody has read of a request.
#[derive(Clone, Default)]
pub struct Unread(Arc<Mutex<Option<Incoming>>>);

impl Unread {
    /// Lets a service read a request, and keeps what it leaves.
    pub fn follow(&self, request: Request<Incoming>) -> Request<RequestBody> {
        let is_sent = !request.headers().contains_key(EXPECT);
        request.map(|incoming| RequestBody {
            incoming: Some(incoming),
            is_sent,
            deadline: None,
            unread: self.clone(),
        })
    }

    /// Reads the rest, within limits. Nothing of it is kept in memory.
    pub async fn discard(&self) {
        let rest = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(mut rest) = rest else { return };
        if rest.size_hint().lower() > UNUSED_LEN_MAX {
            return;
        }
        let all = async {
            let mut len = 0;
            while let Some(Ok(frame)) = rest.frame().await {
                len += frame.data_ref().map_or(0, |data| data.len() as u64);
                if len > UNUSED_LEN_MAX {
                    return;
                }
            }
        };
        if timeout(UNUSED_TIMEOUT, all).await.is_err() {
            tracing::debug!("a client sends the rest of a request too slowly");
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        self.is_sent = true;
        let RequestBody { incoming: Some(incoming), deadline, .. } = &mut *self else {
            return Poll::Ready(None);
        };
        let deadline = deadline.get_or_insert_with(|| Box::pin(sleep(BODY_TIMEOUT)));
        let frame = match Pin::new(incoming).poll_frame(context) {
            Poll::Ready(frame) => frame.map(|frame| frame.map_err(io::Error::other)),
            Poll::Pending => {
                ready!(deadline.as_mut().poll(context));
                Some(Err(io::ErrorKind::TimedOut.into()))
            }
        };
        if let Some(Ok(frame)) = &frame {
            let earned = BYTE_TIME * frame.data_ref().map_or(0, |data| data.len() as u32);
            let later = deadline.deadline() + earned;
            deadline.as_mut().reset(later);
        } else {
            self.incoming = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.as_ref().map_or(SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        let rest = self.incoming.take().filter(|rest| self.is_sent && !rest.is_end_stream());
        *self.unread.0.lock().unwrap_or_else(PoisonError::into_inner) = rest;
    }
}
