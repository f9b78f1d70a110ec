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
            speaker,
            generation,
            before,
            sent,
            items,
        } = push;
        let window = self.connected.get(&speaker.client);
        let Some(window) = window.filter(|window| window.is_proxy()) else {
            return self.reject_push(from, speaker);
        };
        let Some(mut state) = window.lock_as(speaker.epoch) else {
            return self.reject_push(from, speaker);
        };
        let Some(link) = state
            .link
            .as_mut()
            .filter(|link| link.generation == generation)
        else {
            return; // The push belongs to an obsolete attempt.
        };
        if link.received != before {
            // A push was lost. Reattaching makes the owner resend it.
            link.way = LinkState::Lost;
            drop(state);
            return self.reattach(&window, speaker.epoch);
        }
        link.received += items.len() as u64;
        link.sent = Some(sent);
        let mut times = link.push_times;
        let outbound = state.outbound();
        outbound.set_sent(sent);
        let mut dropped = 0;
        for delivery in items.into_iter().map(Delivery::from) {
            if self.common.record_push(
                &speaker.client,
                speaker.epoch,
                generation,
                &mut times,
                &delivery,
            ) {
                dropped += outbound.accept_pushed(delivery, &self.common.bounds);
            }
        }
        outbound.report_evicted(&speaker.client, &self.common.resends);
        if let Some(link) = &mut state.link {
            link.push_times = times;
        }
        state.wake();
        drop(state);
        metrics::dropped(DropReason::QueueFull, dropped);
    }

    /// Sends a detach to an owner that pushed to a closed connection.
    fn reject_push(&self, from: NodeId, speaker: ConnectionRef) {
        let is_newer = self
            .connected
            .get(&speaker.client)
            .is_some_and(|known| known.epoch() > speaker.epoch);
        if !is_newer {
            drop(
                self.sessions
                    .notify_peer(from, SessionNotification::Detach(speaker, None)),
            );
        }
    }

    /// Forwards a client's acknowledgment to the session owner.
    pub(crate) fn acknowledged(
        self: &Arc<Self>,
        window: &Arc<Mailbox>,
        epoch: SessionEpoch,
        sequence: u64,
    ) {
        let Some(mut state) = window.lock_as(epoch) else {
            return;
        };
        let Some(link) = state.link.as_mut() else {
            return;
        };
        if link.way != LinkState::Open {
            link.late.push(sequence);
            return;
        }
        link.acked += 1;
        let acked = Acked {
            speaker: ConnectionRef {
                client: window.client().clone(),
                epoch,
            },
            generation: link.generation,
            sequences: vec![sequence],
        };
        let (node, home) = (link.node, link.home.clone());
        drop(state);
        match home {
            Some(home) => self.sessions.apply_acks(&home, &acked),
            None => self.queue_acks(node, acked),
        }
    }

    /// Queues acknowledgments, so that those of many clients share one notification.
    pub(super) fn queue_acks(self: &Arc<Self>, node: NodeId, acked: Acked) {
        {
            let mut waiting = self.windows.acked.lock();
            let waiting = waiting.entry(node).or_default();
            match waiting.last_mut() {
                Some(last)
                    if last.speaker == acked.speaker && last.generation == acked.generation =>
                {
                    last.sequences.extend(acked.sequences);
                },
                _ => waiting.push(acked),
            }
        }
        if self.windows.is_telling.swap(true, Ordering::AcqRel) {
            return;
        }
        let connections = Arc::clone(self);
        tokio::spawn(async move {
            tokio::task::yield_now().await;
            connections
                .windows
                .is_telling
                .store(false, Ordering::Release);
            connections.flush_acks();
        });
    }

    fn flush_acks(&self) {
        let waiting = std::mem::take(&mut *self.windows.acked.lock());
        for (node, mut acked) in waiting {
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
        window: &Mailbox,
        epoch: SessionEpoch,
        left: &mut DetachedConnection,
    ) {
        let Some(link) = left.link.take() else {
            return;
        };
        if let Some(home) = link.home {
            self.sessions.detach_proxy(&home, epoch, Some(left.sent));
            return;
        }
        let speaker = ConnectionRef {
            client: window.client().clone(),
            epoch,
        };
        // Flush first: a detached session accepts no acknowledgments.
        self.flush_acks();
        // If this is lost, the owner finds out on its next push.
        drop(self.sessions.notify_peer(
            link.node,
            SessionNotification::Detach(speaker, Some(left.sent)),
        ));
    }

    /// Evicts a connection that the session owner reports as superseded.
    pub(crate) fn on_proxy_superseded(&self, speaker: &ConnectionRef) {
        let window = self.connected.get(&speaker.client);
        if let Some(window) = window.filter(|window| window.is_proxy()) {
            window.evict(speaker.epoch, Eviction::TAKEN_OVER);
        }
    }
}
