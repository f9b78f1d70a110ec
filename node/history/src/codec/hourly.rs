//! Hourly rollups of one device and day, stored in one row. A row per hour and metric would take
//! ten times the space.

use std::collections::BTreeMap;

use super::{
    column::{Number, put_integers, put_numbers, read_integers, read_values},
    row::Dictionary,
    varint::{Reader, VarintWrite as _},
};
use crate::summary::Summary;

const HOURS: usize = 24;

/// The hours of one metric.
pub(crate) type Hours = [Summary; HOURS];

/// One day of a device.
#[derive(Debug, Default)]
pub(crate) struct Day {
    /// Receive time of each hour's first sample, which may come from an earlier device with the
    /// same name.
    pub(crate) first_received: [Option<u64>; HOURS],
    pub(crate) metrics: BTreeMap<String, Box<Hours>>,
}

/// One hour of one metric.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hour {
    /// Hour of the day.
    pub(crate) index_in_day: u64,
    pub(crate) first_received: u64,
    pub(crate) summary: Summary,
}

impl Day {
    pub(crate) fn encode(&self, dictionary: &mut Dictionary) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_unsigned(mask(self.first_received.iter().map(Option::is_some)));
        let times = self.first_received.iter().flatten();
        let times: Vec<_> = times.map(|time| time.cast_signed()).collect();
        put_integers(&mut out, &times);

        for (metric, hours) in &self.metrics {
            let mut columns = Vec::new();
            columns.put_unsigned(mask(hours.iter().map(|hour| hour.count > 0)));
            let hours = hours.iter().filter(|hour| hour.count > 0);
            let counts: Vec<_> = hours.clone().map(|hour| hour.count.cast_signed()).collect();
            put_integers(&mut columns, &counts);
            put_numbers(
                &mut columns,
                hours.clone().map(|hour| Number::from_f64(hour.min)),
            );
            put_numbers(
                &mut columns,
                hours.clone().map(|hour| Number::from_f64(hour.max)),
            );
            put_numbers(&mut columns, hours.map(|hour| round_sum(hour.sum)));

            dictionary.put(&mut out, metric);
            out.put_bytes(&columns);
        }
        out
    }
}

/// Removes floating-point error from a sum of decimals. Storing the error would cost six bytes.
fn round_sum(sum: f64) -> Number {
    let rounded = (sum * 1e6).round() / 1e6;
    let is_rounding_error = (rounded - sum).abs() <= sum.abs() * 1e-13;
    Number::from_f64(if is_rounding_error { rounded } else { sum })
}

fn mask(hours: impl Iterator<Item = bool>) -> u64 {
    let bits = hours.enumerate();
    bits.map(|(hour, is_present)| u64::from(is_present) << hour)
        .sum()
}

fn hours_in_mask(mask: u64) -> Vec<u64> {
    let hours = 0..HOURS as u64;
    hours.filter(|hour| (mask >> hour) & 1 == 1).collect()
}

/// Visits the hours of each wanted metric.
pub(crate) fn read(
    bytes: &[u8],
    dictionary: &Dictionary,
    is_selected: impl Fn(&str) -> bool,
    mut visit: impl FnMut(&str, &[Hour]),
) -> Option<()> {
    let mut reader = Reader(bytes);
    let all_hours = hours_in_mask(reader.unsigned()?);
    let first_received_times = read_integers(&mut reader, all_hours.len(), i64::cast_unsigned)?;

    while !reader.is_empty() {
        let metric = dictionary.read(&mut reader)?;
        let columns = reader.bytes()?;
        if !is_selected(metric) {
            continue;
        }

        let columns = &mut Reader(columns);
        let metric_hours = hours_in_mask(columns.unsigned()?);
        let counts = read_integers(columns, metric_hours.len(), i64::cast_unsigned)?;
        let mut read_column = || read_values(columns, metric_hours.len());
        let mins = read_column()?;
        let maxes = read_column()?;
        let sums = read_column()?;

        let hours = metric_hours.iter().enumerate().map(|(index, hour_of_day)| {
            Some(Hour {
                index_in_day: *hour_of_day,
                first_received: *first_received_times
                    .get(all_hours.binary_search(hour_of_day).ok()?)?,
                summary: Summary {
                    count: *counts.get(index)?,
                    min: *mins.get(index)?,
                    max: *maxes.get(index)?,
                    sum: *sums.get(index)?,
                },
            })
        });
        visit(metric, &hours.collect::<Option<Vec<_>>>()?);
    }
    Some(())
}

/// Encodes a row again, without the hours whose first sample arrived before `cutoff`. The result is
/// empty if none remains.
pub(crate) fn erase(bytes: &[u8], dictionary: &mut Dictionary, cutoff: u64) -> Option<Vec<u8>> {
    let mut day = Day::default();
    let mut has_erased = false;
    let visit = |metric: &str, hours: &[Hour]| {
        for hour in hours {
            if hour.first_received < cutoff {
                has_erased = true;
                continue;
            }
            let summaries = day.metrics.entry(metric.to_owned()).or_default();
            let mut slots = summaries.iter_mut().zip(&mut day.first_received);
            if let Some((summary, first_received)) =
                slots.nth(usize::try_from(hour.index_in_day).unwrap_or(HOURS))
            {
                *summary = hour.summary;
                *first_received = Some(hour.first_received);
            }
        }
    };
    read(bytes, dictionary, |_| true, visit)?;

    Some(match (has_erased, day.metrics.is_empty()) {
        (false, _) => bytes.to_vec(),
        (true, true) => Vec::new(),
        (true, false) => day.encode(dictionary),
    })
}
