//! Converts reports to rows. Writes are idempotent.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, SystemTime},
};

use tokio_postgres::{
    Error,
    types::{ToSql, Type},
};
use umbel_core::{streams::Report, time::Timestamp};

use super::Database;
use crate::{
    connection::InFlightRecord,
    f2,
    record::{Body, Record},
};

/// Value and late flag, keyed by device, metric and timestamp with microseconds. Postgres rejects
/// an upsert that touches a row twice, so the last value wins here. The sorted order avoids
/// deadlocks between nodes.
type Rows = BTreeMap<(i32, i32, (Timestamp, u64)), (f64, bool)>;

type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// A report, the topic that it came from, and its record.
type ReportRef<'a> = (&'a Report, &'a str, &'a Record);

impl Database {
    /// Writes the items that have no outcome yet.
    pub(super) async fn write(&mut self, items: &[InFlightRecord]) -> Result<(), Error> {
        let mut reports: Vec<ReportRef<'_>> = Vec::new();
        for InFlightRecord {
            record, outcome, ..
        } in items
        {
            if let (None, Body::Report(report, topic)) = (outcome, &record.body) {
                reports.push((report, topic, record));
            }
        }

        if self.target.ids.is_none() {
            let client = &self.client;
            let schema = &self.tables.schema;
            let (mut devices, mut metrics) = <(BTreeSet<_>, BTreeSet<_>)>::default();
            for (report, ..) in &reports {
                devices.insert(report.device.as_str());
                metrics.extend(report.readings.iter().map(|(name, _)| name));
            }
            self.devices.resolve(client, schema, devices).await?;
            self.metrics.resolve(client, schema, metrics).await?;
            self.write_events(&reports).await?;
        }

        let rows = self.rows(&reports);
        if let Some(partitions) = &mut self.partitions {
            let days = rows
                .keys()
                .map(|(.., (at, _))| super::partitions::day(*at))
                .collect();
            partitions.ensure(&self.client, &self.tables, days).await?;
        }
        self.write_readings(&rows).await
    }

    fn rows(&self, reports: &[ReportRef<'_>]) -> Rows {
        let mut rows = Rows::new();
        for (report, topic, record) in reports {
            // A device that drains its queue delivers many reports in one millisecond. Keep them
            // from overwriting each other.
            let uses_receive_time = report.at == report.received_at && self.target.ids.is_none();
            let micros = if uses_receive_time {
                record.id.sequence() % 1000
            } else {
                0
            };
            let mut add_row = |(device, metric, value)| {
                rows.insert(
                    (device, metric, (report.at, micros)),
                    (value, record.is_late),
                );
            };

            if let Some(ids) = &self.target.ids {
                f2::points(report, topic, record.row_ids.as_ref(), ids)
                    .into_iter()
                    .for_each(add_row);
            } else if let Some(device) = self.devices.get(report.device.as_str()) {
                for (name, value) in report.readings.iter() {
                    if let Some(metric) = self.metrics.get(name) {
                        add_row((device, metric, value));
                    }
                }
            }
        }
        rows
    }

    async fn write_readings(&self, rows: &Rows) -> Result<(), Error> {
        if rows.is_empty() {
            return Ok(());
        }

        let times: Vec<_> = rows
            .keys()
            .map(|(.., (at, micros))| to_system_time(*at) + Duration::from_micros(*micros))
            .collect();
        let (devices, metrics): (Vec<_>, Vec<_>) = rows.keys().map(|key| (key.0, key.1)).unzip();
        let (values, late_flags): (Vec<f64>, Vec<bool>) = rows.values().copied().unzip();
        let mut parameters: Vec<Parameter<'_>> = vec![
            (&times, Type::TIMESTAMPTZ_ARRAY),
            (&devices, Type::INT4_ARRAY),
            (&metrics, Type::INT4_ARRAY),
            (&values, Type::FLOAT8_ARRAY),
        ];

        let table = self.tables.readings();
        let statement = if self.target.ids.is_some() {
            format!(
                "INSERT INTO {table} AS stored (\"timestamp\", device_id, datapoint_id, value) SELECT * FROM unnest($1, $2, $3, $4) \
                 ON CONFLICT (\"timestamp\", device_id, datapoint_id) DO UPDATE SET value = excluded.value \
                 WHERE stored.value IS DISTINCT FROM excluded.value"
            )
        } else {
            parameters.push((&late_flags, Type::BOOL_ARRAY));
            format!(
                "INSERT INTO {table} AS stored (time, device_id, metric_id, value, late) SELECT * FROM unnest($1, $2, $3, $4, $5) \
                 ON CONFLICT (device_id, metric_id, time) DO UPDATE SET value = excluded.value, late = excluded.late \
                 WHERE stored.value IS DISTINCT FROM excluded.value"
            )
        };
        self.client
            .execute_typed(&statement, &parameters)
            .await
            .map(drop)
    }

