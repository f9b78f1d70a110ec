//! Reads from committed rows and the shard table, without waking actors.

use std::{collections::VecDeque, sync::Arc};

use umbel_core::{
    device::Kind,
    ids::{ClientId, DeviceId, ShadowName},
    index::{Index, IndexMatches},
    query::{Field, FieldValues, Value},
    shadow::ShadowKind,
    time::{Tick, Timestamp},
};
use umbel_storage::table::Table;

use crate::{
    model::{DeviceView, Filter, NamedPage, Page, Quarantined, Refused},
    ports::Clock,
    records,
    shard::{Shard, common::Common, slot::Slot},
};

/// Maximum devices per page.
pub const PAGE_MAX: usize = 1_000;
/// Maximum records scanned per page. If many candidates do not match, a page can be short and still
/// have a cursor.
pub(crate) const SCAN_MAX: usize = 5_000;

impl Filter {
    /// Finds candidates in the index. Where the index is inconclusive, the records decide.
    pub(crate) fn find<'a>(&self, shard: &Shard, index: &'a Index) -> IndexMatches<'a> {
        let mut candidates = match &self.query {
            Some(query) => index.find_with(query, &|device, field, predicate| {
                shard.latest_matches(index, device, field, predicate)
            }),
            None => index.all(),
        };
        if !self.presences.is_empty() {
            candidates = candidates.filter_field(&Field::State, &|value| {
                let mut expected = self.presences.iter();
                expected.any(|presence| value == Value::Text(presence.as_str()))
            });
        }

        let flapping = self.flapping.map(|expected| expected.to_string());
        let text_filters = [
            (Field::Flapping, &flapping),
            (Field::Type, &self.device_type),
            (Field::Site, &self.site),
            (Field::Region, &self.region),
        ];
        for (field, expected) in text_filters {
            if let Some(expected) = expected {
                candidates =
                    candidates.filter_field(&field, &|value| value == Value::Text(expected));
            }
        }

        for (name, expected) in &self.tags {
            let tag = Field::Tag(name.as_str().into());
            candidates = candidates.filter_field(&tag, &|value| value == Value::Text(expected));
        }
        candidates
    }

    pub(crate) fn matches(&self, shard: &Shard, view: &DeviceView) -> bool {
        let attributes = &view.record.attributes;
        let field_matches = |expected: &Option<String>, actual: &Option<String>| {
            expected.is_none() || expected == actual
        };
        view.record.kind == Kind::Device
            && (self.presences.is_empty() || self.presences.contains(&view.record.presence))
            && self
                .flapping
                .is_none_or(|expected| expected == view.flapping)
            && field_matches(&self.device_type, &attributes.device_type)
            && field_matches(&self.site, &attributes.site)
            && field_matches(&self.region, &attributes.region)
            && self
                .tags
                .iter()
                .all(|(name, value)| attributes.tags.get(name) == Some(value))
            && self
                .query
                .as_ref()
                .is_none_or(|query| query.matches(&DeviceWithMetrics { shard, view }))
    }
}

/// A device with its latest values.
struct DeviceWithMetrics<'a> {
    shard: &'a Shard,
    view: &'a DeviceView,
}

impl FieldValues for DeviceWithMetrics<'_> {
    fn any(&self, field: &Field, predicate: &mut dyn FnMut(Value<'_>) -> bool) -> Option<bool> {
        if *field == Field::LastSeen {
            return Some(self.view.last_seen.is_some_and(|at| predicate(at.into())));
        }
        if !matches!(field, Field::Metric(_) | Field::ReportedState(_)) {
            return self.view.any(field, predicate);
        }
        let device = self.view.id.as_device()?;
        let index = self.shard.index.read();
        Some(self.shard.latest_matches(&index, &device, field, predicate))
    }
}

/// One device or application.
pub(crate) fn device(shard: &Shard, id: &ClientId) -> Result<Option<DeviceView>, Refused> {
    let term = shard.term_for(id)?;
    let slot = shard.find(id);
    let view = view(shard, id, slot.as_deref())?;
    // A read is valid only if this node is still the owner afterward.
    shard.ensure_term_for(id, term)?;
    Ok(view)
}

