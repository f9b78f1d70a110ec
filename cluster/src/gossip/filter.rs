//! Filters incoming messages before foca sees them.
//!
//! A node that returns from a partition gossips that all others are dead. In a measurement,
//! isolating one of five nodes for 20 seconds made all five renew and caused 15 false events. Down
//! reports from a node that appeared recently are therefore dropped. If it considers *this* node
//! dead, it sends a separate message, which is still handled.

use std::{collections::BTreeMap, time::Duration};

use bytes::{Buf, BufMut};
use foca::{Codec, Message, State};
use umbel_core::ids::NodeId;
use umbel_storage::nodes::Boot;

use super::{encryption::PacketError, identity::Identity, wire::FocaCodec};

/// Maximum number of members. Only key holders can add members, so this guards against bugs.
pub(super) const MEMBERS_MAX: usize = 1024;

/// Tracks when each node appeared, to filter its down reports.
pub(super) struct UpdateFilter {
    settle_time: Duration,
    appeared_at: BTreeMap<NodeId, Duration>,
}

/// A filtered message.
pub(super) struct FilteredMessage {
    pub(super) message: Vec<u8>,
    /// Down reports were removed.
    pub(super) has_dropped_reports: bool,
}

impl UpdateFilter {
    pub(super) fn new(settle_time: Duration) -> Self {
        Self {
            settle_time,
            appeared_at: BTreeMap::new(),
        }
    }

    /// Records that a member came up.
    pub(super) fn record_appearance(&mut self, node: NodeId, now: Duration) {
        let settle_time = self.settle_time;
        self.appeared_at.retain(|_, at| now < *at + settle_time);
        self.appeared_at.insert(node, now);
    }

    /// Removes untrusted updates from a message.
    pub(super) fn filter<'m>(
        &self,
        message: &[u8],
        sender: (NodeId, Boot),
        members: impl Iterator<Item = &'m foca::Member<Identity>>,
        now: Duration,
    ) -> Result<FilteredMessage, PacketError> {
        let to_content_error = |_error| PacketError::Content;
        let mut rest = message;
        let header = FocaCodec
            .decode_header(&mut rest)
            .map_err(to_content_error)?;
        if (header.src.node, header.src.boot) != sender || header.message == Message::Broadcast {
            return Err(PacketError::Content);
        }

        let header_bytes = message
            .get(..message.len() - rest.len())
            .ok_or(PacketError::Content)?;
        if rest.is_empty() {
            return Ok(FilteredMessage {
                message: header_bytes.to_vec(),
                has_dropped_reports: false,
            });
        }

        let liveness: BTreeMap<NodeId, bool> = members
            .map(|member| (member.id().node, member.state() != State::Down))
            .collect();
        let appeared_at = self.appeared_at.get(&sender.0);
        let is_settled = liveness.get(&sender.0).is_some_and(|alive| *alive)
            && appeared_at.is_none_or(|at| now >= *at + self.settle_time);

        let mut updates = Vec::new();
        let mut has_dropped_reports = false;
        let mut update_count = 0_u16;
        if rest.len() < 2 {
            return Err(PacketError::Content);
        }
        for _ in 0..rest.get_u16() {
            let update = FocaCodec
                .decode_member(&mut rest)
                .map_err(to_content_error)?;
            let is_down_report = update.state() == State::Down && update.id().node != sender.0;
            let is_new = !liveness.contains_key(&update.id().node);
            if is_down_report && !is_settled {
                has_dropped_reports = true;
            } else if !is_new || liveness.len() < MEMBERS_MAX {
                FocaCodec
                    .encode_member(&update, &mut updates)
                    .map_err(to_content_error)?;
                update_count += 1;
            }
        }
        if !rest.is_empty() {
            return Err(PacketError::Content);
        }

        let mut message = header_bytes.to_vec();
        message.put_u16(update_count);
        message.append(&mut updates);
        Ok(FilteredMessage {
            message,
            has_dropped_reports,
        })
    }
}
