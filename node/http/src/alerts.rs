//! What the API asks of whoever sends notifications.

use umbel_core::{alert::Delivery, catalog::Name};

use crate::port::BoxFuture;

/// Sends through channels.
pub trait Channels: Send + Sync + 'static {
    /// Sends a message that says that it is a test, once and from this node; `None` if there is no such channel.
    fn test<'a>(&'a self, channel: &'a Name) -> BoxFuture<'a, Option<Delivery>>;
}
