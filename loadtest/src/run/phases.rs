//! Phases of a measurement, each with figures of its own.

use std::collections::BTreeMap;

use serde::Serialize;
use tokio::time::Instant;

use super::{
    report::ServerUsage,
    totals::{Percentiles, Totals},
};
use crate::measure::{Count, Latency};

/// Statistics of one phase.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Phase {
    pub(crate) name: &'static str,
    pub(crate) seconds: f64,
    /// Increase of each counter. For connected devices, the number at the end of the phase.
    pub(crate) counts: BTreeMap<Count, u64>,
    /// Lost connections by server index, including those of checkers.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "lost_from")]
    pub(crate) lost_by_server: BTreeMap<u16, u64>,
    pub(crate) latencies: BTreeMap<Latency, Percentiles>,
    /// The server's CPU time during the phase, and its memory at the end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) server: Option<ServerUsage>,
}

impl Phase {
    pub(crate) fn count(&self, count: Count) -> u64 {
        self.counts.get(&count).copied().unwrap_or_default()
    }
}

/// The phases so far.
#[derive(Default)]
pub(super) struct Phases {
    finished: Vec<Phase>,
    current: Option<ActivePhase>,
}

struct ActivePhase {
    name: &'static str,
    started_at: Instant,
    counts: BTreeMap<Count, u64>,
    lost_by_server: BTreeMap<u16, u64>,
    server_usage: Option<ServerUsage>,
}

impl Phases {
    /// Returns the name of the current phase.
    pub(super) fn name(&self) -> Option<&'static str> {
        self.current.as_ref().map(|current| current.name)
    }

    /// Ends the current phase, if any, and begins another.
    pub(super) fn begin(
        &mut self,
        name: &'static str,
        totals: &mut Totals,
        server_usage: Option<ServerUsage>,
    ) {
        self.end(totals, server_usage);
        self.current = Some(ActivePhase {
            name,
            started_at: Instant::now(),
            counts: totals.counts(),
            lost_by_server: totals.lost_by_server(),
            server_usage,
        });
    }

    /// Ends the current phase.
    pub(super) fn end(
        &mut self,
        totals: &mut Totals,
        server_usage: Option<ServerUsage>,
    ) -> Option<&Phase> {
        let latencies = totals.phase_latencies();
        let ActivePhase {
            name,
            started_at,
            counts: before,
            lost_by_server: lost_before,
            server_usage: usage_before,
        } = self.current.take()?;

        let lost = totals
            .lost_by_server()
            .into_iter()
            .map(|(gateway, current)| {
                let before = lost_before.get(&gateway).copied();
                (gateway, current - before.unwrap_or_default())
            });
        let increases = totals.counts().into_iter().map(|(count, current)| {
            let before = before.get(&count).filter(|_| count != Count::Connected);
            (
                count,
                current.saturating_sub(before.copied().unwrap_or_default()),
            )
        });
        let server_usage = server_usage
            .zip(usage_before)
            .map(|(current, before)| ServerUsage {
                resident_bytes: current.resident_bytes,
                cpu_seconds: current.cpu_seconds - before.cpu_seconds,
            });

        self.finished.push(Phase {
            name,
            seconds: started_at.elapsed().as_secs_f64(),
            counts: increases.filter(|(_, increase)| *increase > 0).collect(),
            lost_by_server: lost.filter(|(_, increase)| *increase > 0).collect(),
            latencies,
            server: server_usage,
        });
        self.finished.last()
    }

    pub(super) fn into_all(self) -> Vec<Phase> {
        self.finished
    }
}
