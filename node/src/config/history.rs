//! `[history]`: storage and retention of device data.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use umbel_services::history::HistorySettings;

use super::{
    ConfigError,
    clickhouse::ClickHouse,
    raw::{NodeRole, Raw},
    resolve::invalid_value,
    schema::{self, choices, section},
    units::{Size, Span},
};

const DAY: Duration = Duration::from_hours(24);
const MIB: u64 = 1 << 20;

/// Minimum space that the history leaves free above `storage.reserve`. It checks the disk only
/// between writes, and the log may grow meanwhile.
const HEADROOM: u64 = 64 * MIB;

choices! {
    /// The store for new history.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub(super) enum Backend {
        /// Files in the data directory of each node.
        Embedded,
        /// The servers in `[history.clickhouse]`.
        Clickhouse,
    }
}

choices! {
    /// The handling of reports while ClickHouse is unavailable.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub(super) enum WhenUnavailable {
        /// The node stores reports on its disk and acknowledges them. They are lost if that disk fails before ClickHouse is back.
        Spool,
        /// The node rejects reports, and devices must resend them.
        Reject,
    }
}

section!(
    /// History of the metrics, presence and events of the devices that this node owns. The embedded store is the folder
    /// `history` in the data directory.
    History {
        /// Whether the node records history. A node without the `shards` role has none to record.
        enabled: bool = true,
        /// The store for new history. Existing history stays readable. `max_size`, `memory` and `archive` apply only to the
        /// embedded store.
        backend: Backend = Backend::Embedded,
        /// The handling of reports while ClickHouse is unavailable.
        when_unavailable: WhenUnavailable = WhenUnavailable::Spool,
        /// Retention of raw samples, counted from their arrival. Umbel deletes whole days, so a sample can stay up to a day
        /// longer.
        keep_raw: Span = Span(DAY.saturating_mul(7)),
        /// Retention of the hourly average, minimum, maximum and count. Umbel deletes whole months.
        keep_hourly: Span = Span(DAY.saturating_mul(396)),
        /// Retention of timelines: presence, commands, errors and stream events.
        keep_events: Span = Span(DAY.saturating_mul(30)),
        /// Maximum disk space. Above this size, the node deletes old files before their retention ends. Default: half of the
        /// volume, and at most 64 GiB. With history or attachments that were restored, or stored before this default existed, 64 GiB.
        max_size: Option<Size> = None,
        /// Maximum memory for samples that are not yet compressed. Timelines can use an additional 50%.
        memory: Size = Size(256 * MIB),
        /// Whether the node copies the files of past days to the S3 store in `[media]`. Queries read these copies if the node is
        /// down or has lost its disk. Use the same value on all nodes.
        archive: bool = false,
        /// Interval of the [scrub](reference/history.md#scrub) that removes erased data from the Raft log, snapshots and state files. It runs
        /// only after an erasure. `0s` disables it. Use the same value on all nodes.
        scrub_interval: Span = Span(DAY.saturating_mul(7)),
        /// The connection to ClickHouse.
        clickhouse: ClickHouse = ClickHouse::default(),
    }
);

/// `None` if this node keeps no history.
pub(super) fn resolve(raw: &Raw) -> Result<Option<HistorySettings>, ConfigError> {
    let history = &raw.history;
    let store = store(raw)?;
    let archive = history.archive.then(|| {
        let detail = "needs an S3 store: set `media.s3_endpoint` and `media.s3_bucket`";
        super::events::bucket(&raw.media)?.ok_or_else(|| invalid_value("history.archive", detail))
    });
    let archive = archive.transpose()?;
    let has_shards_role = raw.cluster.roles.contains(&NodeRole::Shards);
    Ok((history.enabled && has_shards_role).then_some(HistorySettings { store, archive }))
}

pub(super) fn store(raw: &Raw) -> Result<umbel_history::Config, ConfigError> {
    let history = &raw.history;
    for (key, retention) in [
        ("history.keep_raw", history.keep_raw),
        ("history.keep_hourly", history.keep_hourly),
        ("history.keep_events", history.keep_events),
    ] {
        if retention.0 < DAY {
            let detail = "at least 1d, since whole days are deleted; `m` is minutes, and `history.enabled = false` keeps nothing";
            return Err(invalid_value(key, detail));
        }
    }

    let bytes_max = super::volume::history_bytes_max(raw);
    for (key, size) in [
        ("history.max_size", Size(bytes_max)),
        ("history.memory", history.memory),
    ] {
        if size.0 < MIB {
            return Err(invalid_value(key, "at least 1MiB"));
        }
    }

    let reserve = raw.storage.reserve.0;
    Ok(umbel_history::Config {
        folder: raw.node.data_dir.join("history"),
        keep_raw: history.keep_raw.0,
        keep_hourly: history.keep_hourly.0,
        keep_events: history.keep_events.0,
        bytes_max,
        free_bytes_min: reserve.saturating_add(reserve.max(HEADROOM)),
        memory_bytes_max: usize::try_from(history.memory.0).unwrap_or(usize::MAX),
    })
}
