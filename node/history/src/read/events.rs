//! Queries for timelines and presence history.

use std::cell::Cell;

use umbel_core::{device::Presence, time::Timestamp};

use super::scan::{QueryContext, RecordBlock, Scan, ScanRange};
use crate::{
    codec::batch::Record,
    event::{Event, Kind, PresenceSnapshot},
    query::{Devices, Entry, FirstChange, LimitExceeded, QueryResult, Target, TimeRange},
    store::Shared,
};

/// Maximum bytes of text per timeline page.
const TIMELINE_BYTES_MAX: usize = 4 << 20;
/// Maximum devices per response.
pub(crate) const FIRST_CHANGES_MAX: usize = 50_000;

pub(super) fn timeline(
    shared: &Shared,
    target: &Target,
    kinds: &[Kind],
    range: TimeRange,
    until: Option<(Timestamp, Timestamp)>,
    limit: u32,
) -> QueryResult {
    let context = QueryContext::new();
    let mut result = QueryResult::default();
    let (from, to) = range.millis();
    let to = until.map_or(to, |(at, _)| to.min(at.millis().saturating_add(1)));
    let scan_range = Cell::new((from, to));

    let is_wanted = |kind: Kind| kinds.is_empty() || kinds.contains(&kind);
    let events_table = is_wanted(Kind::Event).then_some(&shared.events);
    for table in std::iter::once(&shared.changes).chain(events_table) {
        let scan = Scan::for_devices(table, std::slice::from_ref(target), (from, to), &context);
        scan.visit_device(&target.device, &scan_range, true, |records| {
            let mut records = decode_entries(records, &scan_range, target.since)?;
            records.retain(|entry| {
                let is_before = until.is_none_or(|until| (entry.at, entry.received) <= until);
                is_before && is_wanted(entry.event.kind())
            });
            // Newest first, also within one millisecond.
            result.entries.extend(records.into_iter().rev());
            if result.entries.len() >= limit as usize {
                result.trim_entries(limit);
                let oldest = result.entries.last();
                scan_range.set((oldest.map_or(to, |oldest| oldest.at.millis()), to));
            }
            Some(())
        });
    }

    result.trim_entries(limit);
    result.exceeded_limit = is_timeline_too_large(&result.entries).then_some(LimitExceeded::Size);
    context.finish(result)
}

pub(crate) fn is_timeline_too_large(entries: &[Entry]) -> bool {
    let bytes = entries.iter().map(|entry| match &entry.event {
        Event::Presence { .. } => 0,
        Event::Note {
            summary, details, ..
        } => summary.len() + details.len(),
    });
    bytes.sum::<usize>() > TIMELINE_BYTES_MAX
}

pub(super) fn first_changes(shared: &Shared, devices: &Devices, after: Timestamp) -> QueryResult {
    let context = QueryContext::new();
    let mut result = QueryResult::default();
    visit_presence_changes(
        shared,
        devices,
        after,
        &context,
        |device, at, (before, after)| {
            let change = FirstChange {
                at,
                before,
                is_deleted: after.is_none(),
            };
            result.add_first_change(device, change);
            result.first_changes.len() <= FIRST_CHANGES_MAX
        },
    );

    result.exceeded_limit =
        (result.first_changes.len() > FIRST_CHANGES_MAX).then_some(LimitExceeded::Size);
    context.finish(result)
}

pub(super) fn outages(
    shared: &Shared,
    devices: &Devices,
    range: TimeRange,
    step_ms: u64,
) -> QueryResult {
    let context = QueryContext::new();
    let mut result = QueryResult::default();
    let (from, to) = range.millis();

    visit_presence_changes(
        shared,
        devices,
        range.from,
        &context,
        |_, at, (before, after)| {
            // A change exactly at the start of a bucket belongs to that bucket's initial state.
            let at = at.millis() - 1;
            let bucket_start = if at < to {
                at - (at - from) % step_ms.max(1)
            } else {
                to
            };
            let outage = result.outages.entry(Timestamp::from_millis(bucket_start));
            let outage = outage.or_default();

            let is_offline = |snapshot: PresenceSnapshot| snapshot.state == Presence::Offline;
            match (before.is_some_and(is_offline), after.map(is_offline)) {
                (false, Some(true)) => outage.went_offline += 1,
                (true, Some(false)) => outage.came_back += 1,
                (true, None) => outage.deleted += 1,
                (false, Some(false) | None) | (true, Some(true)) => {},
            }
            true
        },
    );

    context.finish(result)
}

/// Visits presence changes later than `after` until the visitor returns `false`.
fn visit_presence_changes(
    shared: &Shared,
    devices: &Devices,
    after: Timestamp,
    context: &QueryContext,
    mut visit: impl FnMut(&str, Timestamp, (Option<PresenceSnapshot>, Option<PresenceSnapshot>)) -> bool,
) {
    let time_range = (after.millis().saturating_add(1), u64::MAX);
    let scan_range = Cell::new(time_range);
    let mut visit_block = |device: &str, since: Timestamp, block: RecordBlock<'_>| {
        for entry in decode_entries(block, &scan_range, since)? {
            if let Event::Presence { before, after } = entry.event
                && !visit(device, entry.at, (before, after))
            {
                scan_range.set((0, 0));
            }
        }
        Some(())
    };

    match devices {
        Devices::Named(targets) => {
            let scan = Scan::for_devices(&shared.changes, targets, time_range, context);
            for Target { device, since } in targets {
                scan.visit_device(device, &scan_range, false, |block| {
                    visit_block(device, *since, block)
                });
            }
        },
        Devices::Share(keys) => {
            let scan = Scan::for_key_range(&shared.changes, *keys, time_range, context);
            scan.visit_all(*keys, &scan_range, |device, block| {
                visit_block(device, shared.cutoff(device), block)
            });
        },
    }
}

/// Decodes the entries in `scan_range`, in recording order.
fn decode_entries(
    block: RecordBlock<'_>,
    scan_range: &ScanRange,
    since: Timestamp,
) -> Option<Vec<Entry>> {
    let bytes = match block {
        RecordBlock::Buffer(buffer) => buffer.records.as_slice(),
        RecordBlock::Chunk(bytes, _) => bytes,
    };

    let (from, to) = scan_range.get();
    let records = Record::decode_all(bytes);
    let records = records
        .filter(|record| (from..to).contains(&record.at) && record.received >= since.millis());
    let entries = records.map(|record| {
        Some(Entry {
            at: Timestamp::from_millis(record.at),
            received: Timestamp::from_millis(record.received),
            event: Event::decode(record.body)?,
        })
    });
    entries.collect()
}
