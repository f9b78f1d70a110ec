//! Lists the devices that have values. Files are in hash order, so each page scans its time range.

use std::{cell::Cell, collections::BTreeSet};

use super::{
    samples::visit_columns,
    scan::{QueryContext, RecordBlock, Scan},
};
use crate::{
    codec::{batch::Record, hourly},
    key::{self, DAY, HOUR, KeyRange, SLOTS},
    query::{LimitExceeded, QueryResult, TimeRange},
    store::Shared,
};

pub(super) fn page(
    shared: &Shared,
    range: TimeRange,
    after: Option<&str>,
    limit: u32,
) -> QueryResult {
    let context = QueryContext::new();
    let mut page = Page {
        shared,
        range,
        after,
        limit: limit as usize,
        device_ids: BTreeSet::new(),
    };

    // Records move in this order, so a concurrent flush or rollup hides none.
    page.add_head();
    let (from, to) = range.millis();
    let mut scan = Scan::for_devices(&shared.samples, &[], (from, to), &context);
    // Hourly rows list the same devices, and are much smaller than the chunks.
    if from % HOUR == 0 && to % HOUR == 0 {
        scan.files
            .retain(|(file, _)| !file.partition.is_rolled_up().unwrap_or(false));
    }
    scan.visit_all(
        KeyRange::ALL,
        &Cell::new(range.millis()),
        |device, chunk| page.add_chunk(device, chunk),
    );
    page.add_hourly(&context);

    let mut result = QueryResult::default();
    for name in &page.device_ids {
        result.add_device(name);
    }
    let mut result = context.finish(result);
    // After a timeout, the caller can split the time range.
    result.exceeded_limit = result.exceeded_limit.and(Some(LimitExceeded::Size));
    result
}

struct Page<'a> {
    shared: &'a Shared,
    range: TimeRange,
    after: Option<&'a str>,
    limit: usize,
    device_ids: BTreeSet<String>,
}

impl Page<'_> {
    /// Returns the device's cutoff, or `None` if its records cannot change the page.
    fn candidate_cutoff(&self, device: &str) -> Option<u64> {
        let is_within_page = self.device_ids.len() < self.limit
            || Some(device) < self.device_ids.last().map(String::as_str);
        let is_candidate =
            is_within_page && Some(device) > self.after && !self.device_ids.contains(device);
        is_candidate.then(|| self.shared.cutoff(device).millis())
    }

    fn insert(&mut self, device: &str) {
        self.device_ids.insert(device.to_owned());
        if self.device_ids.len() > self.limit {
            self.device_ids.pop_last();
        }
    }

    fn add_head(&mut self) {
        let shared = self.shared;
        let (from, to) = self.range.millis();

        // The writer can take the lock between two slots.
        for slot_index in 0..SLOTS {
            let head = shared.samples.head.read();
            let buffers = head.slots.get(slot_index).map(|slot| &slot.buffers);
            for (device, buffer) in buffers.into_iter().flatten() {
                if let Some(cutoff) = self.candidate_cutoff(device)
                    && Record::decode_all(&buffer.records)
                        .any(|record| (from..to).contains(&record.at) && record.received >= cutoff)
                {
                    self.insert(device);
                }
            }
        }
    }

    fn add_chunk(&mut self, device: &str, chunk: RecordBlock<'_>) -> Option<()> {
        let Some(cutoff) = self.candidate_cutoff(device) else {
            return Some(());
        };
        let (from, to) = self.range.millis();
        visit_columns(chunk, &[], |column| {
            let mut samples = column.samples();
            if samples.any(|(at, received, _)| (from..to).contains(&at) && received >= cutoff) {
                self.insert(device);
            }
        })
    }

    fn add_hourly(&mut self, context: &QueryContext) {
        let shared = self.shared;
        let (from, to) = self.range.millis();
        let files = context.open(&shared.hourly, (from, to), |month| {
            month.first_day * DAY < to && month.end_day * DAY > from
        });

        for file in &files {
            let days = file.first_day.max(from / DAY)..file.end_day.min(to.div_ceil(DAY));
            for day in days.take_while(|_| !context.is_timed_out()) {
                let ids = key::hourly_ids_of_day(day - file.first_day);
                context.rows(&shared.hourly, file, ids, |_, row| {
                    let Some(cutoff) = self.candidate_cutoff(row.device) else {
                        return Some(());
                    };
                    let is_wanted = |hour: &hourly::Hour| {
                        (from..to).contains(&(day * DAY + hour.index_in_day * HOUR))
                            && hour.first_received >= cutoff
                    };
                    hourly::read(
                        row.body,
                        &file.partition.dictionary,
                        |_| true,
                        |_, hours| {
                            if hours.iter().any(is_wanted) {
                                self.insert(row.device);
                            }
                        },
                    )
                });
            }
        }
    }
}
