//! Operations of a shard owner that the request handlers share.

use std::sync::Arc;

use umbel_core::{
    device::{Disconnect, Input, Kind},
    ids::{ClientId, DeviceId, NodeId, SessionEpoch, ShardId},
    shadow,
};

use super::LocalFleet;
use crate::{
    bookkeeping::incarnations::Incarnation,
    device::{Work, publish::PendingPublishes},
    metrics::{self, CommandKind},
    model::{DeviceView, Refused},
    shard::Shard,
};

/// Clients processed concurrently for one bulk request. They share a log entry.
const BULK_CONCURRENCY: usize = 64;

impl LocalFleet {
    /// Records a disconnect. Does not retry, because the gateway resends it until it is recorded.
    pub(crate) async fn record_disconnect(
        &self,
        client: &ClientId,
        disconnect: Disconnect,
    ) -> Result<(), Refused> {
        let work = Work::Input(Box::new(Input::Disconnect(disconnect)));
        let reply = self.call_actor(client, CommandKind::Disconnect, work, None);
        reply.await.map(|_reply| ())
    }

    /// Records many disconnects in shared log entries. Returns the clients that succeeded.
    pub(crate) async fn record_disconnects(
        &self,
        shard: ShardId,
        disconnects: Vec<(ClientId, Disconnect)>,
    ) -> Vec<ClientId> {
        let commands = disconnects.into_iter().map(|(client, disconnect)| {
            let work = Work::Input(Box::new(Input::Disconnect(disconnect)));
            (client, work)
        });
        self.send_all(shard, commands).await
    }

    /// Checks connects that a gateway abandoned. Returns the clients that are resolved.
    pub(crate) async fn review_connects(
        &self,
        shard: ShardId,
        gateway: NodeId,
        clients: Vec<ClientId>,
    ) -> Vec<ClientId> {
        let commands = clients
            .into_iter()
            .map(|client| (client, Work::Review(gateway)));
        self.send_all(shard, commands).await
    }

    /// Sends work to many clients of one shard in batches. Returns the clients that succeeded.
    async fn send_all(
        &self,
        shard: ShardId,
        mut commands: impl ExactSizeIterator<Item = (ClientId, Work)>,
    ) -> Vec<ClientId> {
        let mut recorded_clients = Vec::with_capacity(commands.len());
        let mut pending_replies = Vec::with_capacity(BULK_CONCURRENCY.min(commands.len()));
        while commands.len() > 0 {
            for (client, work) in commands.by_ref().take(BULK_CONCURRENCY) {
                let client_shard = self.shard(&client);
                if client_shard.id == shard
                    && let Ok(reply) = client_shard.send(&client, CommandKind::Disconnect, work)
                {
                    pending_replies.push((client, reply));
                }
            }

            for (client, reply) in pending_replies.drain(..) {
                if reply.await.is_ok_and(|reply| reply.is_ok()) {
                    recorded_clients.push(client);
                }
            }
        }
        recorded_clients
    }

    /// Marks a connection as lost. Its client is stale until it reconnects or its grace period
    /// ends.
    pub(crate) async fn mark_connection_lost(
        &self,
        client: &ClientId,
        epoch: SessionEpoch,
    ) -> Result<(), Refused> {
        let work = Work::Input(Box::new(Input::GatewayLost { epoch }));
        let reply = self.call_actor(client, CommandKind::Disconnect, work, None);
        reply.await.map(|_reply| ())
    }

    /// Stores an error message in a client's record. Best effort.
    pub(crate) fn record_error(&self, client: &ClientId, message: String) {
        let work = Work::Input(Box::new(Input::Failed { message }));
        drop(self.shard(client).send(client, CommandKind::Timer, work));
    }

    /// Updates last-seen times from a gateway's report, given as milliseconds ago.
    pub(crate) fn record_activity(&self, clients: Vec<(ClientId, u32)>) {
        let now = self.common.clock.tick();
        for (client, age_millis) in clients {
            if let Some(slot) = self.shard(&client).find(&client) {
                let active_at = now.millis().saturating_sub(age_millis.into());
                slot.merge_activity(umbel_core::time::Tick::from_millis(active_at));
            }
        }
    }

