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
    (target, kinds): (&Target, &[Kind]),
    range: TimeRange,
    (until, limit): (Option<(Timestamp, Timestamp)>, u32),
) -> QueryResult {
    let (trouble, mut answer) = (QueryContext::new(), QueryResult::default());
    let (from, to) = range.millis();
    let to = until.map_or(to, |(at, _)| to.min(at.millis().saturating_add(1)));
    let wanted = Cell::new((from, to));
    let is_wanted = |kind: Kind| kinds.is_empty() || kinds.contains(&kind);
    let events = is_wanted(Kind::Event).then_some(&shared.events);
    for table in std::iter::once(&shared.changes).chain(events) {
        let scan = Scan::for_devices(table, std::slice::from_ref(target), (from, to), &trouble);
        scan.visit_device(&target.device, &wanted, true, |found| {
            let mut found = decode_entries(found, &wanted, target.since)?;
            found.retain(|entry| {
                let is_before = until.is_none_or(|until| (entry.at, entry.received) <= until);
                is_before && is_wanted(entry.event.kind())
            });
            // Newest first, also within one millisecond.
            answer.entries.extend(found.into_iter().rev());
            if answer.entries.len() >= limit as usize {
                answer.trim_entries(limit);
                let oldest = answer.entries.last();
                wanted.set((oldest.map_or(to, |oldest| oldest.at.millis()), to));
            }
            Some(())
        });
    }
    answer.trim_entries(limit);
    answer.exceeded = is_timeline_too_large(&answer.entries).then_some(LimitExceeded::Size);
    trouble.finish(answer)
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
    let (trouble, mut answer) = (QueryContext::new(), QueryResult::default());
    visit_presence_changes(
        shared,
        (devices, after),
        &trouble,
        |device, at, (before, after)| {
            let change = FirstChange {
                at,
                before,
                is_deleted: after.is_none(),
            };
            answer.add_first_change(device, change);
            answer.first_changes.len() <= FIRST_CHANGES_MAX
        },
    );
    answer.exceeded =
        (answer.first_changes.len() > FIRST_CHANGES_MAX).then_some(LimitExceeded::Size);
    trouble.finish(answer)
}

pub(super) fn outages(
    shared: &Shared,
    devices: &Devices,
    range: TimeRange,
    step: u64,
) -> QueryResult {
    let (trouble, mut answer) = (QueryContext::new(), QueryResult::default());
    let (from, to) = range.millis();
    visit_presence_changes(
        shared,
        (devices, range.from),
        &trouble,
        |_, at, (before, after)| {
            // A change exactly at the start of a bucket belongs to that bucket's initial state.
            let at = at.millis() - 1;
            let start = if at < to {
                at - (at - from) % step.max(1)
            } else {
                to
            };
            let outage = answer.outages.entry(Timestamp::from_millis(start));
            let outage = outage.or_default();
            let is_offline = |standing: PresenceSnapshot| standing.state == Presence::Offline;
            match (before.is_some_and(is_offline), after.map(is_offline)) {
                (false, Some(true)) => outage.went += 1,
                (true, Some(false)) => outage.came += 1,
                (true, None) => outage.deleted += 1,
                (false, Some(false) | None) | (true, Some(true)) => {},
            }
            true
        },
    );
    trouble.finish(answer)
}

/// Visits presence changes later than `after` until the visitor returns `false`.
fn visit_presence_changes(
    shared: &Shared,
    (devices, after): (&Devices, Timestamp),
    trouble: &QueryContext,
    mut visit: impl FnMut(&str, Timestamp, (Option<PresenceSnapshot>, Option<PresenceSnapshot>)) -> bool,
) {
    let times = (after.millis().saturating_add(1), u64::MAX);
    let wanted = Cell::new(times);
    let mut read = |device: &str, since: Timestamp, found: RecordBlock<'_>| {
        for entry in decode_entries(found, &wanted, since)? {
            if let Event::Presence { before, after } = entry.event
                && !visit(device, entry.at, (before, after))
            {
                wanted.set((0, 0));
            }
        }
        Some(())
    };
    match devices {
        Devices::Named(targets) => {
            let scan = Scan::for_devices(&shared.changes, targets, times, trouble);
            for Target { device, since } in targets {
                scan.visit_device(device, &wanted, false, |found| read(device, *since, found));
            }
        },
        Devices::Share(keys) => {
            let scan = Scan::for_key_range(&shared.changes, *keys, times, trouble);
            scan.visit_all(*keys, &wanted, |device, found| {
                read(device, shared.cutoff(device), found)
            });
        },
    }
}

/// Decodes the entries in the `wanted` range, in recording order.
fn decode_entries(
    found: RecordBlock<'_>,
    wanted: &ScanRange,
    since: Timestamp,
) -> Option<Vec<Entry>> {
    let bytes = match found {
        RecordBlock::Buffer(buffer) => buffer.records.as_slice(),
        RecordBlock::Chunk(bytes, _) => bytes,
    };
    let (from, to) = wanted.get();
    let records = Record::decode_all(bytes);
    let records =
        records.filter(|one| (from..to).contains(&one.at) && one.received >= since.millis());
    let entries = records.map(|record| {
        Some(Entry {
            at: Timestamp::from_millis(record.at),
            received: Timestamp::from_millis(record.received),
            event: Event::decode(record.body)?,
        })
    });
    entries.collect()
}
