//! Results of a run: one JSON line per second, and a summary as text and JSON.

use std::{collections::BTreeMap, fmt::Write as _};

use serde::Serialize;

use super::{
    causes::Causes,
    findings::{self, Finding},
    phases::Phase,
    totals::Percentiles,
};
use crate::{
    measure::{Count, Latency},
    shape::Shape,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stage {
    /// Devices connect.
    Connecting,
    /// The load shape is running.
    Measuring,
    /// Nothing new is sent, and in-flight messages drain.
    Finishing,
}

/// Resource usage of the server's processes.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct ServerUsage {
    pub(crate) resident_bytes: u64,
    /// Processor time since the start of the run.
    pub(crate) cpu_seconds: f64,
}

/// Statistics of one second.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct SecondStats {
    /// Since the start.
    pub(crate) elapsed_seconds: f64,
    pub(crate) stage: Stage,
    /// The current phase, if the run has phases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) phase: Option<&'static str>,
    /// Counts since the start.
    pub(crate) counts: BTreeMap<Count, u64>,
    /// Latencies of this second.
    pub(crate) latencies: BTreeMap<Latency, Percentiles>,
    /// Set if the server's PIDs were given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) server: Option<ServerUsage>,
}

impl SecondStats {
    pub(crate) fn count(&self, count: Count) -> u64 {
        self.counts.get(&count).copied().unwrap_or_default()
    }
}

/// The result of a run.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Report {
    /// `false` if the lag exceeded the shape's `lag_max`.
    pub(crate) valid: bool,
    /// Longest time for which the load generator was behind.
    pub(crate) lag_seconds: f64,
    pub(crate) causes: Causes,
    /// Requested number of devices.
    pub(crate) devices: u32,
    /// Devices connected when the measurement ended.
    pub(crate) connected: u64,
    /// Length of the measurement.
    pub(crate) seconds: f64,
    /// Latency of connecting.
    pub(crate) connect: Percentiles,
    /// Latency from update to `accepted`.
    pub(crate) update: Percentiles,
    /// Shadow updates accepted each second.
    pub(crate) updates_per_second: f64,
    /// Shadow updates rejected.
    pub(crate) updates_rejected: u64,
    /// Latency of heartbeats.
    pub(crate) ping: Percentiles,
    /// Failures by text.
    pub(crate) failures: BTreeMap<String, u64>,
    pub(crate) counts: BTreeMap<Count, u64>,
    pub(crate) latencies: BTreeMap<Latency, Percentiles>,
    /// Server usage from the start of the run to the end of the measurement.
    pub(crate) server: Option<ServerUsage>,
    /// Server usage until all devices were connected.
    pub(crate) server_connecting: Option<ServerUsage>,
    /// Memory that this program itself took for each device.
    #[serde(rename = "own_bytes_per_device")]
    pub(crate) generator_bytes_per_device: f64,
    pub(crate) shape: Shape,
    /// Summary of the machine's limits and their use.
    pub(crate) limits: String,
    /// Empty if the run has no phases.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) phases: Vec<Phase>,
    /// Empty if the run has no targets.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) findings: Vec<Finding>,
}

impl Report {
    /// Renders the report as text.
    pub(crate) fn text(&self) -> String {
        let mut text = format!(
            "{} of {} devices connected, {:.0} s measured\n\n{:<12} {:>10} {:>9} {:>9} {:>9} {:>9} {:>9}\n",
            self.connected,
            self.devices,
            self.seconds,
            "latency",
            "count",
            "p50 ms",
            "p90 ms",
            "p99 ms",
            "p99.9 ms",
            "max ms",
        );

        for (latency, percentiles) in &self.latencies {
            let Percentiles {
                count,
                p50_ms,
                p90_ms,
                p99_ms,
                p999_ms,
                max_ms,
            } = percentiles;
            writeln!(
                text,
                "{:<12} {count:>10} {p50_ms:>9.2} {p90_ms:>9.2} {p99_ms:>9.2} {p999_ms:>9.2} {max_ms:>9.2}",
                name(latency)
            )
            .expect("writing to a String cannot fail");
        }

        text += "\n";
        for (count, number) in &self.counts {
            if *count != Count::Connected {
                let name = name(count).replace('_', " ");
                writeln!(text, "{number:>12}  {name}").expect("writing to a String cannot fail");
            }
        }
        for (failure, count) in &self.failures {
            writeln!(text, "{count:>12} × {failure}").expect("writing to a String cannot fail");
        }
        for (title, causes) in self.causes.rows() {
            writeln!(text, "{title}: {causes}").expect("writing to a String cannot fail");
        }

        // Runs that kill nodes report the server usage as a finding.
        if let Some(server) = &self.server
            && self.findings.is_empty()
        {
            writeln!(
                text,
                "\nserver: {:.0} bytes resident a device, {:.2} s CPU",
                server.resident_bytes as f64 / f64::from(self.devices.max(1)),
                server.cpu_seconds
            )
            .expect("writing to a String cannot fail");
        }
        if !self.findings.is_empty() {
            text += "\n";
            text += &findings::text(&self.findings);
        }
        text
    }

    pub(crate) fn count(&self, count: Count) -> u64 {
        self.counts.get(&count).copied().unwrap_or_default()
    }

    /// Returns why the results do not describe the server.
    pub(crate) fn invalid_reason(&self) -> Option<String> {
        (!self.valid).then(|| {
            format!(
                "invalid run: the load generator was behind for {:.1} s (lag_max is {}); \
                 reduce the load, or give the generator more CPU time",
                self.lag_seconds, self.shape.lag_max
            )
        })
    }

    /// Returns why the run failed: the result is invalid, or the server violated a guarantee.
    pub(crate) fn failure_reason(&self) -> Option<String> {
        if !self.valid {
            return self.invalid_reason();
        }
        if !self.findings.is_empty() {
            let failed = self
                .findings
                .iter()
                .filter(|finding| finding.has_passed == Some(false));
            let failed: Vec<_> = failed.map(|finding| finding.title.as_str()).collect();
            return (!failed.is_empty()).then(|| format!("failed checks: {}", failed.join("; ")));
        }

        let count = |count| self.count(count);
        if count(Count::CheckersLost) > 0 {
            return Some(
                "a checking client lost its connection: what it missed counts as lost".to_owned(),
            );
        }
        let outdated_devices = count(Count::LeftBehind);
        if outdated_devices > 0 {
            return Some(format!(
                "{outdated_devices} devices had not followed the change at the end"
            ));
        }

        let still_online = count(Count::StillOnline);
        if still_online > 0 {
            return Some(format!(
                "{still_online} silent devices were not declared offline"
            ));
        }
        let lost = count(Count::Lost);
        (lost > 0).then(|| format!("{lost} messages were acknowledged and not delivered"))
    }
}

/// The name that reports use.
pub(crate) fn name(value: &impl Serialize) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(name)) => name,
        _ => String::new(),
    }
}
