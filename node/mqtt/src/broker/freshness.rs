//! The check that this node knows the current policies, revocations and sinks.

use umbel_actors::ports::BoxFuture;

/// Reports whether this node's copy of the catalog is current. A stale node must not accept a message: its sender may be revoked,
/// and a new sink would miss it.
pub trait CatalogLease: Send + Sync + 'static {
    /// Called for every message, so it must be cheap.
    fn is_current(&self) -> bool;
    /// Changes after each time at which the copy was not current, and is `None` during it.
    fn period(&self) -> Option<u64> {
        self.is_current().then_some(0)
    }
    /// Waits briefly until the copy is current. False if it is still stale.
    fn confirm(&self) -> BoxFuture<'_, bool>;
}
