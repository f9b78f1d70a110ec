//! Reports whether a publisher's records are in their spools.

use std::{ops::Range, sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use umbel_core::streams::{SpoolFuture, SpoolRetry};

use super::Queue;

/// Maximum time that a publisher waits for a stalled disk before its message is rejected. The
/// record is still written afterward.
const WRITE_TIMEOUT: Duration = Duration::from_secs(8);

/// The result of writing a buffer.
#[derive(Default)]
pub(super) struct Flushed {
    /// The length of the part that was accepted.
    pub(super) accepted_bytes: usize,
    /// The frames after that part.
    pub(super) rejected_frames: Vec<u8>,
}

/// The consequence of a write that the spool rejects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnReject {
    CountLoss,
    /// The sender retries until the spool has the record.
    Retry,
}

/// The state of one record.
pub(crate) struct Receipt {
    pub(super) queue: Arc<Queue>,
    pub(super) state: RecordState,
    pub(super) on_reject: OnReject,
}

pub(super) enum RecordState {
    /// The record has this position in a buffer.
    Buffered(Range<usize>, watch::Receiver<Option<Flushed>>),
    Rejected(Vec<u8>),
    TooLarge,
}

impl Receipt {
    async fn is_written(&mut self) -> bool {
        let RecordState::Buffered(range, flushed) = &mut self.state else {
            return false;
        };
        let record = {
            let result = flushed.wait_for(Option::is_some).await;
            let Ok(Some(Flushed {
                accepted_bytes,
                rejected_frames,
            })) = result.as_deref()
            else {
                return false;
            };
            let start = range.start.checked_sub(*accepted_bytes);
            match start.and_then(|start| rejected_frames.get(start..start + range.len())) {
                Some(record) => record.to_vec(),
                None => return true,
            }
        };
        self.state = RecordState::Rejected(record);
        false
    }

    fn retry(self) -> Self {
        match &self.state {
            RecordState::Rejected(record) => self
                .queue
                .push_with(self.on_reject, |out| out.extend_from_slice(record)),
            RecordState::Buffered(..) | RecordState::TooLarge => self,
        }
    }
}

pub(crate) fn wait_for_all(receipts: Vec<Receipt>) -> SpoolFuture {
    let deadline = Instant::now() + WRITE_TIMEOUT;
    Box::pin(async move {
        let mut failed = Vec::new();
        for mut receipt in receipts {
            if timeout_at(deadline, receipt.is_written()).await != Ok(true) {
                failed.push(receipt);
            }
        }
        if failed.is_empty() {
            return Ok(());
        }
        Err(SpoolRetry::new(|| {
            wait_for_all(failed.into_iter().map(Receipt::retry).collect())
        }))
    })
}
