//! Argon2id password hashing on blocking threads, with bounded concurrency.

use std::{hint::black_box, sync::Arc, time::Duration};

use tokio::sync::Semaphore;
use umbel_actors::{CongestionWindow, QueueOrder, WindowLimits};
use umbel_pki::password::{hash, verify};

/// Each hash takes 19 MiB and tens of milliseconds.
const HASH_CONCURRENCY: u16 = 2;
/// Queue limit. Further requests are rejected immediately.
const WAITING_MAX: usize = 256;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(20);

/// The hashing queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Busy;

/// Computes all password hashes of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct HashPool {
    window: CongestionWindow,
    queue_slots: Arc<Semaphore>,
}

impl HashPool {
    pub(crate) fn new() -> Self {
        Self {
            window: CongestionWindow::new(WindowLimits::fixed(
                HASH_CONCURRENCY,
                QueueOrder::AdaptiveLifo,
            )),
            queue_slots: Arc::new(Semaphore::new(WAITING_MAX)),
        }
    }

    /// Verifies a password. Without a hash it returns `false` after the same time. `precondition`
    /// runs just before hashing and can abort it.
    pub(crate) async fn verify<E: From<Busy>>(
        &self,
        stored_hash: Option<&str>,
        password: Vec<u8>,
        precondition: impl FnOnce() -> Result<(), E>,
    ) -> Result<bool, E> {
        let stored_hash = stored_hash.map(str::to_owned);
        let check = move || {
            let Some(stored_hash) = stored_hash else {
                drop(black_box(hash(&password)));
                return false;
            };
            verify(&stored_hash, &password)
        };
        self.run_with_permit(precondition, check).await
    }

    /// The hash of a new password, in PHC form.
    pub(crate) async fn hash(&self, password: Vec<u8>) -> Result<String, Busy> {
        let result = self.run_with_permit(|| Ok::<_, Busy>(()), move || hash(&password).ok());
        result.await?.ok_or(Busy)
    }

    async fn run_with_permit<T: Send + Default + 'static, E: From<Busy>>(
        &self,
        precondition: impl FnOnce() -> Result<(), E>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, E> {
        let queue_slot = Arc::clone(&self.queue_slots).try_acquire_owned();
        let queue_slot = queue_slot.map_err(|_full| Busy)?;
        let permit = self.window.acquire(QUEUE_TIMEOUT).await.ok_or(Busy)?;
        precondition()?;

        // Hold the permits until the work finishes, even if the caller cancels.
        let result = tokio::task::spawn_blocking(move || {
            let result = work();
            drop((permit, queue_slot));
            result
        });
        Ok(result.await.unwrap_or_default())
    }
}
