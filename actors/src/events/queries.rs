//! Event queries. Each uses the most selective index for its filter.

use std::{
    collections::{BTreeMap, BinaryHeap, VecDeque},
    sync::Arc,
};

use umbel_core::{
    events::{Event, FileId, Filter, MediaLocation, Position},
    ids::{DeviceId, ShardId},
    time::Timestamp,
};
use umbel_storage::table::Table;

use super::{
    owner::EVENTS_MAX,
    rows::{
        ARRIVAL, BY_DEVICE, BY_ID, BY_KIND, BY_PERSON, BY_TIME, Batch, CHANGE, HOUR_COUNT,
        HOUR_MILLIS, garbage_prefix, hour_count_key, key, numbered_key, parse_file_id,
        parse_number,
    },
    rpc::EventPage,
};
use crate::{
    model::{self, Refused},
    search::query,
    shard::Shard,
};

/// Maximum events scanned per page. With several conditions, a page can be short or empty and still
/// have a cursor.
const SCAN_MAX: usize = 10_000;
/// Maximum size of a page sent to another node.
const PAGE_BYTES_MAX: usize = 2 << 20;
/// Up to this many matching devices per shard, their per-device indexes are used. Otherwise all
/// events are scanned.
const DEVICES_MAX: usize = 64;
/// Range of the read-ahead per index. It starts small, because most indexes contribute nothing to a
/// page.
const READ_AHEAD_KEYS: std::ops::RangeInclusive<usize> = 2..=256;
/// Maximum garbage files returned per shard.
const GARBAGE_MAX: usize = 256;

/// Buffered cursor over one index of a shard.
struct IndexCursor<'a> {
    shard: &'a Shard,
    prefix: Vec<u8>,
    positions: VecDeque<Position>,
    /// The last key read. `None` at the end.
    last_key: Option<Vec<u8>>,
    batch_size: usize,
}

impl<'a> IndexCursor<'a> {
    fn new(shard: &'a Shard, prefix: Vec<u8>, before: Option<Position>) -> Self {
        let suffix = before.map_or_default(Position::key);
        Self {
            shard,
            last_key: Some([prefix.clone(), suffix].concat()),
            prefix,
            positions: VecDeque::new(),
            batch_size: *READ_AHEAD_KEYS.start(),
        }
    }

    fn next(&mut self) -> Result<Option<Position>, Refused> {
        if self.positions.is_empty()
            && let Some(after) = self.last_key.take()
        {
            let rows = self.shard.rows();
            let keys = rows.scan(Table::Event, &self.prefix, Some(&after), self.batch_size)?;
            if keys.len() == self.batch_size {
                self.last_key = keys.last().map(|(key, _)| key.clone());
            }
            self.batch_size = (self.batch_size * 4).min(*READ_AHEAD_KEYS.end());

            for (key, _) in keys {
                let position = key.get(self.prefix.len()..).and_then(Position::from_key);
                self.positions
                    .push_back(position.ok_or(Refused::Unreadable)?);
            }
        }

        Ok(self.positions.pop_front())
    }
}

/// Selects the index prefixes that cover all events matching the filter.
fn index_prefixes(shard: &Shard, filter: &Filter, device_filter: &model::Filter) -> Vec<Vec<u8>> {
    if let Some(device) = &filter.device
        && !is_in_shard(shard, device)
    {
        return Vec::new();
    }

    let id = filter.id.as_ref().map(|id| key(BY_ID, id, &[]));
    let person_prefix = filter.person.as_ref().map(|id| key(BY_PERSON, id, &[]));
    let device = filter.device.as_ref().map(|id| key(BY_DEVICE, id, &[]));
    if let Some(narrowest) = id.or(person_prefix).or(device) {
        return vec![narrowest];
    }

    if device_filter.query.is_some() {
        let index = shard.index.read();
        let matching = device_filter
            .find(shard, &index)
            .page(None, DEVICES_MAX + 1);
        if matching.len() <= DEVICES_MAX {
            return matching.iter().map(|id| key(BY_DEVICE, id, &[])).collect();
        }
    }

    let kind = filter.kind.as_ref().map(|kind| key(BY_KIND, kind, &[]));
    vec![kind.unwrap_or_else(|| key(BY_TIME, "", &[]))]
}

fn is_in_shard(shard: &Shard, device: &DeviceId) -> bool {
    ShardId::for_key(device.as_str(), shard.common.ledger.shards()) == shard.id
}

/// Caches which devices match a listing.
struct DeviceMatchCache {
    filter: model::Filter,
    matches: BTreeMap<DeviceId, bool>,
}

impl DeviceMatchCache {
    fn is_match(&mut self, shard: &Shard, device: &DeviceId) -> Result<bool, Refused> {
        if let Some(is_match) = self.matches.get(device) {
            return Ok(*is_match);
        }
        let mut is_match = !Batch::new(shard.rows()).is_purged(device)?;
        if is_match && self.filter.query.is_some() {
            let view = query::device(shard, &device.clone().into())?;
            is_match = view.is_some_and(|view| self.filter.matches(shard, &view));
        }
        self.matches.insert(device.clone(), is_match);
        Ok(is_match)
    }
}

