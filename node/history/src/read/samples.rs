//! Paginated queries for raw samples.

use std::{cell::Cell, collections::BTreeSet, sync::Arc};

use umbel_core::time::Timestamp;

use super::{
    aliases, is_wanted,
    scan::{QueryContext, RecordBlock, Scan},
};
use crate::{
    codec::chunk::{self, Column},
    query::{Position, QueryResult, Sample, Target, TimeRange},
    store::Shared,
};

pub(super) fn page(
    shared: &Shared,
    devices: &[Target],
    metrics: &[String],
    range: TimeRange,
    after: Option<Position>,
    limit: u32,
) -> QueryResult {
    let context = QueryContext::new();
    let scan = Scan::for_devices(&shared.samples, devices, range.millis(), &context);
    let mut result = QueryResult::default();
    let mut trim_threshold = 2 * limit as usize;

    for (device_index, target) in (0..).zip(devices) {
        let from = match after {
            Some(after) if after.device > device_index => continue,
            Some(after) if after.device == device_index => after.at.max(range.from),
            Some(_) | None => range.from,
        };
        let scan_range = Cell::new((from.millis(), range.to.millis()));
        scan.visit_device(&target.device, &scan_range, false, |block| {
            let decoded = visit_columns(block, metrics, |column| {
                let ((from, to), metric) = (scan_range.get(), Arc::<str>::from(column.metric));
                let samples = column.samples().filter(|(at, ..)| (from..to).contains(at));
                let samples = samples.map(|(at, received, value)| Sample {
                    position: Position {
                        device: device_index,
                        at: Timestamp::from_millis(at),
                        received: Timestamp::from_millis(received),
                    },
                    metric: Arc::clone(&metric),
                    value,
                });
                result
                    .samples
                    .extend(samples.filter(|Sample { position, .. }| {
                        position.received >= target.since && Some(*position) > after
                    }));
            });

            if result.samples.len() > trim_threshold {
                result.trim_samples(limit);
                trim_threshold = 2 * result.samples.len();
                let cutoff = result
                    .truncated_at
                    .filter(|cutoff| cutoff.device == device_index);
                scan_range.set((
                    from.millis(),
                    cutoff.map_or(0, |cutoff| cutoff.at.millis() + 1),
                ));
            }
            decoded
        });
        if result.truncated_at.is_some() || result.samples.len() > limit as usize {
            break;
        }
    }

    result.trim_samples(limit);
    context.finish(result)
}

/// Visits the columns of the selected metrics. An alias counts in reports that lack the exact name.
pub(super) fn visit_columns(
    block: RecordBlock<'_>,
    metrics: &[String],
    mut visit: impl FnMut(Column<'_>),
) -> Option<()> {
    let is_selected = |metric: &str| is_wanted(metrics, metric);
    let aliases = aliases(metrics);
    if aliases.is_empty() {
        return read_columns(block, is_selected, visit);
    }

    // The columns of the same reports have the same times.
    let column_key = |column: Column<'_>| {
        (
            column.metric.to_owned(),
            column.at.to_vec(),
            column.received.to_vec(),
        )
    };
    let mut exact_matches = BTreeSet::new();
    read_columns(block, is_selected, |column| {
        exact_matches.insert(column_key(column));
        visit(column);
    })?;

    let is_alias = |metric: &str| aliases.contains_key(metric);
    read_columns(block, is_alias, |column| {
        if let Some(metric) = aliases.get(column.metric) {
            let renamed = Column { metric, ..column };
            if !exact_matches.contains(&column_key(renamed)) {
                visit(renamed);
            }
        }
    })
}

fn read_columns(
    block: RecordBlock<'_>,
    is_selected: impl Fn(&str) -> bool,
    visit: impl FnMut(Column<'_>),
) -> Option<()> {
    match block {
        RecordBlock::Buffer(buffer) => {
            chunk::read_records(&buffer.records, &buffer.layouts, is_selected, visit);
            Some(())
        },
        RecordBlock::Chunk(bytes, dictionary) => chunk::read(bytes, dictionary, is_selected, visit),
    }
}
