//! Explicit presence messages from devices, as decoded by a profile.
//!
//! This is the only exception to the rule that an open connection determines presence. A connected
//! device that announces it is offline stays offline until its next announcement or connection.
//! Announcements from a closed connection are ignored, so a late will cannot undo a reconnect.

use serde::{Deserialize, Serialize};

use super::{
    Change, DisconnectReason, Evidence, Kind, Presence, Reason, Reply,
    machine::{InputContext, reply_only},
};
use crate::ids::SessionEpoch;

/// An explicit presence message. Part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    pub is_online: bool,
    /// The epoch of the device's connection, or `None` if another client relayed the message.
    #[serde(rename = "through")]
    pub connection_epoch: Option<SessionEpoch>,
}

/// Applies an announcement. A device without a connection comes online only by a heartbeat, which
/// carries a timeout.
pub(super) fn on_announcement(context: InputContext<'_>, announcement: Announcement) -> Change {
    let Some(mut update) = context
        .begin()
        .filter(|update| update.record.kind == Kind::Device)
    else {
        return reply_only(Reply::NotFound);
    };
    let record = &update.record;
    let is_connected = record.is_connected();
    if announcement
        .connection_epoch
        .is_some_and(|epoch| epoch != record.epoch || !is_connected)
    {
        return reply_only(Reply::Done);
    }

    match (record.presence, announcement.is_online) {
        (Presence::Offline, true) if is_connected => {
            update.set_presence(Presence::Online, Reason::HeardAgain, Evidence::Traffic);
        },
        (Presence::Online, false) => {
            let reason = DisconnectReason::ClientInitiated;
            if !is_connected {
                update.publish_heartbeat_end(reason);
            }
            update.set_presence(
                Presence::Offline,
                Reason::Disconnected(reason),
                Evidence::Farewell,
            );
        },
        _ => return reply_only(Reply::Done),
    }

    update.record.last_seen = Some(update.now);
    update.mark_durable();
    update.finish(Some(Reply::Done))
}
