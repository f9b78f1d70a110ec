//! An answer that is worked out once for all whose right reaches equally far, and kept for a moment.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::OnceCell, time::Instant};
use umbel_core::access::Reach;
use umbel_services::access::Scope;

const KEPT_FOR: Duration = Duration::from_secs(2);
/// Different rights that are remembered at once; whoever has yet another one is answered without.
const SCOPES_MAX: usize = 256;

/// When it was first asked for, and the answer once there is one.
type Slot<T> = (Instant, Arc<OnceCell<T>>);

/// See the module.
pub(super) struct Cache<T>(Mutex<BTreeMap<Option<String>, Slot<T>>>);

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> Cache<T> {
    /// Of those who ask at once, one runs `work`. A failure is not kept.
    pub(super) async fn get<E>(
        &self,
        scope: &Scope,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let cell = self.cell(scope);
        cell.get_or_try_init(|| work).await.cloned()
    }

    fn cell(&self, scope: &Scope) -> Arc<OnceCell<T>> {
        let key = match &scope.0 {
            Reach::Nothing => return Arc::default(),
            Reach::Devices(devices) => Some(devices.to_string()),
            Reach::Everything => None,
        };
        let now = Instant::now();
        let mut slots = self.0.lock();
        slots.retain(|_, (since, _)| now.duration_since(*since) < KEPT_FOR);
        if slots.len() >= SCOPES_MAX && !slots.contains_key(&key) {
            return Arc::default();
        }
        Arc::clone(&slots.entry(key).or_insert_with(|| (now, Arc::default())).1)
    }
}
