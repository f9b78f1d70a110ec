//! The share of the retained store that each client uses on this node.

use std::collections::BTreeMap;

use umbel_core::{
    ids::ClientId,
    message::Message,
    quota::{Quota, TRUSTED_PUBLISHER, TrustedNames},
    topic::device_scope,
};

/// The reason why a retained message was not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetainQuotaError {
    /// The store of the node is full.
    Node,
    /// The message's holder has reached this quota, which has this value.
    Client(Quota, u64),
}

/// A number of retained messages and their size.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Amount {
    pub(crate) messages: usize,
    pub(crate) bytes: u64,
}

/// The client whose quota a retained message uses: its publisher. HTTP callers publish under a reserved ID, so their
/// messages count for the device that owns the topic, if there is one.
pub(super) fn quota_holder(message: &Message) -> Option<ClientId> {
    match &message.publisher {
        Some(client) if !client.as_str().starts_with('$') => Some(client.clone()),
        internal_publisher => device_scope(&message.topic)
            .map(ClientId::from)
            .or_else(|| internal_publisher.clone()),
    }
}

pub(super) fn is_trusted(message: &Message, trusted: &TrustedNames) -> bool {
    let publisher = message.publisher.as_ref().map(ClientId::as_str);
    publisher.is_some_and(|client| client == TRUSTED_PUBLISHER || trusted.contains(client))
}

/// Usage by holder. Holders without messages have no entry.
#[derive(Debug, Default)]
pub(super) struct Usage(BTreeMap<ClientId, Amount>);

impl Usage {
    /// Counts a message. Returns the stored ID, so that all messages of a client share one allocation.
    pub(super) fn add(&mut self, client: ClientId, bytes: u64) -> ClientId {
        let entry = self.0.entry(client);
        let client = entry.key().clone();
        let used = entry.or_default();
        used.messages += 1;
        used.bytes += bytes;
        client
    }

    pub(super) fn remove(&mut self, client: &ClientId, bytes: u64) {
        if let Some(used) = self.0.get_mut(client) {
            used.messages -= 1;
            used.bytes -= bytes;
            if used.messages == 0 {
                self.0.remove(client);
            }
        }
    }

    pub(super) fn has(&self, client: &ClientId) -> bool {
        self.0.contains_key(client)
    }

    /// Checks a message of `bytes` that replaces one of the same holder with the size `replaced_bytes`, or none. A holder above its
    /// quota can still replace a message with one that is not larger.
    pub(super) fn admit(
        &self,
        client: &ClientId,
        bytes: u64,
        replaced_bytes: Option<u64>,
        quota: Amount,
    ) -> Result<(), RetainQuotaError> {
        let used = self.0.get(client).copied().unwrap_or_default();
        if replaced_bytes.is_none() && used.messages >= quota.messages {
            return Err(RetainQuotaError::Client(
                Quota::RetainedMessages,
                quota.messages as u64,
            ));
        }
        if used.bytes - replaced_bytes.unwrap_or(0) + bytes > quota.bytes.max(used.bytes) {
            return Err(RetainQuotaError::Client(Quota::RetainedBytes, quota.bytes));
        }
        Ok(())
    }
}