fn view(shard: &Shard, id: &ClientId, slot: Option<&Slot>) -> Result<Option<DeviceView>, Refused> {
    let common = &shard.common;
    let Some(record) = shard.load_device(id)? else {
        return Ok(None);
    };

    let now = common.clock.shared();
    let last_seen = seen_at(slot, common.clock.as_ref()).max(record.last_seen);
    let flapping = record.is_flapping(now, &common.config.rules.flapping);
    Ok(Some(DeviceView {
        id: id.clone(),
        record,
        last_seen,
        flapping,
    }))
}

/// Converts the last-seen tick to wall time. Ticks are exact, but the wall clock may have jumped.
pub(crate) fn seen_at(slot: Option<&Slot>, clock: &dyn Clock) -> Option<Timestamp> {
    let last_seen: Tick = slot.and_then(Slot::last_seen)?;
    let age = clock.tick() - last_seen;
    let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    Some(Timestamp::from_millis(
        clock.shared().millis().saturating_sub(age),
    ))
}

/// A page of devices over all shards of this node.
pub(crate) fn devices(
    common: &Common,
    shards: &[Arc<Shard>],
    filter: &Filter,
    after: Option<&DeviceId>,
    limit: usize,
) -> Result<Page, Refused> {
    if common.is_stopping() {
        return Err(Refused::Stopping);
    }

    let limit = limit.clamp(1, PAGE_MAX);
    let mut scan = MergeScan::new(shards, filter, after, limit);
    let mut page = Page::default();

    for _ in 0..SCAN_MAX {
        let Some((shard, device)) = scan.next() else {
            page.next = None;
            return Ok(page);
        };
        page.next = Some(device.clone());
        // The record may have been changed or deleted since the index lookup.
        if let Some(view) = read_device(shard, device)?.filter(|view| filter.matches(shard, view)) {
            // Set a cursor only if another match exists, so that the last page has none.
            if page.devices.len() == limit {
                page.next = page.devices.last().and_then(|view| view.id.as_device());
                return Ok(page);
            }
            page.devices.push(view);
        }
    }

    if scan.next().is_none() {
        page.next = None;
    }
    Ok(page)
}

/// Reads a device. The caller must check the term.
pub(crate) fn read_device(shard: &Shard, device: DeviceId) -> Result<Option<DeviceView>, Refused> {
    let client = ClientId::from(device);
    view(shard, &client, shard.find(&client).as_deref())
}

/// Maximum size of a page sent to another node. A device can take 65 KB, so 1,000 devices could
/// exceed the message limit.
pub(crate) const PAGE_BYTES_MAX: usize = 4 << 20;

/// Truncates a page to the message size limit and adjusts its cursor.
pub(super) fn truncate_to_byte_limit(page: &mut Page) {
    let mut page_bytes = 0;
    let mut fits_in_page = |view: &DeviceView| {
        page_bytes += estimated_view_bytes(view);
        page_bytes <= PAGE_BYTES_MAX
    };
    let fitting_count = page
        .devices
        .iter()
        .take_while(|view| fits_in_page(view))
        .count();
    if fitting_count < page.devices.len() {
        page.devices.truncate(fitting_count.max(1));
        page.next = page.devices.last().and_then(|view| view.id.as_device());
    }
}

pub(crate) fn estimated_view_bytes(view: &DeviceView) -> usize {
    let attributes = &view.record.attributes;
    let pairs = attributes.tags.iter().chain(&attributes.free_form);
    let group_sizes = attributes.groups.iter().map(|group| group.as_str().len());
    let derived_sizes = attributes
        .derived_fields()
        .map(|(name, value)| name.len() + value.len());
    1_024
        + derived_sizes.sum::<usize>()
        + group_sizes.sum::<usize>()
        + pairs
            .map(|(name, value)| name.len() + value.len())
            .sum::<usize>()
}

