//! `[changes]`: retention of the change log.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use umbel_actors::changes::ChangeLogConfig;

use super::{
    ConfigError,
    raw::Raw,
    resolve::invalid_value,
    schema::{self, section},
    units::{Size, Span},
    volume::volume_bytes,
};

const BYTES_MIN: u64 = 1 << 20;
const HISTORY_ENTRIES_MAX: usize = 100;

section!(
    /// The [change log](changes.md) of shadows, presence and the registry. Use the same values on all nodes.
    Changes {
        /// Whether shard owners record changes. Without the log, there is no change feed, and a failover can lose messages for
        /// sinks and rules.
        enabled: bool = true,
        /// Maximum age of a change.
        keep: Span = Span(Duration::from_hours(24)),
        /// Maximum size of the records of all shards. The largest logs shrink first. A replica stores them in its state and in
        /// its snapshot. Default: 2% of the volume, and at most 256 MiB.
        max_size: Option<Size> = None,
        /// Number of changes in the [history](shadows.md#history-and-undo) of each shadow, at most 100. 0 records no history.
        /// Also applies if the log is disabled.
        history_entries: usize = 20,
    }
);

pub(super) fn resolve(raw: &Raw) -> Result<ChangeLogConfig, ConfigError> {
    let changes = &raw.changes;
    if changes.keep.0 < Duration::from_secs(1) {
        return Err(invalid_value(
            "changes.keep",
            "at least 1s; `changes.enabled = false` turns the log off",
        ));
    }
    if changes.history_entries > HISTORY_ENTRIES_MAX {
        return Err(invalid_value("changes.history_entries", "at most 100"));
    }

    let bytes_max = match changes.max_size {
        Some(Size(..BYTES_MIN)) => return Err(invalid_value("changes.max_size", "at least 1MiB")),
        Some(Size(bytes)) => bytes,
        None => (volume_bytes(&raw.node.data_dir) / 50)
            .clamp(BYTES_MIN, ChangeLogConfig::default().bytes_max),
    };
    Ok(ChangeLogConfig {
        is_enabled: changes.enabled,
        retention: changes.keep.0,
        bytes_max,
        history_entries: changes.history_entries,
    })
}
