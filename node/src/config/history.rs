//! `[history]`: what is kept of what devices send, and for how long.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    ConfigError,
    raw::{NodeRole, Raw},
    resolve::wrong,
    schema::{self, section},
    units::{Size, Span},
};

const DAY: Duration = Duration::from_hours(24);
const MIB: u64 = 1 << 20;

/// Room that the history leaves free above `storage.reserve`, at least: it looks at the disk between its writes, and the log may
/// grow meanwhile.
const HEADROOM: u64 = 64 * MIB;

section!(
    /// What this node keeps of the devices it owns: metrics, presence and events, in the folder `history` of its data.
    History {
        /// Whether it keeps any. A node without the role `shards` has none to keep.
        enabled: bool = true,
        /// How long each sample is kept after it came. Whole days are deleted, so it is up to a day longer.
        keep_raw: Span = Span(DAY.saturating_mul(7)),
        /// How long average, minimum, maximum and count of each hour are kept. Whole months are deleted.
        keep_hourly: Span = Span(DAY.saturating_mul(396)),
        /// How long timelines are kept: presence, commands, errors, and the events of streams.
        keep_events: Span = Span(DAY.saturating_mul(30)),
        /// Most that it takes on disk. Beyond, old files are deleted before their time.
        max_size: Size = Size(64 << 30),
        /// Most memory for samples that wait to be compressed; timelines may take half as much again.
        memory: Size = Size(256 * MIB),
    }
);

/// `None` if this node keeps no history.
pub(super) fn resolve(raw: &Raw) -> Result<Option<umbel_history::Config>, ConfigError> {
    let history = &raw.history;
    for (key, keep) in [
        ("history.keep_raw", history.keep_raw),
        ("history.keep_hourly", history.keep_hourly),
        ("history.keep_events", history.keep_events),
    ] {
        if keep.0 < DAY {
            let detail = "at least 1d, since whole days are deleted; `m` is minutes, and `history.enabled = false` keeps nothing";
            return Err(wrong(key, detail));
        }
    }
    for (key, size) in [
        ("history.max_size", history.max_size),
        ("history.memory", history.memory),
    ] {
        if size.0 < MIB {
            return Err(wrong(key, "at least 1MiB"));
        }
    }
    let reserve = raw.storage.reserve.0;
    let config = umbel_history::Config {
        folder: raw.node.data_dir.join("history"),
        keep_raw: history.keep_raw.0,
        keep_hourly: history.keep_hourly.0,
        keep_events: history.keep_events.0,
        bytes_max: history.max_size.0,
        free_bytes_min: reserve.saturating_add(reserve.max(HEADROOM)),
        memory_bytes_max: usize::try_from(history.memory.0).unwrap_or(usize::MAX),
    };
    let owns_devices = raw.cluster.roles.contains(&NodeRole::Shards);
    Ok((history.enabled && owns_devices).then_some(config))
}
