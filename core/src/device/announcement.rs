//! Devices that say in words whether they are there, as a profile reads them.
//!
//! This is the one exception to "an open connection alone says whether its client is there": who says goodbye and keeps the
//! connection is offline until the next word or connection. Law: *a word through a connection that is over changes nothing*, so a
//! will that comes late does not undo a reconnect.

use serde::{Deserialize, Serialize};

use super::{
    Change, DisconnectReason, Evidence, Kind, Presence, Reason, Reply,
    machine::{Scene, answer},
};
use crate::ids::SessionEpoch;

/// A word about the presence of a device. It travels between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// What it says.
    pub is_online: bool,
    /// The device's own connection, unless somebody else passed it on.
    pub through: Option<SessionEpoch>,
}

/// A device without a connection comes online by a heartbeat, which also says how long that holds.
pub(super) fn heard(scene: Scene<'_>, said: Announcement) -> Change {
    let Some(mut turn) = scene.turn().filter(|turn| turn.record.kind == Kind::Device) else {
        return answer(Reply::NotFound);
    };
    let record = &turn.record;
    let is_connected = record.is_connected();
    if said
        .through
        .is_some_and(|epoch| epoch != record.epoch || !is_connected)
    {
        return answer(Reply::Done);
    }
    match (record.presence, said.is_online) {
        (Presence::Offline, true) if is_connected => {
            turn.presence(Presence::Online, Reason::HeardAgain, Evidence::Traffic);
        },
        (Presence::Online, false) => {
            let reason = DisconnectReason::ClientInitiated;
            if !is_connected {
                turn.leave(reason);
            }
            turn.presence(
                Presence::Offline,
                Reason::Disconnected(reason),
                Evidence::Farewell,
            );
        },
        _ => return answer(Reply::Done),
    }
    turn.record.last_seen = Some(turn.now);
    turn.keep();
    turn.finish(Some(Reply::Done))
}
