//! The identity of a message in its queue rows. With it, the next owner of a shard recognizes the retry
//! of a message that the previous owner committed without responding.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use umbel_core::{
    ids::{ClientId, NodeId},
    message::Message,
    time::Timestamp,
};

use super::peers::routes::MessageId;

/// Rows per shard that a new owner remembers. Only the newest ones can still be retried.
const ROWS_MAX: usize = 8_192;

/// Part of the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// Orders origins by age, and keeps them unique if a restored cluster reuses the other fields.
    received_at: Timestamp,
    gateway: NodeId,
    id: MessageId,
}

impl Origin {
    pub(crate) const fn new(message: &Message, gateway: NodeId, id: MessageId) -> Self {
        Self {
            received_at: message.received_at,
            gateway,
            id,
        }
    }
}

/// The newest queue rows that this node found when it loaded a shard.
#[derive(Debug, Default)]
pub(crate) struct InheritedRows(BTreeSet<(Origin, ClientId)>);

impl InheritedRows {
    pub(crate) fn insert(&mut self, origin: Origin, client: &ClientId) {
        self.0.insert((origin, client.clone()));
        if self.0.len() > ROWS_MAX {
            self.0.pop_first();
        }
    }

    pub(crate) fn contains(&self, origin: Origin, client: &ClientId) -> bool {
        self.0.last().is_some_and(|(newest, _)| origin <= *newest)
            && self.0.contains(&(origin, client.clone()))
    }
}
