//! Which files go: those that are too old, and the oldest of the largest part when room is short.

use std::{cmp::Reverse, io, time::Duration};

use metrics::{counter, gauge};

use crate::{
    files::{self, Folder, Part, Period},
    key::DAY,
    metrics::{BYTES, EVICTED},
    store::{Config, Environment},
};

/// What may still be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Room {
    Enough,
    /// The last sixteenth of the greatest size is for presence: a flood of reports must not hide an outage.
    ForChanges,
    /// The history has its greatest size.
    Full,
    /// The disk has no room for it.
    DiskFull,
}

impl Room {
    pub(super) fn takes(self, part: Part) -> bool {
        self == Self::Enough || (self == Self::ForChanges && part == Part::Changes)
    }
}

/// The first day that is kept.
pub(super) fn first_day(keep: Duration, now: u64) -> u64 {
    let keep = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
    now.saturating_sub(keep) / DAY
}

/// Deletes the files whose last moment is older than `keep`, except those that are `needed`.
pub(super) fn expire(
    folder: &Folder,
    keep: Duration,
    now: u64,
    needed: impl Fn(&Period) -> bool,
) -> io::Result<()> {
    for period in folder.periods()? {
        if period.end_day <= first_day(keep, now) && !needed(&period) {
            files::remove(&period.path)?;
        }
    }
    Ok(())
}

/// Deletes files until there is room, or none is left that may go. Those that are `needed` go only to save the disk.
pub(super) fn make_room(
    folders: [&Folder; 4],
    config: &Config,
    environment: &dyn Environment,
    now: u64,
    needed: impl Fn(Part, &Period) -> bool,
) -> io::Result<Room> {
    loop {
        let mut sizes = folders.map(|folder| (folder.bytes(), folder));
        for (bytes, folder) in sizes {
            #[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
            gauge!(BYTES, "part" => folder.part.name()).set(bytes as f64);
        }
        let total: u64 = sizes.iter().map(|(bytes, _)| bytes).sum();
        let free = environment.free_bytes();
        let room = if free < config.free_bytes_min {
            Room::DiskFull
        } else if total >= config.bytes_max {
            Room::Full
        } else if total >= config.bytes_max - config.bytes_max / 16 {
            Room::ForChanges
        } else {
            return Ok(Room::Enough);
        };
        // If the largest part is one day's flood, that ends and the others stay. Only for a disk that goes on filling
        // without us does everything give way.
        sizes.sort_by_key(|(bytes, _)| Reverse(*bytes));
        let is_urgent = free < config.free_bytes_min / 4 * 3;
        let parts = sizes.iter().take(if is_urgent { sizes.len() } else { 1 });
        let mut oldest = parts.filter_map(|(_, folder)| {
            let oldest = folder.periods().ok()?.into_iter().next()?;
            let is_over = oldest.end_day <= now / DAY || oldest.is_set_aside;
            (is_over && (is_urgent || !needed(folder.part, &oldest))).then_some(oldest)
        });
        let Some(oldest) = oldest.next() else {
            return Ok(room);
        };
        files::remove(&oldest.path)?;
        counter!(EVICTED).increment(1);
        let (path, why) = (oldest.path.display(), why(room));
        tracing::warn!(%path, why, "deleted a history file before the end of its retention period");
    }
}

/// For operators.
pub(super) const fn why(room: Room) -> &'static str {
    match room {
        Room::Enough => "enough space is available",
        Room::ForChanges | Room::Full => "the history has reached history.max_size",
        Room::DiskFull => {
            "the disk is nearly full, and the remaining space is reserved for shadows"
        },
    }
}
