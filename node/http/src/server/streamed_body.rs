//! The routes whose bodies are too large to be read before it is known who sends them. Their handlers read, and bound them.

use std::{sync::Arc, time::Duration};

use axum::{BoxError, body::Body};
use futures_util::{StreamExt as _, stream};
use tokio::{sync::Mutex, time::timeout};

/// How long such a body may take as a whole: 16 MiB at 30 KiB a second.
pub(super) const STREAMED_WITHIN: Duration = Duration::from_mins(10);

/// A body that its handler may read, and whose rest the edge gets back.
pub(super) struct Lent(Arc<Mutex<Body>>);

impl Lent {
    /// The second is for the handler: it fails if its sender pauses for longer.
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

    /// What the handler did not read.
    pub(super) async fn rest(self) -> Body {
        std::mem::take(&mut *self.0.lock().await)
    }
}
