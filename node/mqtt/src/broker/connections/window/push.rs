//! Receives pushes from session owners and forwards acknowledgments to them.

use std::sync::{Arc, atomic::Ordering};

use umbel_core::ids::{NodeId, SessionEpoch};

use super::LinkState;
use crate::broker::{
    connections::Connections,
    delivery::Delivery,
    mailbox::{DetachedConnection, Eviction, Mailbox},
    metrics::{self, DropReason},
    peers::home::{Acked, ConnectionRef, Push, SessionNotification},
};

/// Maximum number of acknowledgment entries per notification.
const ACKED_MAX: usize = 500;

impl Connections {
    /// Handles messages pushed by a remote session owner.
    pub(crate) fn on_push(self: &Arc<Self>, from: NodeId, push: Push) {
        let Push {
            connection,
            generation,
            pushed_before,
            sent_before,
            items,
        } = push;

        let proxy = self.connected.get(&connection.client);
        let Some(proxy) = proxy.filter(|proxy| proxy.is_proxy()) else {
            return self.reject_push(from, connection);
        };
        let Some(mut state) = proxy.lock_as(connection.epoch) else {
            return self.reject_push(from, connection);
        };
        let Some(link) = state
            .link
            .as_mut()
            .filter(|link| link.generation == generation)
        else {
            return; // The push belongs to an obsolete attempt.
        };

        if link.received_count != pushed_before {
            // A push was lost. Reattaching makes the owner resend it.
            link.state = LinkState::Lost;
            drop(state);
            return self.reattach(&proxy, connection.epoch);
        }

        link.received_count += items.len() as u64;
        link.sent_before = Some(sent_before);
        let mut push_times = link.push_times;
        let outbound = state.outbound();
        outbound.set_sent_before(sent_before);
        let mut dropped = 0;
        for delivery in items.into_iter().map(Delivery::from) {
            if self.common.record_push(
                &connection.client,
                connection.epoch,
                generation,
                &mut push_times,
                &delivery,
            ) {
                dropped += outbound.accept_pushed(delivery, &self.common.queue_limits);
            }
        }

        outbound.report_evicted(&connection.client, &self.common.resends);
        if let Some(link) = &mut state.link {
            link.push_times = push_times;
        }
        state.wake();
        drop(state);
        metrics::dropped(DropReason::QueueFull, dropped);
    }

    /// Sends a detach to an owner that pushed to a closed connection.
    fn reject_push(&self, from: NodeId, connection: ConnectionRef) {
        let has_newer_connection = self
            .connected
            .get(&connection.client)
            .is_some_and(|mailbox| mailbox.epoch() > connection.epoch);
        if !has_newer_connection {
            drop(
                self.sessions
                    .notify_peer(from, SessionNotification::Detach(connection, None)),
            );
        }
    }

    /// Forwards a client's acknowledgment to the session owner.
    pub(crate) fn forward_ack(
        self: &Arc<Self>,
        proxy: &Arc<Mailbox>,
        epoch: SessionEpoch,
        sequence: u64,
    ) {
        let Some(mut state) = proxy.lock_as(epoch) else {
            return;
        };
        let Some(link) = state.link.as_mut() else {
            return;
        };
        if link.state != LinkState::Open {
            link.late_acks.push(sequence);
            return;
        }

        link.acked_count += 1;
        let acked = Acked {
            connection: ConnectionRef {
                client: proxy.client().clone(),
                epoch,
            },
            generation: link.generation,
            sequences: vec![sequence],
        };
        let node = link.owner_node;
        let session = link.local_session.clone();
        drop(state);

        match session {
            Some(session) => self.sessions.apply_acks(&session, &acked),
            None => self.queue_acks(node, acked),
        }
    }

    /// Queues acknowledgments, so that those of many clients share one notification.
    pub(super) fn queue_acks(self: &Arc<Self>, node: NodeId, acked: Acked) {
        {
            let mut pending = self.proxies.pending_acks.lock();
            let pending = pending.entry(node).or_default();
            match pending.last_mut() {
                Some(last)
                    if last.connection == acked.connection
                        && last.generation == acked.generation =>
                {
                    last.sequences.extend(acked.sequences);
                },
                _ => pending.push(acked),
            }
        }

        if self.proxies.is_flush_scheduled.swap(true, Ordering::AcqRel) {
            return;
        }
        let connections = Arc::clone(self);
        tokio::spawn(async move {
            tokio::task::yield_now().await;
            connections
                .proxies
                .is_flush_scheduled
                .store(false, Ordering::Release);
            connections.flush_acks();
        });
    }

    fn flush_acks(&self) {
        let pending = std::mem::take(&mut *self.proxies.pending_acks.lock());
        for (node, mut acked) in pending {
            while !acked.is_empty() {
                let rest = acked.split_off(acked.len().min(ACKED_MAX));
                // Reconciliation detects lost acknowledgments.
                if let Err(error) = self
                    .sessions
                    .notify_peer(node, SessionNotification::Acked(acked))
                {
                    tracing::debug!(%error, "cannot forward acknowledgements yet");
                    break;
                }
                acked = rest;
            }
        }
    }

    /// Detaches the proxy of a closed connection from its durable session.
    pub(crate) fn close_link(
        &self,
        proxy: &Mailbox,
        epoch: SessionEpoch,
        detached: &mut DetachedConnection,
    ) {
        let Some(link) = detached.link.take() else {
            return;
        };
        if let Some(session) = link.local_session {
            self.sessions
                .detach_proxy(&session, epoch, Some(detached.highest_sent));
            return;
        }

        let connection = ConnectionRef {
            client: proxy.client().clone(),
            epoch,
        };
        // Flush first: a detached session accepts no acknowledgments.
        self.flush_acks();
        // If this is lost, the owner finds out on its next push.
        drop(self.sessions.notify_peer(
            link.owner_node,
            SessionNotification::Detach(connection, Some(detached.highest_sent)),
        ));
    }

    /// Evicts a connection that the session owner reports as superseded.
    pub(crate) fn on_proxy_superseded(&self, connection: &ConnectionRef) {
        let proxy = self.connected.get(&connection.client);
        if let Some(proxy) = proxy.filter(|proxy| proxy.is_proxy()) {
            proxy.evict(connection.epoch, Eviction::TAKEN_OVER);
        }
    }
}
