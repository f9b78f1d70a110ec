//! Compares the results of the million-device run with its targets.

use std::time::Duration;

use super::{
    plan::{Plan, SAMPLE_DIVISOR},
    scenario::{CHANGE, GATEWAY, HOLD, OWNER, Observations, SILENCE, TOO_SLOW},
};
use crate::{
    measure::{Count, Latency},
    run::{Finding, Percentiles, Phase, Report, SecondStats, Stage},
};

/// Maximum delay of offline detection at the 99.9th percentile.
const LATE_MAX_MS: f64 = 1000.0;
/// Maximum time for the shards of a failed owner to get a new one.
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(3);
const GIB: f64 = 1_073_741_824.0;

struct Figures<'a> {
    report: &'a Report,
    timeline: &'a [SecondStats],
    observations: &'a Observations,
    devices: u64,
}

/// Computes all findings.
pub(super) fn evaluate(
    report: &Report,
    timeline: &[SecondStats],
    observations: &Observations,
    plan: &Plan,
) -> Vec<Finding> {
    let figures = Figures {
        report,
        timeline,
        observations,
        devices: plan.devices.into(),
    };
    let parts = [
        figures.if_run(HOLD, figures.steady_state_findings()),
        figures.if_run(GATEWAY, figures.gateway_kill_findings()),
        figures.if_run(OWNER, figures.owner_kill_findings()),
        figures.if_run(SILENCE, figures.silence_findings()),
        figures.if_run(CHANGE, figures.change_findings()),
        figures.whole_run_findings(),
        figures.if_run(HOLD, figures.cost_findings()),
    ];
    parts.concat()
}

