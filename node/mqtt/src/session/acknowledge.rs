//! Handles the client's acknowledgments.

use umbel_core::message::Qos;

use super::{Session, reply::AckKind};
use crate::{
    broker::{AckEffect, Outcome, Pending},
    close::Close,
    outgoing::Outgoing,
    packet::{Ack, Packet},
    reason::ReasonCode,
};

impl Session {
    pub(super) fn on_puback(&mut self, ack: &Ack) -> Result<(), Close> {
        // An unknown identifier is not an error: the message may have been dropped as too large.
        self.acknowledge(|outbound| outbound.finish(ack.packet_id, Qos::AtLeastOnce))
            .map(drop)
    }

    /// Handles PUBREC. A durable session persists it before sending PUBREL, so that a restart
    /// resumes with PUBREL instead of the message.
    pub(super) fn on_pubrec(&mut self, ack: &Ack, out: &mut Outgoing) -> Result<(), Close> {
        let id = ack.packet_id;
        if ack.reason.is_error() {
            // An error code ends the delivery (MQTT-4.3.3-4).
            return self
                .acknowledge(|outbound| outbound.finish(id, Qos::ExactlyOnce))
                .map(drop);
        }

        match self.acknowledge(|outbound| outbound.receive(id))? {
            AckEffect::Received(sequence) => {
                let commit = if self.mailbox.is_proxy() {
                    self.connections
                        .persist_pubrec(&self.mailbox, self.epoch, sequence)
                } else {
                    Pending::Ready(Outcome::Done)
                };
                self.reply(AckKind::PubRel(id, sequence), commit, out)
            },
            AckEffect::Duplicate | AckEffect::Finished(_) => {
                self.reply_with_packet(Packet::PubRel(Ack::new(id, ReasonCode::Success)), out);
                Ok(())
            },
            AckEffect::Unknown => {
                let not_found_ack = Ack::new(id, ReasonCode::PacketIdentifierNotFound);
                self.reply_with_packet(Packet::PubRel(not_found_ack), out);
                Ok(())
            },
        }
    }

    pub(super) fn on_pubcomp(&mut self, ack: &Ack) -> Result<(), Close> {
        self.acknowledge(|outbound| outbound.complete(ack.packet_id))
            .map(drop)
    }

    /// Applies an acknowledgment, and forwards a completed delivery to the durable session.
    fn acknowledge(
        &self,
        apply: impl FnOnce(&mut crate::broker::Outbound) -> AckEffect,
    ) -> Result<AckEffect, Close> {
        let mut state = self.state()?;
        let Some(outbound) = state.outbound_if_any() else {
            return Ok(AckEffect::Unknown);
        };

        let effect = apply(outbound);
        let backups = outbound.take_returned();
        state.shrink_if_idle();
        self.mailbox.update_busy(&state);
        drop(state);

        self.connections.routing.release_backups(backups);
        if let AckEffect::Finished(sequence) = effect
            && self.mailbox.is_proxy()
        {
            self.connections
                .forward_ack(&self.mailbox, self.epoch, sequence);
        }
        Ok(effect)
    }
}
