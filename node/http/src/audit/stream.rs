//! Tracks the outcome of a streamed response, whose status is sent before the outcome is known.

use axum::http::StatusCode;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use tokio::sync::watch;

/// The nonstandard status that proxies log when the client disconnects early.
const CLIENT_CLOSED_REQUEST: u16 = 499;

/// Response extension that reports how a stream ended.
#[derive(Clone, Debug)]
pub(crate) struct StreamOutcome(watch::Receiver<u16>);

impl StreamOutcome {
    /// Watches how a stream ends.
    pub(crate) fn watch<E: Send + 'static>(
        chunks: impl Stream<Item = Result<Bytes, E>> + Send + Unpin + 'static,
    ) -> (Self, impl Stream<Item = Result<Bytes, E>> + Send + 'static) {
        let (status_sender, receiver) = watch::channel(CLIENT_CLOSED_REQUEST);
        let watched_chunks = stream::unfold(
            (chunks, status_sender),
            async |(mut chunks, status_sender)| {
                let chunk = chunks.next().await;
                match &chunk {
                    Some(Ok(_)) => {},
                    Some(Err(_)) => {
                        status_sender.send_replace(StatusCode::SERVICE_UNAVAILABLE.as_u16());
                    },
                    None => drop(status_sender.send_replace(StatusCode::OK.as_u16())),
                }
                chunk.map(|chunk| (chunk, (chunks, status_sender)))
            },
        );
        (Self(receiver), watched_chunks)
    }

    /// Waits for the end of the stream and returns its effective status.
    pub(super) async fn end(mut self) -> u16 {
        while self.0.changed().await.is_ok() {}
        *self.0.borrow()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn status_reflects_how_the_stream_ended() {
        type Parts = Vec<Result<Bytes, &'static str>>;
        let part = || Ok(Bytes::from_static(b"part"));
        let cases: [(Parts, usize, u16); 3] = [
            (vec![part(), part()], 3, 200),
            (vec![part(), Err("no majority")], 2, 503),
            (vec![part(), part()], 1, 499),
        ];
        for (parts, read, status) in cases {
            let (end, watched) = StreamOutcome::watch(stream::iter(parts));
            let mut watched = Box::pin(watched);
            for _ in 0..read {
                watched.next().await;
            }
            drop(watched);
            assert_eq!(end.end().await, status);
        }
    }
}
