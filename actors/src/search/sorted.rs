//! The shard owner's part of a sorted device list: selects keys from the index, then reads the records of one page.

use std::sync::{Arc, atomic::Ordering};

use umbel_core::{
    index::{SortField, SortKey, SortValue},
    time::Timestamp,
};

use super::{
    query::{self, PAGE_BYTES_MAX, PAGE_MAX, SCAN_MAX},
    rpc::{ListSortedDevices, SortedPage},
};
use crate::{fleet::LocalFleet, model::Refused, shard::Shard};

/// Maximum drift between the wall clock and the monotonic clock before [`tick_origin`] is updated.
const DRIFT_MILLIS_MAX: u64 = 250;

pub(crate) async fn page(
    fleet: &LocalFleet,
    mut request: ListSortedDevices,
) -> Result<SortedPage, Refused> {
    if fleet.common.is_stopping() {
        return Err(Refused::Stopping);
    }
    let shards = std::mem::take(&mut request.shards);
    request.filter.query = request.query.take();
    fleet
        .read_all(&shards, move |shards| read_page(shards, &request))
        .await
}

fn read_page(shards: &[Arc<Shard>], request: &ListSortedDevices) -> Result<SortedPage, Refused> {
    let limit = (request.limit as usize).clamp(1, PAGE_MAX);
    let candidates = candidates(shards, request);
    let mut page = SortedPage {
        devices: Vec::new(),
        next: candidates.get(SCAN_MAX - 1).map(|(key, _)| key.clone()),
    };

    let mut page_bytes = 0;
    for (key, shard) in candidates {
        let view = query::read_device(shard, key.id.clone())?;
        let Some(mut view) = view.filter(|view| request.filter.matches(shard, view)) else {
            continue;
        };
        if page.devices.len() == limit || page_bytes >= PAGE_BYTES_MAX {
            page.next = page.devices.last().map(|(key, _)| key.clone());
            break;
        }

        // Shows the time that decided the position.
        if let (SortField::LastSeen, Some(SortValue::Time(at))) = (request.sort.field, &key.value) {
            view.last_seen = Some(*at);
        }
        page_bytes += query::estimated_view_bytes(&view);
        page.devices.push((key, view));
    }
    Ok(page)
}

/// The first [`SCAN_MAX`] devices after the cursor that may match, in order.
fn candidates<'a>(
    shards: &'a [Arc<Shard>],
    request: &ListSortedDevices,
) -> Vec<(SortKey, &'a Shard)> {
    let filter = &request.filter;
    let sort = request.sort;
    let after = request.after.as_ref();
    let compare = |a: &(SortKey, &Shard), b: &(SortKey, &Shard)| sort.compare(&a.0, &b.0);

    let mut candidates = Vec::new();
    for shard in shards {
        let mut keys = filter
            .find(shard, &shard.index.read())
            .sort_keys(sort.field);
        if sort.field == SortField::LastSeen {
            add_recent_activity(shard, &mut keys);
        }
        keys.retain(|key| after.is_none_or(|after| sort.compare(key, after).is_gt()));
        candidates.extend(keys.into_iter().map(|key| (key, shard.as_ref())));
        if candidates.len() > 2 * SCAN_MAX {
            candidates.select_nth_unstable_by(SCAN_MAX, compare);
            candidates.truncate(SCAN_MAX);
        }
    }

    candidates.sort_unstable_by(compare);
    candidates.truncate(SCAN_MAX);
    candidates
}

/// Raises the recorded `last_seen` to the latest packet or heartbeat, which only the device's slot knows.
fn add_recent_activity(shard: &Shard, keys: &mut [SortKey]) {
    let origin_millis = tick_origin(shard);
    for key in keys {
        let slot = shard.find(&key.id.clone().into());
        if let Some(tick) = slot.and_then(|slot| slot.last_seen()) {
            let at = Timestamp::from_millis(origin_millis.saturating_add(tick.millis()));
            key.value = key.value.take().max(Some(SortValue::Time(at)));
        }
    }
}

/// The wall time of tick zero, in milliseconds. Two readings of the clocks differ by rounding, which would move idle devices
/// across a cursor. So the shard keeps one reading.
fn tick_origin(shard: &Shard) -> u64 {
    let clock = &shard.common.clock;
    let current_origin = clock
        .shared()
        .millis()
        .saturating_sub(clock.tick().millis());
    let stored_origin = shard.tick_origin.load(Ordering::Relaxed);
    if stored_origin.abs_diff(current_origin) <= DRIFT_MILLIS_MAX {
        return stored_origin;
    }
    shard.tick_origin.store(current_origin, Ordering::Relaxed);
    current_origin
}