pub(super) fn page(
    shards: &[Arc<Shard>],
    filter: &Filter,
    before: Option<Position>,
    limit: usize,
) -> Result<EventPage, Refused> {
    let limit = limit.clamp(1, EVENTS_MAX);
    let until = filter.until.map(Position::start_of);
    let before = before.into_iter().chain(until).min();
    let mut match_cache = DeviceMatchCache {
        filter: model::Filter {
            query: filter.devices.clone(),
            ..model::Filter::default()
        },
        matches: BTreeMap::new(),
    };

    let mut cursors = Vec::new();
    let mut heads = BinaryHeap::new();
    for shard in shards {
        for prefix in index_prefixes(shard, filter, &match_cache.filter) {
            let mut cursor = IndexCursor::new(shard, prefix, before);
            heads.extend(cursor.next()?.map(|first| (first, cursors.len())));
            cursors.push(cursor);
        }
    }

    let mut page = EventPage::default();
    let mut page_bytes = 0;
    for _ in 0..SCAN_MAX {
        let head = heads.pop();
        let head = head.filter(|(next, _)| filter.since.is_none_or(|since| next.time >= since));
        let Some((position, cursor_index)) = head else {
            page.next = None;
            break;
        };
        if page.events.len() >= limit || page_bytes > PAGE_BYTES_MAX {
            break;
        }

        let cursor = cursors.get_mut(cursor_index).ok_or(Refused::Unreadable)?;
        heads.extend(cursor.next()?.map(|next| (next, cursor_index)));
        page.next = Some(position);

        // The event may have been deleted or retimed since its key was read.
        if let Some(event) = Batch::new(cursor.shard.rows()).event(position.number)?
            && Position::from_event(&event) == position
            && filter.matches(&event)
            && match_cache.is_match(cursor.shard, &event.device)?
        {
            page_bytes += event.merged.encoded_size_bound();
            page.events.push(event);
        }
    }
    Ok(page)
}

pub(super) fn arrivals(
    batch: &Batch<'_>,
    device: &DeviceId,
    after: u64,
    limit: u32,
) -> Result<Vec<Event>, Refused> {
    if batch.is_purged(device)? {
        return Ok(Vec::new());
    }
    let after = key(ARRIVAL, device, &after.to_be_bytes());
    scan_index(batch, &key(ARRIVAL, device, &[]), after, limit, |key, _| {
        batch.event(parse_number(key)?)
    })
}

pub(super) fn changes(batch: &Batch<'_>, after: u64, limit: u32) -> Result<Vec<Event>, Refused> {
    let after = numbered_key(CHANGE, after);
    scan_index(batch, &[CHANGE], after, limit, |key, value| {
        let Some(event) = batch.event(batch.decode(value)?)? else {
            return Ok(None);
        };
        // An event that changed meanwhile appears later, at its new revision.
        let is_current = event.revision == parse_number(key)? && !batch.is_purged(&event.device)?;
        Ok(is_current.then_some(event))
    })
}

/// Reads events in index order. A short result can be due to the size limit. Only an empty one
/// means the end.
fn scan_index(
    batch: &Batch<'_>,
    prefix: &[u8],
    mut after: Vec<u8>,
    limit: u32,
    load_event: impl Fn(&[u8], &[u8]) -> Result<Option<Event>, Refused>,
) -> Result<Vec<Event>, Refused> {
    let limit = (limit as usize).clamp(1, EVENTS_MAX);
    let mut events = Vec::new();
    let mut page_bytes = 0;
    loop {
        let index_rows = batch.rows.scan(Table::Event, prefix, Some(&after), limit)?;
        if index_rows.is_empty() {
            return Ok(events);
        }

        for (key, value) in index_rows {
            if let Some(event) = load_event(&key, &value)? {
                page_bytes += event.merged.encoded_size_bound();
                events.push(event);
            }
            if events.len() >= limit || page_bytes > PAGE_BYTES_MAX {
                return Ok(events);
            }
            after = key;
        }
    }
}

pub(super) fn counts(
    shards: &[Arc<Shard>],
    devices: Vec<DeviceId>,
    since: Timestamp,
) -> Result<Vec<(DeviceId, u64)>, Refused> {
    let mut counts = Vec::new();
    for device in devices {
        if let Some(shard) = shards.iter().find(|shard| is_in_shard(shard, &device)) {
            let count = count(shard, &device, since)?;
            counts.push((device, count));
        }
    }
    Ok(counts)
}

/// Sums the hourly counters, and counts index keys for the partial first hour.
fn count(shard: &Shard, device: &DeviceId, since: Timestamp) -> Result<u64, Refused> {
    let batch = Batch::new(shard.rows());
    if batch.is_purged(device)? {
        return Ok(0);
    }

    let next_hour_millis = (since.millis() / HOUR_MILLIS + 1).saturating_mul(HOUR_MILLIS);
    let before = Position::start_of(Timestamp::from_millis(next_hour_millis));
    let mut first_hour_cursor = IndexCursor::new(shard, key(BY_DEVICE, device, &[]), Some(before));
    let mut count = 0;
    while first_hour_cursor
        .next()?
        .is_some_and(|next| next.time >= since)
    {
        count += 1;
    }

    let prefix = key(HOUR_COUNT, device, &[]);
    let mut after = hour_count_key(device, since);
    loop {
        let hour_counts = batch.rows.scan(Table::Event, &prefix, Some(&after), 256)?;
        if hour_counts.is_empty() {
            return Ok(count);
        }
        for (key, value) in hour_counts {
            count += batch.decode::<u64>(&value)?;
            after = key;
        }
    }
}

pub(super) fn garbage(
    shards: &[Arc<Shard>],
    location: MediaLocation,
) -> Result<Vec<(ShardId, FileId)>, Refused> {
    let mut files = Vec::new();
    let prefix = garbage_prefix(location);
    for shard in shards {
        for (key, _) in shard
            .rows()
            .scan(Table::Media, &prefix, None, GARBAGE_MAX)?
        {
            files.push((shard.id, parse_file_id(&key)?));
        }
    }
    Ok(files)
}
