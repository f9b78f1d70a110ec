//! Handling of incoming packets.

use anyhow::{Result, bail};
use rustix::event::epoll::EventFlags;

use super::{
    activity::{Activity, ClientContext, Leave},
    clients::{Clients, Phase},
    clock::{Micros, NEVER, now},
    connect::connack_error_text,
    http,
    packet::{self, Packet},
    pending::PendingAck,
    streams::READ_MAX,
};
use crate::measure::{Count, Latency};

impl Clients {
    /// Handles incoming data and flushes pending output.
    pub(super) fn serve(&mut self, client: u32, flags: EventFlags) -> Result<()> {
        let mut bytes = std::mem::take(&mut self.inbound);
        let result = self.read_packets(client, flags, &mut bytes);
        self.inbound = bytes;
        result?;
        self.flush(client)
    }

    fn read_packets(&mut self, client: u32, flags: EventFlags, bytes: &mut Vec<u8>) -> Result<()> {
        let Some(socket) = &self.table[client as usize].socket else {
            return Ok(());
        };
        if !flags.intersects(EventFlags::IN | EventFlags::HUP | EventFlags::ERR) {
            return Ok(());
        }

        if self.table[client as usize].read_due == NEVER {
            self.streams.read(client, socket, bytes, READ_MAX)?;
        } else if flags.contains(EventFlags::IN) {
            let slow = self.assignment.shape.slow_readers.as_ref();
            let bytes_per_second = slow.map_or(0, |slow| slow.bytes_per_second);
            self.streams
                .read(client, socket, bytes, bytes_per_second as usize)?;
        } else {
            bail!("connection closed by the server");
        }

        let now = now();
        let mut rest = bytes.as_slice();
        if self.is_http(client) {
            if self.client_mut(client).phase == Phase::Handshaking
                && !self.streams.is_handshaking(client)
            {
                self.on_connack(client, now);
            }
            while !rest.is_empty()
                && let Some(length) = http::read(rest)?
            {
                rest = &rest[length..];
                let pending_ack = self.pending.take_any(client);
                self.record_ack(pending_ack, now);
            }
        } else {
            while let Some((packet, length)) = packet::read(rest)? {
                rest = &rest[length..];
                self.on_packet(client, &packet, now)?;
            }
        }

        self.streams.keep_partial(client, rest);
        Ok(())
    }

    fn record_ack(&mut self, pending_ack: Option<PendingAck>, now: Micros) {
        if let Some(pending_ack) = pending_ack {
            self.stats.count(Count::Acknowledged);
            self.stats
                .record_latency(Latency::Acknowledge, pending_ack.due, now);
            if let Some(activity) = self.activities.get_mut(usize::from(pending_ack.activity)) {
                activity.on_ack();
            }
        }
    }

    fn on_packet(&mut self, client: u32, packet: &Packet<'_>, now: Micros) -> Result<()> {
        match packet {
            Packet::ConnAck(0) => self.on_connack(client, now),
            Packet::ConnAck(code) => bail!("connection refused: {}", connack_error_text(*code)),
            Packet::SubAck(codes) if codes.contains(&0x80) => bail!("subscription refused"),
            Packet::SubAck(_) => self.on_ready(client, now),
            Packet::PingResp => {
                if let Some(due) = self.client_mut(client).pending_ping.take() {
                    self.stats.record_latency(Latency::Ping, due, now);
                }
            },
            Packet::PubAck(id) => {
                let pending_ack = self.pending.take(client, *id);
                self.record_ack(pending_ack, now);
            },
            Packet::Publish(message) => {
                if let Some(id) = message.id {
                    packet::write_puback(&mut self.out, id);
                }
                self.dispatch(client, now, |activity, context| {
                    activity.on_message(message, context)
                });
            },
        }
        Ok(())
    }

    /// Calls `visit` on each activity until one returns `true`.
    pub(super) fn dispatch(
        &mut self,
        client: u32,
        now: Micros,
        mut visit: impl FnMut(&mut dyn Activity, &mut ClientContext<'_>) -> bool,
    ) -> Option<Leave> {
        let http = self.assignment.shape.http.as_ref();
        let mut context = ClientContext {
            http: http.filter(|_| client != self.names.checker()),
            client,
            now,
            active_time: self.lag.active_time(now),
            names: &self.names,
            stats: &mut self.stats,
            out: &mut self.out,
            pending: &mut self.pending,
            next_packet_id: &mut self.table[client as usize].next_packet_id,
            leave: None,
        };

        let mut activities = self.activities.iter_mut();
        activities.any(|activity| visit(activity.as_mut(), &mut context));
        context.leave
    }
}
