//! Retention: deletes expired files, and evicts the oldest files of the largest part when space is
//! low.

use std::{cmp::Reverse, io, time::Duration};

use metrics::counter;

use crate::{
    files::{self, Folder, Part, Period},
    key::DAY,
    metrics::EVICTED,
    store::{Config, Environment},
};

/// Available space, which determines the parts that accept writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpaceState {
    Enough,
    /// The last sixteenth of the size limit is reserved for presence, so that a flood of reports
    /// cannot hide an outage.
    PresenceOnly,
    /// The history has reached its size limit.
    Full,
    /// Free disk space is below the minimum.
    DiskFull,
}

impl SpaceState {
    pub(super) fn accepts(self, part: Part) -> bool {
        self == Self::Enough || (self == Self::PresenceOnly && part == Part::Changes)
    }
}

/// Returns the first day within the retention period.
pub(crate) fn first_retained_day(retention: Duration, now: u64) -> u64 {
    let retention = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
    now.saturating_sub(retention) / DAY
}

/// Deletes the files whose last moment is older than `retention`, except those that satisfy
/// `is_needed`.
pub(super) fn expire(
    folder: &Folder,
    retention: Duration,
    now: u64,
    is_needed: impl Fn(&Period) -> bool,
) -> io::Result<()> {
    for period in folder.periods()? {
        if period.end_day <= first_retained_day(retention, now) && !is_needed(&period) {
            files::remove(&period.path)?;
        }
    }
    Ok(())
}

/// Evicts files until there is enough space or no candidate is left. Evicts needed files only if
/// disk space is critical.
pub(super) fn reclaim_space(
    folders: [&Folder; 4],
    config: &Config,
    environment: &dyn Environment,
    now: u64,
    is_needed: impl Fn(Part, &Period) -> bool,
) -> io::Result<SpaceState> {
    loop {
        let mut sizes = folders.map(|folder| (folder.measure_size(), folder));
        let total_bytes: u64 = sizes.iter().map(|(bytes, _)| bytes).sum();
        let free_bytes = environment.free_bytes();
        let space_state = if free_bytes < config.free_bytes_min {
            SpaceState::DiskFull
        } else if total_bytes >= config.bytes_max {
            SpaceState::Full
        } else if total_bytes >= config.bytes_max - config.bytes_max / 16 {
            SpaceState::PresenceOnly
        } else {
            return Ok(SpaceState::Enough);
        };

        // If one day's flood is the largest part, stop recording it and keep the other parts. Evict
        // from all parts only if something else keeps filling the disk.
        sizes.sort_by_key(|(bytes, _)| Reverse(*bytes));
        let is_urgent = free_bytes < config.free_bytes_min / 4 * 3;
        if !is_urgent && total_bytes < config.bytes_max - config.bytes_max / 16 {
            // A filling disk rejects new reports before it costs acknowledged ones.
            return Ok(space_state);
        }

        let parts = sizes.iter().take(if is_urgent { sizes.len() } else { 1 });
        let mut oldest = parts.filter_map(|(_, folder)| {
            let oldest = folder.periods().ok()?.into_iter().next()?;
            let is_closed = oldest.end_day <= now / DAY || oldest.is_set_aside;
            (is_closed && (is_urgent || !is_needed(folder.part, &oldest))).then_some(oldest)
        });
        let Some(oldest) = oldest.next() else {
            return Ok(space_state);
        };

        files::remove(&oldest.path)?;
        counter!(EVICTED).increment(1);
        let path = oldest.path.display();
        let reason = describe_space(space_state);
        tracing::warn!(%path, why = reason, "deleted a history file before the end of its retention period");
    }
}

/// Describes the state for log messages.
pub(super) const fn describe_space(space: SpaceState) -> &'static str {
    match space {
        SpaceState::Enough => "enough space is available",
        SpaceState::PresenceOnly | SpaceState::Full => "the history has reached history.max_size",
        SpaceState::DiskFull => {
            "the disk is nearly full, and the remaining space is reserved for shadows"
        },
    }
}
