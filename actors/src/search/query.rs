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
        let mut found = match &self.query {
            Some(query) => index.find_with(query, &|device, metric| shard.metric(device, metric)),
            None => index.all(),
        };
        if !self.presences.is_empty() {
            found = found.filter_field(&Field::State, &|value| {
                let mut wanted = self.presences.iter();
                wanted.any(|presence| value == Value::Text(presence.as_str()))
            });
        }
        let flapping = self.flapping.map(|wanted| wanted.to_string());
        let texts = [
            (Field::Flapping, &flapping),
            (Field::Type, &self.device_type),
            (Field::Site, &self.site),
            (Field::Region, &self.region),
        ];
        for (field, wanted) in texts {
            if let Some(wanted) = wanted {
                found = found.filter_field(&field, &|value| value == Value::Text(wanted));
            }
        }
        for (name, wanted) in &self.tags {
            let tag = Field::Tag(name.as_str().into());
            found = found.filter_field(&tag, &|value| value == Value::Text(wanted));
        }
        found
    }

    pub(crate) fn matches(&self, shard: &Shard, view: &DeviceView) -> bool {
        let said = &view.record.attributes;
        let fits = |wanted: &Option<String>, is: &Option<String>| wanted.is_none() || wanted == is;
        view.record.kind == Kind::Device
            && (self.presences.is_empty() || self.presences.contains(&view.record.presence))
            && self.flapping.is_none_or(|wanted| wanted == view.flapping)
            && fits(&self.device_type, &said.device_type)
            && fits(&self.site, &said.site)
            && fits(&self.region, &said.region)
            && self
                .tags
                .iter()
                .all(|(name, value)| said.tags.get(name) == Some(value))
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
    fn any(&self, field: &Field, passes: &mut dyn FnMut(Value<'_>) -> bool) -> Option<bool> {
        if *field == Field::LastSeen {
            return Some(self.view.last_seen.is_some_and(|at| passes(at.into())));
        }
        let Field::Metric(metric) = field else {
            return self.view.any(field, passes);
        };
        let value = self.shard.metric(&self.view.id.as_device()?, metric);
        Some(value.is_some_and(|value| passes(Value::Number(value))))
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
    let seen: Tick = slot.and_then(Slot::last_seen)?;
    let ago = clock.tick() - seen;
    let ago = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
    Some(Timestamp::from_millis(
        clock.shared().millis().saturating_sub(ago),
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
    let mut walk = MergeScan::new(shards, filter, after, limit);
    let mut page = Page::default();
    for _ in 0..SCAN_MAX {
        let Some((shard, device)) = walk.next() else {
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
    if walk.next().is_none() {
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
pub(super) fn shorten(page: &mut Page) {
    let mut bytes = 0;
    let mut fits = |view: &DeviceView| {
        bytes += weight(view);
        bytes <= PAGE_BYTES_MAX
    };
    let kept = page.devices.iter().take_while(|view| fits(view)).count();
    if kept < page.devices.len() {
        page.devices.truncate(kept.max(1));
        page.next = page.devices.last().and_then(|view| view.id.as_device());
    }
}

pub(crate) fn weight(view: &DeviceView) -> usize {
    let said = &view.record.attributes;
    let pairs = said.tags.iter().chain(&said.free);
    let groups = said.groups.iter().map(|group| group.as_str().len());
    let facts = said.facts().map(|(name, value)| name.len() + value.len());
    1_024
        + facts.sum::<usize>()
        + groups.sum::<usize>()
        + pairs
            .map(|(name, value)| name.len() + value.len())
            .sum::<usize>()
}

/// The devices in quarantine of some shards, in id order.
pub(crate) fn quarantined(shards: &[Arc<Shard>]) -> Vec<Quarantined> {
    let mut all: Vec<_> = shards
        .iter()
        .flat_map(|shard| shard.troubles.lock().quarantined().collect::<Vec<_>>())
        .collect();
    all.sort_by(|one, other| one.device.cmp(&other.device));
    all
}

/// Merges the matches of all shards in ID order, reading each index in chunks.
struct MergeScan<'a> {
    lanes: Vec<ShardCursor<'a>>,
    filter: &'a Filter,
    piece: usize,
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
        let lanes = shards
            .iter()
            .map(|shard| ShardCursor {
                shard,
                devices: VecDeque::new(),
                after: after.cloned(),
                is_at_end: false,
            })
            .collect();
        Self {
            lanes,
            filter,
            piece: 2 * limit / shards.len().max(1) + 16,
        }
    }

    fn next(&mut self) -> Option<(&'a Shard, DeviceId)> {
        for lane in &mut self.lanes {
            lane.fill(self.filter, self.piece);
        }
        let lane = self
            .lanes
            .iter_mut()
            .filter(|lane| !lane.devices.is_empty())
            .min_by(|one, other| one.devices.front().cmp(&other.devices.front()))?;
        let device = lane.devices.pop_front()?;
        Some((lane.shard, device))
    }
}

impl ShardCursor<'_> {
    fn fill(&mut self, filter: &Filter, piece: usize) {
        if !self.devices.is_empty() || self.is_at_end {
            return;
        }
        let index = self.shard.index.read();
        let after = self.after.as_ref().map(DeviceId::as_str);
        self.devices = filter.find(self.shard, &index).page(after, piece).into();
        self.is_at_end = self.devices.len() < piece;
        if let Some(last) = self.devices.back() {
            self.after = Some(last.clone());
        }
    }
}

/// A page of the names of a device's shadows. The classic one has no name and is not among them.
pub(crate) fn named(
    shard: &Shard,
    device: &ClientId,
    after: Option<&ShadowName>,
    limit: usize,
) -> Result<NamedPage, Refused> {
    let term = shard.term()?;
    let limit = limit.clamp(1, PAGE_MAX);
    let prefix = records::prefix(device);
    // Start after the classic shadow, whose key is the prefix itself.
    let mut cursor = match after {
        Some(name) => records::shadow_key(device, &ShadowKind::Named(name.clone())),
        None => prefix.clone(),
    };
    let stored = shard.rows();
    let mut page = NamedPage::default();
    loop {
        let rows = stored.scan(Table::Shadow, &prefix, Some(&cursor), limit + 1)?;
        let is_last = rows.len() <= limit;
        for (key, value) in rows {
            let name = key
                .get(prefix.len()..)
                .and_then(|name| std::str::from_utf8(name).ok());
            let Some(name) = name.and_then(|name| ShadowName::parse(name).ok()) else {
                return Err(Refused::Unreadable);
            };
            // Skip tombstones.
            if stored.decode_shadow(&value)?.document.is_some() {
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
