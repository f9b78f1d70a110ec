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
    (devices, metrics): (&[Target], &[String]),
    range: TimeRange,
    (after, limit): (Option<Position>, u32),
) -> QueryResult {
    let trouble = QueryContext::new();
    let scan = Scan::for_devices(&shared.samples, devices, range.millis(), &trouble);
    let mut answer = QueryResult::default();
    let mut trim_at = 2 * limit as usize;
    for (device, target) in (0..).zip(devices) {
        let from = match after {
            Some(after) if after.device > device => continue,
            Some(after) if after.device == device => after.at.max(range.from),
            Some(_) | None => range.from,
        };
        let wanted = Cell::new((from.millis(), range.to.millis()));
        scan.visit_device(&target.device, &wanted, false, |found| {
            let read = visit_columns(found, metrics, |column| {
                let ((from, to), metric) = (wanted.get(), Arc::<str>::from(column.metric));
                let samples = column.samples().filter(|(at, ..)| (from..to).contains(at));
                let samples = samples.map(|(at, received, value)| Sample {
                    position: Position {
                        device,
                        at: Timestamp::from_millis(at),
                        received: Timestamp::from_millis(received),
                    },
                    metric: Arc::clone(&metric),
                    value,
                });
                answer
                    .samples
                    .extend(samples.filter(|Sample { position, .. }| {
                        position.received >= target.since && Some(*position) > after
                    }));
            });
            if answer.samples.len() > trim_at {
                answer.trim_samples(limit);
                trim_at = 2 * answer.samples.len();
                let cut = answer.cut.filter(|cut| cut.device == device);
                wanted.set((from.millis(), cut.map_or(0, |cut| cut.at.millis() + 1)));
            }
            read
        });
        if answer.cut.is_some() || answer.samples.len() > limit as usize {
            break;
        }
    }
    answer.trim_samples(limit);
    trouble.finish(answer)
}

/// Visits the columns of the selected metrics. An alias counts in reports that lack the exact name.
pub(super) fn visit_columns(
    found: RecordBlock<'_>,
    metrics: &[String],
    mut visit: impl FnMut(Column<'_>),
) -> Option<()> {
    let wants = |metric: &str| is_wanted(metrics, metric);
    let aliases = aliases(metrics);
    if aliases.is_empty() {
        return read_columns(found, wants, visit);
    }

    // The columns of the same reports have the same times.
    let key = |column: Column<'_>| {
        (
            column.metric.to_owned(),
            column.at.to_vec(),
            column.received.to_vec(),
        )
    };
    let mut exact = BTreeSet::new();
    read_columns(found, wants, |column| {
        exact.insert(key(column));
        visit(column);
    })?;

    let is_alias = |metric: &str| aliases.contains_key(metric);
    read_columns(found, is_alias, |column| {
        if let Some(metric) = aliases.get(column.metric) {
            let renamed = Column { metric, ..column };
            if !exact.contains(&key(renamed)) {
                visit(renamed);
            }
        }
    })
}

fn read_columns(
    found: RecordBlock<'_>,
    wants: impl Fn(&str) -> bool,
    visit: impl FnMut(Column<'_>),
) -> Option<()> {
    match found {
        RecordBlock::Buffer(buffer) => {
            chunk::read_records(&buffer.records, &buffer.layouts, wants, visit);
            Some(())
        },
        RecordBlock::Chunk(bytes, dictionary) => chunk::read(bytes, dictionary, wants, visit),
    }
}