    async fn write_events(&self, reports: &[ReportRef<'_>]) -> Result<(), Error> {
        let mut ids = Vec::new();
        let mut times = Vec::new();
        let mut late_flags = Vec::new();
        let [mut devices, mut streams] = <[Vec<&str>; 2]>::default();
        let mut kinds = Vec::new();
        let mut data = Vec::new();
        for (report, _, record) in reports {
            if let Some(event) = &report.event {
                ids.push(record.id.to_string());
                times.push(to_system_time(report.at));
                devices.push(report.device.as_str());
                streams.push(&report.stream);
                kinds.push(event.kind.replace('\0', "\u{fffd}"));
                data.push(for_jsonb(&event.data));
                late_flags.push(record.is_late);
            }
        }
        if ids.is_empty() {
            return Ok(());
        }

        let statement = format!(
            "INSERT INTO {}.events (id, time, device, stream, kind, data, late) \
             SELECT * FROM unnest($1, $2, $3, $4, $5, $6::jsonb[], $7) ON CONFLICT DO NOTHING",
            self.tables.schema
        );
        let parameters: [Parameter<'_>; 7] = [
            (&ids, Type::TEXT_ARRAY),
            (&times, Type::TIMESTAMPTZ_ARRAY),
            (&devices, Type::TEXT_ARRAY),
            (&streams, Type::TEXT_ARRAY),
            (&kinds, Type::TEXT_ARRAY),
            (&data, Type::TEXT_ARRAY),
            (&late_flags, Type::BOOL_ARRAY),
        ];
        self.client
            .execute_typed(&statement, &parameters)
            .await
            .map(drop)
    }
}

fn to_system_time(at: Timestamp) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(at.millis())
}

/// Replaces the escapes that `jsonb` rejects, NUL and unpaired surrogates, with U+FFFD.
fn for_jsonb(json: &str) -> String {
    let code_unit = |text: &str| u16::from_str_radix(text.strip_prefix("\\u")?.get(..4)?, 16).ok();
    let mut clean = String::with_capacity(json.len());
    let mut rest = json;
    while let Some(index) = rest.find('\\') {
        let (before, escape) = rest.split_at(index);
        let (length, is_valid) = match (code_unit(escape), escape.get(6..).and_then(code_unit)) {
            (Some(0xD800..=0xDBFF), Some(0xDC00..=0xDFFF)) => (12, true),
            (Some(0 | 0xD800..=0xDFFF), _) => (6, false),
            _ => (2, true),
        };
        let (escape, after) = escape.split_at_checked(length).unwrap_or((escape, ""));
        clean.extend([before, if is_valid { escape } else { "\\ufffd" }]);
        rest = after;
    }
    clean + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nul_and_unpaired_surrogates_are_replaced() {
        assert_eq!(
            for_jsonb(r#"["a\u0000", "\\u0000", "\ud83d\ude00\ud83d", "\ude00\u00e4"]"#),
            r#"["a\ufffd", "\\u0000", "\ud83d\ude00\ufffd", "\ufffd\u00e4"]"#
        );
    }
}