/// The devices in quarantine of some shards, in id order.
pub(crate) fn quarantined(shards: &[Arc<Shard>]) -> Vec<Quarantined> {
    let mut quarantined: Vec<_> = shards
        .iter()
        .flat_map(|shard| shard.failures.lock().quarantined().collect::<Vec<_>>())
        .collect();
    quarantined.sort_by(|a, b| a.device.cmp(&b.device));
    quarantined
}

/// Merges the matches of all shards in ID order, reading each index in chunks.
struct MergeScan<'a> {
    cursors: Vec<ShardCursor<'a>>,
    filter: &'a Filter,
    batch_size: usize,
}

struct ShardCursor<'a> {
    shard: &'a Arc<Shard>,
    devices: VecDeque<DeviceId>,
    after: Option<DeviceId>,
    is_at_end: bool,
}

impl<'a> MergeScan<'a> {
    fn new(
        shards: &'a [Arc<Shard>],
        filter: &'a Filter,
        after: Option<&DeviceId>,
        limit: usize,
    ) -> Self {
        let cursors = shards
            .iter()
            .map(|shard| ShardCursor {
                shard,
                devices: VecDeque::new(),
                after: after.cloned(),
                is_at_end: false,
            })
            .collect();

        Self {
            cursors,
            filter,
            batch_size: 2 * limit / shards.len().max(1) + 16,
        }
    }

    fn next(&mut self) -> Option<(&'a Shard, DeviceId)> {
        for cursor in &mut self.cursors {
            cursor.fill(self.filter, self.batch_size);
        }
        let cursor = self
            .cursors
            .iter_mut()
            .filter(|cursor| !cursor.devices.is_empty())
            .min_by(|a, b| a.devices.front().cmp(&b.devices.front()))?;
        let device = cursor.devices.pop_front()?;
        Some((cursor.shard, device))
    }
}

impl ShardCursor<'_> {
    fn fill(&mut self, filter: &Filter, batch_size: usize) {
        if !self.devices.is_empty() || self.is_at_end {
            return;
        }
        let index = self.shard.index.read();
        let after = self.after.as_ref().map(DeviceId::as_str);
        self.devices = filter
            .find(self.shard, &index)
            .page(after, batch_size)
            .into();
        self.is_at_end = self.devices.len() < batch_size;
        if let Some(last) = self.devices.back() {
            self.after = Some(last.clone());
        }
    }
}

/// A page of the names of a device's shadows. The classic one has no name and is not among them.
pub(crate) fn named_shadows(
    shard: &Shard,
    device: &ClientId,
    after: Option<&ShadowName>,
    limit: usize,
) -> Result<NamedPage, Refused> {
    let term = shard.term()?;
    let limit = limit.clamp(1, PAGE_MAX);
    let prefix = records::client_prefix(device);
    // Start after the classic shadow, whose key is the prefix itself.
    let mut cursor = match after {
        Some(name) => records::shadow_key(device, &ShadowKind::Named(name.clone())),
        None => prefix.clone(),
    };

    let shard_rows = shard.rows();
    let mut page = NamedPage::default();
    loop {
        let rows = shard_rows.scan(Table::Shadow, &prefix, Some(&cursor), limit + 1)?;
        let is_last = rows.len() <= limit;
        for (key, value) in rows {
            let name = key
                .get(prefix.len()..)
                .and_then(|name| std::str::from_utf8(name).ok());
            let Some(name) = name.and_then(|name| ShadowName::parse(name).ok()) else {
                return Err(Refused::Unreadable);
            };

            // Skip tombstones.
            if shard_rows.decode_shadow(&value)?.document.is_some() {
                if page.names.len() == limit {
                    page.next = page.names.last().cloned();
                    shard.ensure_term(term)?;
                    return Ok(page);
                }
                page.names.push(name);
            }
            cursor = key;
        }

        if is_last {
            shard.ensure_term(term)?;
            return Ok(page);
        }
    }
}
