//! A short-lived cache that computes a result once per device scope.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::OnceCell, time::Instant};
use umbel_core::access::AccessScope;
use umbel_services::access::Scope;

const CACHE_TTL: Duration = Duration::from_secs(2);
/// Maximum number of cached scopes. Further scopes bypass the cache.
const SCOPES_MAX: usize = 256;

/// Creation time and the lazily computed value.
type Slot<T> = (Instant, Arc<OnceCell<T>>);

/// A single-flight cache keyed by device scope.
pub(super) struct Cache<T>(Mutex<BTreeMap<Option<String>, Slot<T>>>);

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> Cache<T> {
    /// Runs `compute` for only one of the concurrent callers. Errors are not cached.
    pub(super) async fn get<E>(
        &self,
        scope: &Scope,
        compute: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let cell = self.cell(scope);
        cell.get_or_try_init(|| compute).await.cloned()
    }

    fn cell(&self, scope: &Scope) -> Arc<OnceCell<T>> {
        let key = match &scope.0 {
            AccessScope::Nothing => return Arc::default(),
            AccessScope::Devices(devices) => Some(devices.to_string()),
            AccessScope::Everything => None,
        };

        let now = Instant::now();
        let mut slots = self.0.lock();
        slots.retain(|_, (created_at, _)| now.duration_since(*created_at) < CACHE_TTL);
        if slots.len() >= SCOPES_MAX && !slots.contains_key(&key) {
            return Arc::default();
        }
        Arc::clone(&slots.entry(key).or_insert_with(|| (now, Arc::default())).1)
    }
}
