//! Ends the streams of the health and reflection services when the node stops. They know nothing of the node, and one open
//! `Watch` would otherwise hold up the shutdown for its whole grace period.

use crate::failure::{Failure, Reason};
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use std::{
    pin::Pin,
    task::{Context, Poll},
};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::{Status, body::Body, codegen::http::HeaderMap};

/// A response body that, once `stopping` is cancelled, yields what is ready and then ends with `SHUTTING_DOWN`.
pub(super) fn until_stop(body: Body, stopping: CancellationToken) -> Body {
    let stopping = Box::pin(stopping.cancelled_owned());
    Body::new(UntilStop { body, stopping })
}

struct UntilStop {
    body: Body,
    stopping: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl HttpBody for UntilStop {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        // Checked first, so that the NOT_SERVING that precedes the stop is never missed.
        let stopping = self.stopping.as_mut().poll(cx).is_ready();
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        if frame.is_ready() || !stopping {
            return frame;
        }
        self.body = Body::empty();
        let failure = Failure::new(Reason::ShuttingDown, "the node is shutting down");
        let mut trailers = HeaderMap::new();
        failure.into_status(|_| None).add_header(&mut trailers)?;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
