//! Routes whose bodies are too large to buffer before authentication. Their handlers read and limit
//! the bodies.

use std::{sync::Arc, time::Duration};

use axum::{BoxError, body::Body};
use futures_util::{StreamExt as _, stream};
use tokio::{sync::Mutex, time::timeout};

/// Timeout for a whole streamed body: 16 MiB at 30 KiB/s.
pub(super) const STREAMED_BODY_TIMEOUT: Duration = Duration::from_mins(10);

/// A body that the handler reads, and whose remainder the middleware drains.
pub(super) struct SharedBody(Arc<Mutex<Body>>);

impl SharedBody {
    /// Also returns the handler's body, which fails if the sender pauses for longer than
    /// `pause_max`.
    pub(super) fn new(body: Body, pause_max: Duration) -> (Self, Body) {
        let shared = Arc::new(Mutex::new(body));
        let chunks = stream::try_unfold(Arc::clone(&shared), move |shared| async move {
            let chunk = {
                let mut body = shared.lock().await;
                let mut chunks = http_body_util::BodyDataStream::new(&mut *body);
                timeout(pause_max, chunks.next()).await?.transpose()?
            };
            Ok::<_, BoxError>(chunk.map(|chunk| (chunk, shared)))
        });
        (Self(shared), Body::from_stream(chunks))
    }

    /// Returns the unread remainder.
    pub(super) async fn take_remaining(self) -> Body {
        std::mem::take(&mut *self.0.lock().await)
    }
}
