//! Translates a [`Query`] into statements, and their rows into a [`QueryResult`].

use std::{collections::BTreeSet, ops::ControlFlow, slice};

use umbel_core::{streams::unwrapped_name, time::Timestamp};

use super::{RowReader, Statement};
use crate::{
    Bucket, Devices, Entry, Event, FirstChange, KeyRange, Kind, LimitExceeded, Outage, Position,
    PresenceSnapshot, Query, QueryResult, Sample, Summary, Target, TimeRange,
    event::STATES,
    read::{
        events::{FIRST_CHANGES_MAX, is_timeline_too_large},
        series::{BUCKETS_MAX, names_max},
    },
};

const SAMPLES: &str = include_str!("../../sql/read/samples.sql");
const SERIES: &str = include_str!("../../sql/read/series.sql");
const TIMELINE: &str = include_str!("../../sql/read/timeline.sql");
const FIRST_CHANGES: &str = include_str!("../../sql/read/first_changes.sql");
const OUTAGES: &str = include_str!("../../sql/read/outages.sql");
const DEVICES: &str = include_str!("../../sql/read/devices.sql");

/// ClickHouse limits a parameter to 128 KiB.
const TARGETS_MAX: usize = 500;

/// The part of a query that one request answers.
#[derive(Debug)]
pub struct ReadStep<'a> {
    query: &'a Query,
    /// In strictly ascending order.
    targets: &'a [Target],
    /// Index of the first target among the devices of the query.
    offset: u32,
}

impl<'a> ReadStep<'a> {
    pub fn plan(query: &'a Query) -> Vec<Self> {
        let all_targets = match query {
            Query::Samples { devices, .. }
            | Query::Series { devices, .. }
            | Query::FirstChanges {
                devices: Devices::Named(devices),
                ..
            }
            | Query::Outages {
                devices: Devices::Named(devices),
                ..
            } => devices.as_slice(),
            Query::Timeline { device, .. } => slice::from_ref(device),
            Query::FirstChanges { .. } | Query::Outages { .. } | Query::Devices { .. } => {
                return vec![Self {
                    query,
                    targets: &[],
                    offset: 0,
                }];
            },
        };

        let mut offset = if let Query::Samples {
            after: Some(after), ..
        } = query
        {
            after.device
        } else {
            0
        };
        let remaining = all_targets.get(offset as usize..).unwrap_or_default();

        let mut steps = Vec::new();
        for sorted_run in remaining.chunk_by(|target, next| target.device < next.device) {
            for targets in sorted_run.chunks(TARGETS_MAX) {
                steps.push(Self {
                    query,
                    targets,
                    offset,
                });
                offset += u32::try_from(targets.len()).unwrap_or_default();
            }
        }
        steps
    }

    pub fn statement(&self) -> Statement {
        let statement = match self.query {
            Query::Samples {
                metrics,
                range,
                after,
                limit,
                ..
            } => self
                .with_cursor(select_metrics(SAMPLES, *range, metrics), *after)
                .number("limit", u64::from(*limit).max(1)),
            Query::Series {
                metrics,
                range,
                step,
                by_device,
                ..
            } => select_metrics(SERIES, *range, metrics)
                .number("step", (*step).max(1))
                .number("by_device", u64::from(*by_device))
                .number(
                    "names_max",
                    self.names_max().unwrap_or(u32::MAX as usize) as u64,
                )
                .number("limit", (BUCKETS_MAX + 1 + self.targets.len()) as u64),
            Query::Timeline {
                kinds,
                range,
                until,
                limit,
                ..
            } => {
                let kinds: Vec<_> = kinds.iter().map(|kind| *kind as u64).collect();
                select_range(TIMELINE, *range)
                    .numbers("kinds", &kinds)
                    .number("until_at", until.map_or(u64::MAX, |(at, _)| at.millis()))
                    .number(
                        "until_received",
                        until.map_or(u64::MAX, |(_, at)| at.millis()),
                    )
                    .number("limit", u64::from(*limit))
            },
            Query::FirstChanges { devices, after } => {
                select_changes(FIRST_CHANGES, devices, *after)
                    .number("limit", FIRST_CHANGES_MAX as u64 + 1)
            },
            Query::Outages {
                devices,
                range,
                step,
            } => select_changes(OUTAGES, devices, range.from)
                .number("to", range.to.millis())
                .number("step", (*step).max(1)),
            Query::Devices {
                range,
                after,
                limit,
            } => select_range(DEVICES, *range)
                .text("after", after.as_deref().unwrap_or_default())
                .number("limit", u64::from(*limit)),
        };

        self.with_targets(statement)
    }

    fn with_targets(&self, statement: Statement) -> Statement {
        let targets = self.targets.iter();
        let (devices, since): (Vec<_>, Vec<_>) = targets
            .map(|target| (target.device.as_str(), target.since.millis()))
            .unzip();
        statement
            .texts("devices", &devices)
            .numbers("since", &since)
    }

    fn with_cursor(&self, statement: Statement, after: Option<Position>) -> Statement {
        let after = after.filter(|after| after.device == self.offset);
        let device = self
            .targets
            .first()
            .map_or("", |target| target.device.as_str());
        statement
            .text("start_device", device)
            .number("start_at", after.map_or(0, |after| after.at.millis()))
            .number(
                "start_received",
                after.map_or(0, |after| after.received.millis().saturating_add(1)),
            )
    }

    fn names_max(&self) -> Option<usize> {
        let Query::Series {
            devices,
            range,
            step,
            by_device,
            ..
        } = self.query
        else {
            return None;
        };
        names_max(devices.len(), *range, *step, *by_device)
    }

