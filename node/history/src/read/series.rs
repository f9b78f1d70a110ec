//! Aggregates samples into time buckets. Each day file counts once, through either its chunks or
//! its hourly rollup.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use umbel_core::time::Timestamp;

use super::{
    aliases, is_wanted,
    samples::visit_columns,
    scan::{OpenPartition, QueryContext, Scan},
};
use crate::{
    codec::{
        hourly::{self, Hour},
        row::Dictionary,
    },
    files::Folder,
    key::{DAY, HOUR, Key},
    query::{Bucket, LimitExceeded, Position, QueryResult, Target, TimeRange},
    store::Shared,
    summary::Summary,
};

/// Maximum buckets per response, which amounts to a few megabytes.
pub(crate) const BUCKETS_MAX: usize = 20_000;
/// Maximum names that one device adds to a metric list, so that it cannot crowd out the metrics of
/// other devices.
const NAMES_PER_DEVICE_MAX: usize = 1_000;

pub(super) fn buckets(
    shared: &Shared,
    devices: &[Target],
    metrics: &[String],
    range: TimeRange,
    step_ms: u64,
    by_device: bool,
) -> QueryResult {
    let context = QueryContext::new();
    let (from, to) = range.millis();
    let mut scan = Scan::for_devices(&shared.samples, devices, (from, to), &context);
    if [from, to, step_ms].iter().all(|time| time % HOUR == 0) {
        let is_rolled_up = |file: &OpenPartition| file.partition.is_rolled_up().unwrap_or(false);
        scan.files.retain(|(file, _)| !is_rolled_up(file));
    }

    let hourly_reader = HourlyReader {
        folder: &shared.hourly,
        files: context.open(&shared.hourly, (from, to), |month| {
            month.first_day * DAY < to && month.end_day * DAY > from
        }),
        raw_days: scan.files.iter().map(|(file, _)| file.first_day).collect(),
        context: &context,
    };

    let mut totals = Totals {
        range: (from, to),
        step_ms: step_ms.max(1),
        metrics: BTreeMap::new(),
        bucket_count: 0,
        names_left: usize::MAX,
        truncated_at: None,
    };
    let names_max = names_max(devices.len(), range, step_ms, by_device);

    let mut devices: Vec<_> = (0..).zip(devices).collect();
    // Key order matches the order on disk.
    devices.sort_by_cached_key(|(_, target)| Key::for_device(&target.device));
    let scan_range = Cell::new((from, to));

    for (index, target) in devices {
        let device = if by_device { index } else { 0 };
        totals.names_left = names_max.map_or(usize::MAX, |limit| {
            limit.min(BUCKETS_MAX - totals.bucket_count)
        });
        scan.visit_device(&target.device, &scan_range, false, |block| {
            visit_columns(block, metrics, |column| {
                let samples = column.samples();
                let samples = samples.filter(|(_, received, _)| *received >= target.since.millis());
                let samples = samples.map(|(at, _, value)| (at, Summary::from_sample(value)));
                totals.add(device, column.metric, samples);
            })
        });
        hourly_reader.add(target, metrics, device, &mut totals);
        if totals.bucket_count > BUCKETS_MAX || context.is_timed_out() {
            break;
        }
    }

    context.finish(totals.into_query_result())
}

/// Returns the number of names at which a device is truncated. `None` means that the caller can
/// split the query, so a large result is rejected instead.
pub(crate) fn names_max(
    device_count: usize,
    range: TimeRange,
    step_ms: u64,
    by_device: bool,
) -> Option<usize> {
    let (from, to) = range.millis();
    match (to.saturating_sub(from) <= step_ms, by_device) {
        (true, false) => Some(NAMES_PER_DEVICE_MAX),
        (true, true) if device_count == 1 => Some(BUCKETS_MAX),
        (true, true) | (false, _) => None,
    }
}

/// The hourly rows of a query.
struct HourlyReader<'a> {
    folder: &'a Folder,
    files: Vec<OpenPartition>,
    /// The day files whose chunks are read instead.
    raw_days: BTreeSet<u64>,
    context: &'a QueryContext,
}