    /// Reads a shadow from storage, bypassing the actor and any in-flight change.
    pub(super) async fn stored_shadow(
        &self,
        device: &DeviceId,
        request: &shadow::Request,
    ) -> Result<shadow::Reply, Refused> {
        let client = ClientId::from(device.clone());
        let shard = self.shard(&client);
        let term = shard.term_for(&client)?;

        let current = shard.rows().shadow(&client, &request.shadow)?;
        let common = &self.common;
        let now = self.common.clock.wall();
        let limits = shard.shadow_limits(&client, &request.shadow)?;
        let outcome = shadow::handle(device, &current, request, now, &limits);
        shard.ensure_term_for(&client, term)?;

        metrics::count_shadow(request.verb, &outcome.reply);
        let mut publishes = PendingPublishes::default();
        for message in outcome.messages {
            publishes.publish(common, message);
        }
        publishes.wait_delivered(shard, &client).await;
        Ok(outcome.reply)
    }

    /// Reads a shadow from the local replica. The result may be stale.
    pub(crate) fn stale_read(
        &self,
        device: &DeviceId,
        request: &shadow::Request,
    ) -> Result<shadow::Reply, Refused> {
        let client = ClientId::from(device.clone());
        let shard = self.shard(&client);
        if !self.common.ledger.hosts(shard.id) || request.verb != shadow::Verb::Get {
            return Err(Refused::NotOwner);
        }

        let current = shard.rows().shadow(&client, &request.shadow)?;
        let now = self.common.clock.wall();
        let limits = &self.common.config.rules.shadow_limits;
        Ok(shadow::handle(device, &current, request, now, limits).reply)
    }

    /// Returns the node that may hold the client's connection, if this node owns the client.
    pub(crate) fn gateway_of(&self, client: &ClientId) -> Option<NodeId> {
        let shard = self.shard(client);
        if shard.term_for(client).is_err() {
            // The broker routes messages before the recovery has reached this client.
            shard.owned_term().ok()?;
            return Some(Incarnation::from_record(&shard.rows().device(client).ok()??)?.node);
        }
        let slot = shard.find(client)?;
        Some(
            self.common
                .incarnations
                .resolve(slot.incarnation_id())?
                .node,
        )
    }

    /// The epoch of a client's last connection, if this node owns the client and knows it.
    pub(crate) fn current_epoch(&self, client: &ClientId) -> Option<SessionEpoch> {
        let view = self.client_view(client).ok()??;
        Some(view.record.epoch)
    }

    /// The epoch of a client's session, if this node owns the client. Does not wait for the recovery.
    pub fn session_epoch(&self, client: &ClientId) -> Option<SessionEpoch> {
        let shard = self.shard(client);
        shard.owned_term().ok()?;
        Some(shard.rows().device(client).ok()??.session?.epoch)
    }

    /// Returns the given shards, if this node owns all of them.
    pub(crate) fn require_owned_shards(
        &self,
        shards: &[ShardId],
    ) -> Result<Vec<Arc<Shard>>, Refused> {
        shards
            .iter()
            .map(|id| {
                let shard = self.shard_by_id(*id).ok_or(Refused::NotOwner)?;
                shard.term()?;
                Ok(shard)
            })
            .collect()
    }

    /// Runs a bulk read on a blocking thread, and checks that this node owned all the shards
    /// throughout.
    pub(crate) async fn read_all<T: Send + 'static>(
        &self,
        shards: &[ShardId],
        read: impl FnOnce(&[Arc<Shard>]) -> Result<T, Refused> + Send + 'static,
    ) -> Result<T, Refused> {
        let shards = self.require_owned_shards(shards)?;
        let read = move || {
            let terms: Vec<_> = shards.iter().map(|shard| shard.term()).collect();
            let value = read(&shards)?;
            for (shard, term) in shards.iter().zip(terms) {
                shard.ensure_term(term?)?;
            }
            Ok(value)
        };

        let read = umbel_storage::spawn_blocking(read).await;
        read.unwrap_or(Err(Refused::Stopping))
    }

    pub(crate) fn shard_ids(&self) -> Vec<ShardId> {
        self.shards.iter().map(|shard| shard.id).collect()
    }

    pub(crate) fn shard_by_id(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.shards.get(usize::from(shard.0)).map(Arc::clone)
    }
}

pub(crate) fn is_device(view: &DeviceView) -> bool {
    view.record.kind == Kind::Device
}