    /// Merges a response into `result`, and returns whether later steps are needed. Returns `None`
    /// if the response is malformed.
    pub fn merge(&self, response: &[u8], result: &mut QueryResult) -> Option<ControlFlow<()>> {
        let mut rows = RowReader::new(response);
        let mut partial = QueryResult::default();
        while !rows.is_empty() {
            self.read_row(&mut rows, &mut partial)?;
        }
        result.merge(partial, self.query);

        if self.names_max().is_some()
            && let Some(first_omitted) = result.buckets.get(BUCKETS_MAX)
        {
            result.truncated_at = Some(position_of(first_omitted));
            result.buckets.truncate(BUCKETS_MAX);
        }
        if result.buckets.len() > BUCKETS_MAX
            || result.first_changes.len() > FIRST_CHANGES_MAX
            || is_timeline_too_large(&result.entries)
        {
            result.exceeded_limit = Some(LimitExceeded::Size);
        }

        let is_page_full =
            matches!(self.query, Query::Samples { .. }) && result.truncated_at.is_some();
        Some(if is_page_full || result.exceeded_limit.is_some() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    }

    fn read_row(&self, row: &mut RowReader<'_>, partial: &mut QueryResult) -> Option<()> {
        match self.query {
            Query::Samples { .. } => partial.samples.push(read_sample(row, self.offset)?),
            Query::Series { by_device, .. } => {
                let bucket = read_bucket(row, if *by_device { self.offset } else { 0 })?;
                let is_omitted = row.u8()? != 0;
                if is_omitted {
                    partial.truncated_at = Some(position_of(&bucket));
                } else {
                    partial.buckets.push(bucket);
                }
            },
            Query::Timeline { .. } => partial.entries.push(read_entry(row)?),
            Query::FirstChanges { .. } => {
                let device = row.text()?;
                let change = FirstChange {
                    at: read_time(row)?,
                    before: read_presence(row)?,
                    is_deleted: row.u8()? != 0,
                };
                partial.add_first_change(device, change);
            },
            Query::Outages { .. } => {
                let start = read_time(row)?;
                let outage = Outage {
                    went_offline: row.u64()?,
                    came_back: row.u64()?,
                    deleted: row.u64()?,
                };
                partial.outages.insert(start, outage);
            },
            Query::Devices { .. } => partial.add_device(row.text()?),
        }
        Some(())
    }
}

fn select_range(sql: &'static str, range: TimeRange) -> Statement {
    Statement::new(sql)
        .number("from", range.from.millis())
        .number("to", range.to.millis())
}

fn select_metrics(sql: &'static str, range: TimeRange, metrics: &[String]) -> Statement {
    let distinct: BTreeSet<&str> = metrics.iter().map(String::as_str).collect();
    let names: Vec<&str> = distinct.into_iter().collect();
    let unwrapped: Vec<_> = names.iter().copied().map(unwrapped_name).collect();
    let aliases: Vec<&str> = unwrapped
        .iter()
        .map(|alias| alias.as_deref().unwrap_or_default())
        .collect();
    select_range(sql, range)
        .texts("metrics", &names)
        .texts("aliases", &aliases)
}

fn select_changes(sql: &'static str, devices: &Devices, after: Timestamp) -> Statement {
    let (first_key, last_key) = match devices {
        Devices::Named(_) => KeyRange::ALL.sql_bounds(),
        Devices::Share(keys) => keys.sql_bounds(),
    };
    Statement::new(sql)
        .number("after", after.millis())
        .number("first_key", first_key.cast_unsigned())
        .number("last_key", last_key.cast_unsigned())
}

const fn position_of(bucket: &Bucket) -> Position {
    Position {
        device: bucket.device,
        at: bucket.at,
        received: bucket.at,
    }
}

fn read_time(row: &mut RowReader<'_>) -> Option<Timestamp> {
    row.u64().map(Timestamp::from_millis)
}

fn read_sample(row: &mut RowReader<'_>, offset: u32) -> Option<Sample> {
    Some(Sample {
        position: Position {
            device: row.u32()?.checked_add(offset)?,
            at: read_time(row)?,
            received: read_time(row)?,
        },
        metric: row.text()?.into(),
        value: row.f64()?,
    })
}

fn read_bucket(row: &mut RowReader<'_>, offset: u32) -> Option<Bucket> {
    Some(Bucket {
        device: row.u32()?.checked_add(offset)?,
        at: read_time(row)?,
        metric: row.text()?.into(),
        summary: Summary {
            count: row.u64()?,
            min: row.f64()?,
            max: row.f64()?,
            sum: row.f64()?,
        },
    })
}

fn read_entry(row: &mut RowReader<'_>) -> Option<Entry> {
    let at = read_time(row)?;
    let received = read_time(row)?;
    let kind = *Kind::ALL.get(usize::from(row.u8()?))?;
    let is_presence = row.u8()? != 0;

    let presence_event = Event::Presence {
        before: read_presence(row)?,
        after: read_presence(row)?,
    };
    let note_event = Event::Note {
        kind,
        summary: row.text()?.to_owned(),
        details: row.text()?.to_owned(),
    };
    Some(Entry {
        at,
        received,
        event: if is_presence {
            presence_event
        } else {
            note_event
        },
    })
}

#[expect(
    clippy::option_option,
    reason = "the outer `None` is a malformed row, as in all decoders"
)]
fn read_presence(row: &mut RowReader<'_>) -> Option<Option<PresenceSnapshot>> {
    let state_code = usize::from(row.u8()?);
    let reason = row.text()?.to_owned();
    let since = read_time(row)?;
    let Some(index) = state_code.checked_sub(1) else {
        return Some(None);
    };
    Some(Some(PresenceSnapshot {
        state: *STATES.get(index)?,
        reason,
        since,
    }))
}
