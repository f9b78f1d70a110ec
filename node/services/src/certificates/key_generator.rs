//! Keys for devices that have none. RSA keys take a processor for long, so they are made beside everything else, a few at a time.

use tokio::{sync::Semaphore, task::spawn_blocking};
use umbel_actors::Refused;
use umbel_core::certificates::KeyKind;
use umbel_pki::NewKey;

use super::issuance::Unsigned;

/// RSA keys that are made at the same time: the node has other work for its processors.
const AT_ONCE: usize = 2;
/// Devices that wait for an RSA key, or get theirs: whoever came later would have given up before it is made.
const WAITING_MAX: usize = 32;

/// See the module.
pub(crate) struct KeyMaker {
    /// Who may wait.
    places: Semaphore,
    /// Who is served.
    turns: Semaphore,
}

impl Default for KeyMaker {
    fn default() -> Self {
        Self {
            places: Semaphore::new(WAITING_MAX),
            turns: Semaphore::new(AT_ONCE),
        }
    }
}

impl KeyMaker {
    /// Makes a key. With too many before it, it is busy at once.
    pub(crate) async fn make(&self, kind: KeyKind) -> Result<NewKey, Unsigned> {
        if kind != KeyKind::Rsa2048 {
            return NewKey::make(kind).map_err(|error| Unsigned::Failed(error.to_string()));
        }
        let Ok(_place) = self.places.try_acquire() else {
            tracing::debug!(
                waiting = WAITING_MAX,
                "too many RSA key requests are waiting"
            );
            return Err(Refused::Overloaded.into());
        };
        let _turn = self.turns.acquire().await;
        let made = spawn_blocking(move || NewKey::make(kind)).await;
        let made = made.map_err(|panic| Unsigned::Failed(panic.to_string()))?;
        made.map_err(|error| Unsigned::Failed(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn whoever_would_wait_too_long_for_an_rsa_key_hears_it_at_once() {
        let keys = KeyMaker::default();
        let all = keys.places.acquire_many(32).await.unwrap();
        let refused = keys.make(KeyKind::Rsa2048).await.err();
        assert_eq!(refused, Some(Unsigned::Unwritten(Refused::Overloaded)));
        assert!(keys.make(KeyKind::P384).await.is_ok(), "that is no work");
        drop(all);
        assert!(keys.make(KeyKind::Rsa2048).await.is_ok());
    }
}