impl Figures<'_> {
    fn phase(&self, name: &str) -> Option<&Phase> {
        self.report.phases.iter().find(|phase| phase.name == name)
    }

    /// Removes the values and verdicts of a phase that never started.
    fn if_run(&self, phase: &str, mut findings: Vec<Finding>) -> Vec<Finding> {
        if self.phase(phase).is_none() {
            for finding in &mut findings {
                *finding = Finding::informational(finding.title.as_str(), "not run");
            }
        }
        findings
    }

    fn count(&self, phase: &str, count: Count) -> u64 {
        let phase = self.phase(phase);
        let count = phase.and_then(|phase| phase.counts.get(&count));
        count.copied().unwrap_or_default()
    }

    fn latency(&self, phase: &str, latency: Latency) -> Percentiles {
        let phase = self.phase(phase);
        let percentiles = phase.and_then(|phase| phase.latencies.get(&latency));
        percentiles.copied().unwrap_or_default()
    }

    fn steady_state_findings(&self) -> Vec<Finding> {
        let connected = self.count(HOLD, Count::Connected);
        let first_measured = self
            .timeline
            .iter()
            .find(|second| second.stage == Stage::Measuring);
        let ramp_seconds = first_measured.map_or(0.0, |first| first.elapsed_seconds);
        let rate = connected as f64 / ramp_seconds.max(1.0);
        let hold_seconds = self.phase(HOLD).map_or(0.0, |phase| phase.seconds);
        let lost = self.count(HOLD, Count::ConnectionsLost);
        let ping = self.latency(HOLD, Latency::Ping);

        vec![
            Finding::with_target(
                "devices connected",
                self.devices.to_string(),
                format!("{connected}, after {ramp_seconds:.0} s ({rate:.0} a second)"),
                connected == self.devices,
            ),
            Finding::with_target(
                format!("connections lost in {hold_seconds:.0} s"),
                "0",
                lost.to_string(),
                lost == 0,
            ),
            Finding::informational(
                "heartbeats meanwhile",
                format!(
                    "{:.0} a second, answered after {}",
                    ping.count as f64 / hold_seconds.max(1.0),
                    format_percentiles(&ping)
                ),
            ),
            Finding::informational(
                "heartbeats over the whole run",
                self.report
                    .latencies
                    .get(&Latency::Ping)
                    .map_or_else(|| "none".to_owned(), format_percentiles),
            ),
            Finding::informational(
                "send delay of the load generator",
                self.report
                    .latencies
                    .get(&Latency::Send)
                    .map_or_else(|| "none".to_owned(), format_percentiles),
            ),
        ]
    }

    fn gateway_kill_findings(&self) -> Vec<Finding> {
        let reconnects = self.latency(GATEWAY, Latency::Reconnect);
        let lost = self.phase(GATEWAY).map(|phase| &phase.lost_by_server);
        let lost = lost.into_iter().flatten();
        // The first gateway was killed.
        let others = lost.filter(|(gateway, _)| **gateway != 0);
        let lost_on_others: u64 = others.map(|(_, count)| count).sum();
        let lost_devices = self.count(GATEWAY, Count::ConnectionsLost);

        vec![
            Finding::with_target(
                "devices of a killed gateway back",
                format!("all {lost_devices}"),
                format!(
                    "{} devices after {}",
                    reconnects.count,
                    format_percentiles(&reconnects)
                ),
                self.observations.all_reconnected,
            ),
            Finding::with_target(
                "connections of other gateways lost",
                "0",
                lost_on_others.to_string(),
                lost_on_others == 0,
            ),
        ]
    }

    fn owner_kill_findings(&self) -> Vec<Finding> {
        let lost = self.count(OWNER, Count::ConnectionsLost);
        let failover_time = self.observations.time_to_failover;
        vec![
            Finding::with_target(
                "shards of a killed owner have another",
                format!("within {} s", FAILOVER_TIME_MAX.as_secs()),
                format_elapsed(failover_time),
                failover_time.is_some_and(|failover_time| failover_time <= FAILOVER_TIME_MAX),
            ),
            Finding::informational(
                "their devices are served again",
                format_elapsed(self.observations.time_to_first_response),
            ),
            Finding::informational(
                "their shards are fully loaded",
                format_elapsed(self.observations.time_to_loaded),
            ),
            Finding::with_target("connections lost by it", "0", lost.to_string(), lost == 0),
        ]
    }

    fn silence_findings(&self) -> Vec<Finding> {
        let expected = self.devices / u64::from(SAMPLE_DIVISOR);
        let wills = self.count(SILENCE, Count::DeclaredOffline);
        let lateness = self.latency(SILENCE, Latency::Offline);
        let falsely_offline = self.observations.falsely_offline;
        let offline = self.observations.offline;

        vec![
            Finding::with_target(
                "silent devices declared offline",
                expected.to_string(),
                offline.to_string(),
                offline == expected,
            ),
            Finding::with_target(
                "their wills published",
                expected.to_string(),
                wills.to_string(),
                wills == expected,
            ),
            Finding::with_target(
                "how late, by their keep-alive",
                format!("{LATE_MAX_MS:.0} ms at 99.9 %"),
                format_percentiles(&lateness),
                lateness.count > 0 && lateness.p999_ms <= LATE_MAX_MS,
            ),
            Finding::with_target(
                "others declared offline",
                "0",
                match self.observations.offline_in_storm {
                    0 => falsely_offline.to_string(),
                    storm => {
                        format!(
                            "{falsely_offline}; {storm} while the killed gateway's devices were away"
                        )
                    },
                },
                falsely_offline == 0,
            ),
        ]
    }

    fn change_findings(&self) -> Vec<Finding> {
        let expected = self.devices / u64::from(SAMPLE_DIVISOR);
        let latency = self.latency(CHANGE, Latency::Follow);
        vec![Finding::with_target(
            "devices that follow a changed value",
            expected.to_string(),
            format!("{} after {}", latency.count, format_percentiles(&latency)),
            latency.count == expected,
        )]
    }

    fn whole_run_findings(&self) -> Vec<Finding> {
        let lost =
            self.report.count(Count::ConnectionsLost) - self.count(GATEWAY, Count::ConnectionsLost);
        let false_wills = self.report.count(Count::FalselyOffline);
        let heartbeat = self.report.shape.heartbeat.every;
        let slowest_ping_secs = self.report.ping.max_ms / 1000.0;
        let is_fast_enough = slowest_ping_secs < heartbeat.duration().as_secs_f64();
        let hint = if is_fast_enough {
            String::new()
        } else {
            format!("; {TOO_SLOW}")
        };

        vec![
            Finding::with_target(
                "early or unexpected wills",
                "0",
                false_wills.to_string(),
                false_wills == 0,
            ),
            Finding::with_target(
                "connections lost without a killed gateway",
                "0",
                lost.to_string(),
                lost == 0,
            ),
            Finding::with_target(
                "slowest heartbeat",
                format!("under {heartbeat}"),
                format!("{slowest_ping_secs:.1} s{hint}"),
                is_fast_enough,
            ),
        ]
    }

    fn cost_findings(&self) -> Vec<Finding> {
        let hold_phase = self
            .phase(HOLD)
            .and_then(|phase| Some((phase.seconds, phase.server?)));
        let (seconds, server) = hold_phase.unwrap_or_default();
        let idle_bytes = self.observations.idle_bytes;
        let connected_bytes = self.observations.connected_bytes;
        let devices = self.devices as f64;
        let connect_usage = self.report.server_connecting.unwrap_or_default();

        vec![
            Finding::informational(
                "all nodes while devices connect",
                format!(
                    "{:.0} µs a device, heartbeats included",
                    connect_usage.cpu_seconds * 1e6 / devices
                ),
            ),
            Finding::informational(
                "memory of the whole machine",
                format!(
                    "{:.2} GiB, {:.2} before devices came: {:.0} bytes a device",
                    connected_bytes as f64 / GIB,
                    idle_bytes as f64 / GIB,
                    connected_bytes.saturating_sub(idle_bytes) as f64 / devices
                ),
            ),
            Finding::informational(
                "all nodes while devices are held",
                format!(
                    "{:.2} GiB, {:.2} of a core",
                    server.resident_bytes as f64 / GIB,
                    server.cpu_seconds / seconds.max(1.0)
                ),
            ),
            Finding::informational(
                "other processes of the machine meanwhile",
                format!("{:.2} of a core", self.observations.other_process_cores),
            ),
        ]
    }
}

fn format_elapsed(elapsed: Option<Duration>) -> String {
    elapsed.map_or_else(
        || "never".to_owned(),
        |elapsed| format!("after {:.1} s", elapsed.as_secs_f64()),
    )
}

/// Formats the percentiles and maximum of a distribution.
pub(crate) fn format_percentiles(percentiles: &Percentiles) -> String {
    let Percentiles {
        p50_ms,
        p99_ms,
        p999_ms,
        max_ms,
        ..
    } = percentiles;
    format!("{p50_ms:.0} ms (50 %), {p99_ms:.0} (99 %), {p999_ms:.0} (99.9 %), {max_ms:.0} (last)")
}
