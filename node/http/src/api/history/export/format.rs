//! Line formats of history exports.

use std::fmt::Write as _;

use axum::http::{HeaderMap, header};
use serde_json::{Value, json};
use umbel_core::{spreadsheet::csv_field, time::Timestamp};
use umbel_history::{QueryResult, Target};
use umbel_services::{history::Gaps, time::Moment};

use crate::{
    api::{history::model::Aggregate, input::Parameters},
    problem::Problem,
};

const NDJSON: &str = "application/x-ndjson";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// RFC 4180, in UTF-8.
    Csv,
    /// One JSON object per line.
    Ndjson,
}

impl Format {
    pub(super) fn from_request(
        parameters: &Parameters,
        headers: &HeaderMap,
    ) -> Result<Self, Problem> {
        let accept = headers.get(header::ACCEPT);
        let wants_ndjson =
            accept.is_some_and(|value| value.as_bytes().starts_with(NDJSON.as_bytes()));
        let requested = parameters
            .first_value("format")
            .map(str::to_ascii_lowercase);
        match requested.as_deref() {
            None if wants_ndjson => Ok(Self::Ndjson),
            None | Some("csv") => Ok(Self::Csv),
            Some("ndjson") => Ok(Self::Ndjson),
            Some(_) => {
                let detail = "the format must be `csv` or `ndjson`";
                Err(Problem::invalid("query:format", "unknown", detail))
            },
        }
    }

    pub(super) const fn media_type(self) -> &'static str {
        match self {
            Self::Csv => "text/csv; charset=utf-8",
            Self::Ndjson => NDJSON,
        }
    }

    pub(super) const fn extension(self) -> &'static str {
        match self {
            Self::Csv => "csv",
            Self::Ndjson => "ndjson",
        }
    }

    pub(super) const fn header_line(self, has_steps: bool) -> &'static str {
        match self {
            Self::Csv if has_steps => "device,metric,at,avg,min,max,count\r\n",
            Self::Csv => "device,metric,at,value,received_at\r\n",
            Self::Ndjson => "",
        }
    }

    pub(super) fn trailer_line(self, gaps: &Gaps) -> String {
        match self {
            Self::Ndjson if !gaps.is_empty() => format!("{}\n", json!(gaps)),
            Self::Csv | Self::Ndjson => String::new(),
        }
    }

    pub(super) fn lines(self, result: &QueryResult, devices: &[Target]) -> String {
        let mut out = String::new();
        let device_id_at = |index: u32| {
            devices
                .get(index as usize)
                .map_or("", |target| &target.device)
        };

        for sample in &result.samples {
            let position = sample.position;
            let value = json!(sample.value);
            self.begin_line(
                &mut out,
                device_id_at(position.device),
                &sample.metric,
                position.at,
            );
            let received = Moment(position.received);
            let write_result = match self {
                Self::Csv => write!(out, ",{value},{received}\r\n"),
                Self::Ndjson => writeln!(out, r#","value":{value},"received_at":"{received}"}}"#),
            };
            write_result.unwrap_or_default();
        }

        for bucket in &result.buckets {
            self.begin_line(
                &mut out,
                device_id_at(bucket.device),
                &bucket.metric,
                bucket.at,
            );
            let aggregate = Aggregate::from(bucket.summary);
            let [avg, min, max] = [aggregate.avg, aggregate.min, aggregate.max].map(Value::from);
            let count = aggregate.count;
            let write_result = match self {
                Self::Csv => write!(out, ",{avg},{min},{max},{count}\r\n"),
                Self::Ndjson => {
                    writeln!(
                        out,
                        r#","avg":{avg},"min":{min},"max":{max},"count":{count}}}"#
                    )
                },
            };
            write_result.unwrap_or_default();
        }
        out
    }

    fn begin_line(self, out: &mut String, device: &str, metric: &str, at: Timestamp) {
        let at = Moment(at);
        let write_result = match self {
            Self::Csv => write!(out, "{},{},{at}", csv_field(device), csv_field(metric)),
            Self::Ndjson => {
                let device = json!(device);
                let metric = json!(metric);
                write!(out, r#"{{"device":{device},"metric":{metric},"at":"{at}""#)
            },
        };
        write_result.unwrap_or_default();
    }
}
