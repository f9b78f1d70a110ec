//! The result of a phase. Only counts pass or fail, because times and costs depend on the machine.

use std::time::Duration;

use super::{
    LargeNodeArgs,
    args::{PhaseKind, SAMPLE_DIVISOR},
    meter::Cost,
    scenario::KILLED_NODE,
};
use crate::{
    measure::{Count, Latency},
    million::findings::format_percentiles,
    run::{Causes, Finding, Phase},
};

pub(super) struct PhaseResult<'a> {
    pub(super) args: &'a LargeNodeArgs,
    pub(super) kind: PhaseKind,
    pub(super) phase: Phase,
    pub(super) cost: Cost,
    pub(super) causes: Causes,
    /// Reports in history.
    pub(super) stored_reports: Option<f64>,
}

impl PhaseResult<'_> {
    pub(super) fn findings(&self) -> Vec<Finding> {
        let mut rows = [
            self.connection_findings(),
            self.phase_findings(),
            self.cost_findings(),
        ]
        .concat();
        let causes = self.causes.rows().into_iter();
        rows.extend(causes.map(|(title, causes)| Finding::informational(title, causes)));
        for row in &mut rows {
            row.title = format!("{}: {}", self.phase.name, row.title);
        }
        rows
    }

    fn connection_findings(&self) -> Vec<Finding> {
        let devices = u64::from(self.args.devices);
        let lost_connections = match self.kind {
            PhaseKind::Kill => {
                let survivors = self.phase.lost_by_server.range(..KILLED_NODE);
                exact_count_finding(
                    "connections lost on survivors",
                    survivors
                        .map(|(_, lost_connections)| lost_connections)
                        .sum(),
                    0,
                )
            },
            PhaseKind::Policy => self.count("connections lost", Count::ConnectionsLost, 1),
            PhaseKind::Restart => self.count("connections lost", Count::ConnectionsLost, devices),
            _ => self.count("connections lost", Count::ConnectionsLost, 0),
        };
        vec![
            Finding::informational("duration", format!("{:.1} s", self.cost.seconds)),
            self.count("devices connected", Count::Connected, devices),
            lost_connections,
        ]
    }

    fn phase_findings(&self) -> Vec<Finding> {
        let args = self.args;
        let sample_size = u64::from(args.devices / SAMPLE_DIVISOR);

        match self.kind {
            PhaseKind::Connect => self.connect_findings(Latency::Connect),
            PhaseKind::Drop | PhaseKind::Restart => self.connect_findings(Latency::Reconnect),
            PhaseKind::Hold | PhaseKind::Policy => Vec::new(),
            PhaseKind::Reports => {
                let total = u64::from(args.devices) * u64::from(args.reports);
                let stored = self
                    .stored_reports
                    .map_or_else(|| "unknown".to_owned(), |stored| stored.to_string());
                vec![
                    self.count("acknowledged", Count::Acknowledged, total),
                    Finding::with_target(
                        "in history",
                        total.to_string(),
                        stored,
                        self.stored_reports >= Some(total as f64),
                    ),
                    self.latency_finding(
                        &format!("PUBACK, with {} delay", args.delay),
                        Latency::Acknowledge,
                    ),
                ]
            },
            PhaseKind::Silence => vec![
                self.count("wills published", Count::DeclaredOffline, sample_size),
                self.latency_finding("late by", Latency::Offline),
            ],
            PhaseKind::Broadcast => vec![
                self.count(
                    "sessions that got 16 KiB",
                    Count::Received,
                    args.recipients().into(),
                ),
                self.latency_finding("delivery", Latency::Broadcast),
            ],
            PhaseKind::Desired => vec![
                self.count("changes reported", Count::Followed, sample_size),
                self.latency_finding("reported after", Latency::Follow),
            ],
            PhaseKind::Kill => {
                let filter_count = u64::from(args.devices) * u64::from(args.filters);
                let routing = if args.no_device_topics {
                    "on every node"
                } else {
                    "as device topics"
                };
                let mut rows = self.connect_findings(Latency::Reconnect);
                rows.push(Finding::informational(
                    "custom filters",
                    format!("{filter_count}, {routing}"),
                ));
                rows
            },
        }
    }

    fn connect_findings(&self, latency: Latency) -> Vec<Finding> {
        let succeeded = self.phase.count(Count::Connects);
        let failed = self.phase.count(Count::ConnectsFailed);
        vec![
            Finding::informational(
                "connects",
                format!("{succeeded} succeeded, {failed} failed"),
            ),
            self.latency_finding("connected after", latency),
        ]
    }

    fn cost_findings(&self) -> Vec<Finding> {
        let cost = &self.cost;
        let cores = |cpu: Duration| cpu.as_secs_f64() / cost.seconds;
        let cpu = format!(
            "nodes {:.2} ({:.1} s), tunnel {:.2}, generator {:.2}",
            cores(cost.node_cpu),
            cost.node_cpu.as_secs_f64(),
            cores(cost.tunnel_cpu),
            cores(cost.generator_cpu),
        );

        let memory = format!(
            "{} MiB at the end, peak {} MiB ({} MiB above the start)",
            cost.end_bytes >> 20,
            cost.peak_bytes >> 20,
            cost.peak_bytes.saturating_sub(cost.start_bytes) >> 20,
        );
        let pause = cost.longest_pause.map_or_else(
            || "unknown".to_owned(),
            |pause| format!("{} ms", pause.as_millis()),
        );

        vec![
            Finding::informational("CPU cores", cpu),
            Finding::informational("memory of nodes", memory),
            Finding::informational("longest pause", pause),
            self.latency_finding(
                &format!("ping, with {} delay", self.args.delay),
                Latency::Ping,
            ),
        ]
    }

    fn count(&self, title: &str, count: Count, expected: u64) -> Finding {
        exact_count_finding(title, self.phase.count(count), expected)
    }

    fn latency_finding(&self, title: &str, latency: Latency) -> Finding {
        let percentiles = self.phase.latencies.get(&latency);
        Finding::informational(
            title,
            percentiles.map_or_else(|| "none".to_owned(), format_percentiles),
        )
    }
}

fn exact_count_finding(title: &str, actual: u64, expected: u64) -> Finding {
    Finding::with_target(
        title,
        expected.to_string(),
        actual.to_string(),
        actual == expected,
    )
}
