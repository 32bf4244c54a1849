//! Fuzzes the framing of a gRPC call's body: a compression flag, a length and one message.
//!
//! Invariant: the result does not depend on how the body is split into HTTP/2 frames.

use std::{
    convert::Infallible,
    pin::{Pin, pin},
    slice::Chunks,
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame};

use quorate_runtime::http::server::GrpcMessageBody;

/// Checks that a call is accepted if and only if it has a valid flag and exactly one complete message.
pub(crate) fn check_framing(bytes: &[u8]) {
    let expected = bytes.split_first_chunk::<5>().and_then(|([flag, length @ ..], message)| {
        let is_valid = *flag <= 1 && u32::try_from(message.len()) == Ok(u32::from_be_bytes(*length));
        is_valid.then(|| (*flag == 1, message.to_vec()))
    });
    for frame_bytes in [1, 3, 5, 7, bytes.len().max(1)] {
        let read = pin!(read_message(SplitBody(bytes.chunks(frame_bytes))));
        let read = read.poll(&mut Context::from_waker(Waker::noop()));
        assert_eq!(read, Poll::Ready(expected.clone()), "in frames of {frame_bytes} bytes");
    }
}

async fn read_message(body: SplitBody<'_>) -> Option<(bool, Vec<u8>)> {
    let (is_compressed, mut body) = GrpcMessageBody::open(body).await?;
    let mut message = Vec::new();
    while let Some(frame) = body.frame().await {
        message.extend(frame.ok()?.into_data().ok()?);
    }
    Some((is_compressed, message))
}

struct SplitBody<'a>(Chunks<'a, u8>);

impl Body for SplitBody<'_> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.next().map(|data| Ok(Frame::data(Bytes::copy_from_slice(data)))))
    }
}
