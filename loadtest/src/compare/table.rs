//! The comparison table.
//!
//! On a shared machine only results from the same few minutes are comparable, so ratios are
//! computed within a round.

use std::{collections::BTreeMap, fmt::Write as _};

use serde::Serialize;

use super::brokers::Peer;

/// Pairs of a name with its unit, and a value.
pub(super) type Measures = Vec<(String, f64)>;

/// Results of one workload for all brokers and rounds.
#[derive(Debug, Default, Serialize)]
pub(super) struct Comparison {
    #[serde(rename = "work")]
    pub(super) workload: String,
    /// One row per measure, in insertion order.
    rows: Vec<Row>,
}

#[derive(Debug, Default, Serialize)]
struct Row {
    measure: String,
    /// The values of all rounds.
    values: BTreeMap<Peer, Vec<f64>>,
}

impl Comparison {
    pub(super) fn new(workload: &str) -> Self {
        Self {
            workload: workload.to_owned(),
            rows: Vec::new(),
        }
    }

    /// Adds a broker's results for one round.
    pub(super) fn add(&mut self, peer: Peer, measures: Measures) {
        for (measure, value) in measures {
            let existing = self.rows.iter().position(|row| row.measure == measure);
            let index = existing.unwrap_or_else(|| {
                self.rows.push(Row {
                    measure,
                    values: BTreeMap::new(),
                });
                self.rows.len() - 1
            });
            if let Some(row) = self.rows.get_mut(index) {
                row.values.entry(peer).or_default().push(value);
            }
        }
    }

    /// Renders one row per measure: each broker's median, and its ratio to the first broker with
    /// the range over all rounds.
    pub(super) fn text(&self, peers: &[Peer]) -> String {
        let mut text = format!("\n{:<34}", self.workload);
        for peer in peers {
            append_fmt(&mut text, format_args!("{:>32}", peer.name()));
        }

        for row in &self.rows {
            append_fmt(&mut text, format_args!("\n{:<34}", row.measure));
            let baseline = peers.first().and_then(|baseline| row.values.get(baseline));
            for (index, peer) in peers.iter().enumerate() {
                let cell = row.values.get(peer).map_or_else(
                    || "–".to_owned(),
                    |values| format_cell(values, baseline.filter(|_| index > 0)),
                );
                append_fmt(&mut text, format_args!("  {cell:>30}"));
            }
        }
        text + "\n"
    }
}

fn append_fmt(text: &mut String, part: std::fmt::Arguments<'_>) {
    text.write_fmt(part)
        .expect("writing to a String cannot fail");
}

fn format_cell(values: &[f64], baseline: Option<&Vec<f64>>) -> String {
    let median = min_median_max(values).map_or(0.0, |(_, median, _)| median);
    let digits = if median >= 100.0 { 0 } else { 2 };

    // Compute ratios per round, in which both brokers saw the same machine load.
    let ratios = baseline.map(|baseline| {
        let pairs = values
            .iter()
            .zip(baseline)
            .filter(|(_, baseline)| **baseline > 0.0);
        pairs
            .map(|(values, baseline)| values / baseline)
            .collect::<Vec<_>>()
    });
    let ratio = ratios.and_then(|ratios| min_median_max(&ratios));
    let ratio = ratio.map_or_else(String::new, |(low, median, high)| {
        format!(" ×{median:.2} ({low:.2}–{high:.2})")
    });
    format!("{median:.digits$}{ratio}")
}

/// Returns the minimum, median and maximum.
fn min_median_max(values: &[f64]) -> Option<(f64, f64, f64)> {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let median = *values.get(values.len() / 2)?;
    Some((*values.first()?, median, *values.last()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_taken_within_a_round() {
        let mut comparison = Comparison::new("ramp");
        // The machine was twice as slow in the second round: the ratio stays.
        for (umbel, mosquitto) in [(1.0, 3.0), (2.0, 6.0), (1.0, 4.0)] {
            comparison.add(Peer::Umbel, vec![("CPU".to_owned(), umbel)]);
            comparison.add(Peer::Mosquitto, vec![("CPU".to_owned(), mosquitto)]);
        }
        comparison.add(Peer::Umbel, vec![("reconnect".to_owned(), 250.4)]);
        let text = comparison.text(&[Peer::Umbel, Peer::Mosquitto]);
        assert!(text.contains("4.00 ×3.00 (3.00–4.00)"), "{text}");
        let last = text.lines().last().unwrap();
        assert!(last.contains(" 250 ") && last.ends_with('–'), "{text}");
    }
}