impl HourlyReader<'_> {
    fn add(&self, target: &Target, metrics: &[String], device: u32, totals: &mut Totals) {
        let key = Key::for_device(&target.device);
        let (from, to) = totals.range;
        for file in &self.files {
            for day in file.first_day.max(from / DAY)..file.end_day.min(to.div_ceil(DAY)) {
                let ids = key.hourly_ids(day - file.first_day);
                self.context.rows(self.folder, file, ids, |_, row| {
                    if row.device != target.device || self.raw_days.contains(&row.source) {
                        return Some(());
                    }
                    visit_hours(
                        row.body,
                        &file.partition.dictionary,
                        metrics,
                        |metric, hours| {
                            let summaries = hours.iter();
                            let summaries = summaries
                                .filter(|hour| hour.first_received >= target.since.millis());
                            let summaries = summaries
                                .map(|hour| (day * DAY + hour.index_in_day * HOUR, hour.summary));
                            totals.add(device, metric, summaries);
                        },
                    )
                });
            }
        }
    }
}

/// Visits the hours of the selected metrics. An alias counts in hours that lack the exact name.
fn visit_hours(
    row: &[u8],
    dictionary: &Dictionary,
    metrics: &[String],
    mut visit: impl FnMut(&str, &[Hour]),
) -> Option<()> {
    let is_selected = |metric: &str| is_wanted(metrics, metric);
    let aliases = aliases(metrics);
    if aliases.is_empty() {
        return hourly::read(row, dictionary, is_selected, visit);
    }

    let mut exact_matches = BTreeSet::new();
    hourly::read(row, dictionary, is_selected, |metric, hours| {
        exact_matches.extend(
            hours
                .iter()
                .map(|hour| (metric.to_owned(), hour.index_in_day)),
        );
        visit(metric, hours);
    })?;

    let is_alias = |metric: &str| aliases.contains_key(metric);
    hourly::read(row, dictionary, is_alias, |alias, hours| {
        if let Some(&metric) = aliases.get(alias) {
            let mut hours = hours.to_vec();
            hours.retain(|hour| !exact_matches.contains(&(metric.to_owned(), hour.index_in_day)));
            visit(metric, &hours);
        }
    })
}

struct Totals {
    range: (u64, u64),
    step_ms: u64,
    /// Keyed by metric, then by device and bucket start.
    metrics: BTreeMap<Arc<str>, BTreeMap<(u32, u64), Summary>>,
    bucket_count: usize,
    /// Number of new names that the current device may still add.
    names_left: usize,
    truncated_at: Option<Position>,
}

impl Totals {
    /// Adds values, which must be in time order.
    fn add(&mut self, device: u32, metric: &str, values: impl Iterator<Item = (u64, Summary)>) {
        let (from, to) = self.range;
        let mut values = values.filter(|(at, _)| (from..to).contains(at)).peekable();
        if values.peek().is_none() || self.bucket_count > BUCKETS_MAX {
            return;
        }

        if !self.metrics.contains_key(metric) {
            let Some(names_left) = self.names_left.checked_sub(1) else {
                let at = Timestamp::from_millis(from);
                self.truncated_at = Some(Position {
                    device,
                    at,
                    received: at,
                });
                return;
            };
            self.names_left = names_left;
            self.metrics.insert(metric.into(), BTreeMap::new());
        }

        let Some(buckets) = self.metrics.get_mut(metric) else {
            return;
        };
        while let Some((at, first)) = values.next() {
            let bucket_start = at - (at - from) % self.step_ms;
            let total = buckets.entry((device, bucket_start)).or_default();
            self.bucket_count += usize::from(total.count == 0);
            total.merge(first);
            let bucket_end = bucket_start.saturating_add(self.step_ms);
            while let Some((_, next)) =
                values.next_if(|(at, _)| (bucket_start..bucket_end).contains(at))
            {
                total.merge(next);
            }
        }
    }

    fn into_query_result(self) -> QueryResult {
        let buckets = self.metrics.into_iter().flat_map(|(metric, buckets)| {
            buckets
                .into_iter()
                .map(move |((device, at), summary)| Bucket {
                    device,
                    at: Timestamp::from_millis(at),
                    metric: Arc::clone(&metric),
                    summary,
                })
        });

        let mut result = QueryResult {
            buckets: buckets.collect(),
            truncated_at: self.truncated_at,
            exceeded_limit: (self.bucket_count > BUCKETS_MAX).then_some(LimitExceeded::Size),
            ..QueryResult::default()
        };
        result.sort_buckets();
        result
    }
}
