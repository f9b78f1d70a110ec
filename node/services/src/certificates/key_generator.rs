//! Generates keys for devices. RSA generation is CPU-intensive, so it runs on blocking threads with
//! limited concurrency.

use tokio::{sync::Semaphore, task::spawn_blocking};
use umbel_actors::Refused;
use umbel_core::certificates::KeyKind;
use umbel_pki::NewKey;

use super::issuance::IssuanceError;

/// Maximum number of concurrent RSA generations, to leave CPU for other work.
const RSA_CONCURRENCY: usize = 2;
/// Maximum number of queued and running RSA requests. Later ones would time out anyway.
const WAITING_MAX: usize = 32;

pub(crate) struct KeyGenerator {
    /// Limits the queue length.
    queue_slots: Semaphore,
    /// Limits the concurrency.
    permits: Semaphore,
}

impl Default for KeyGenerator {
    fn default() -> Self {
        Self {
            queue_slots: Semaphore::new(WAITING_MAX),
            permits: Semaphore::new(RSA_CONCURRENCY),
        }
    }
}

impl KeyGenerator {
    /// Generates a key. Fails immediately if the RSA queue is full.
    pub(crate) async fn generate(&self, kind: KeyKind) -> Result<NewKey, IssuanceError> {
        if kind != KeyKind::Rsa2048 {
            return NewKey::generate(kind)
                .map_err(|error| IssuanceError::Failed(error.to_string()));
        }

        let Ok(_queue_slot) = self.queue_slots.try_acquire() else {
            tracing::debug!(
                waiting = WAITING_MAX,
                "too many RSA key requests are waiting"
            );
            return Err(Refused::Overloaded.into());
        };
        let _permit = self.permits.acquire().await;

        let result = spawn_blocking(move || NewKey::generate(kind)).await;
        let result = result.map_err(|panic| IssuanceError::Failed(panic.to_string()))?;
        result.map_err(|error| IssuanceError::Failed(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_full_rsa_queue_rejects_immediately() {
        let keys = KeyGenerator::default();
        let all = keys.queue_slots.acquire_many(32).await.unwrap();
        let refused = keys.generate(KeyKind::Rsa2048).await.err();
        assert_eq!(refused, Some(IssuanceError::Storage(Refused::Overloaded)));
        assert!(
            keys.generate(KeyKind::P384).await.is_ok(),
            "elliptic curve keys are not queued"
        );
        drop(all);
        assert!(keys.generate(KeyKind::Rsa2048).await.is_ok());
    }
}
