//! The causes for which the nodes closed or refused connections during a run, from `/metrics`.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use serde::Serialize;
use tokio::{sync::Mutex, time::sleep};
use umbel_testbed::http;

use super::{LoadTest, Report, SecondStats, coordinator::Lines};

const CLOSED: &str = "umbel_mqtt_closed_total";
const REFUSED: &str = "umbel_mqtt_refused_total";
/// Scrape interval for up to [`NODES_PER_INTERVAL`] nodes. Scrapes during the run preserve the
/// counts of a node that dies, but cost CPU time.
const SCRAPE_INTERVAL: Duration = Duration::from_secs(5);
const NODES_PER_INTERVAL: f64 = 10.0;

type Counters = BTreeMap<String, u64>;

/// Connections by cause, over all nodes. `None` means unknown.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Causes {
    closed: Option<Counters>,
    refused: Option<Counters>,
    /// Nodes whose counts are missing for a part of the run, with the reason.
    incomplete: BTreeMap<SocketAddr, String>,
}

impl Causes {
    /// Returns the increase since an earlier state of the same run.
    pub(crate) fn since(&self, previous: &Self) -> Self {
        let increase = |current: &Option<Counters>, previous: &Option<Counters>| {
            let mut counters = current.clone()?;
            for (cause, count) in previous.iter().flatten() {
                *counters.get_mut(cause)? -= count;
            }
            counters.retain(|_, count| *count > 0);
            Some(counters)
        };

        Self {
            closed: increase(&self.closed, &previous.closed),
            refused: increase(&self.refused, &previous.refused),
            incomplete: BTreeMap::new(),
        }
    }

    /// Returns the titles and texts for a report.
    pub(crate) fn rows(&self) -> Vec<(&'static str, String)> {
        let format_counters = |counters: &Option<Counters>| match counters {
            None if self.incomplete.is_empty() => "unknown without --metrics".to_owned(),
            None => "unknown".to_owned(),
            Some(counters) if counters.is_empty() => "none".to_owned(),
            Some(counters) => {
                let causes = counters
                    .iter()
                    .map(|(cause, count)| format!("{count} {cause}"));
                causes.collect::<Vec<_>>().join(", ")
            },
        };

        let mut rows = vec![
            ("close causes", format_counters(&self.closed)),
            ("refusal causes", format_counters(&self.refused)),
        ];
        for (node, reason) in &self.incomplete {
            rows.push(("incomplete causes", format!("{node}: {reason}")));
        }
        rows
    }
}

/// Scrapes the nodes during one run.
pub(crate) struct CauseMonitor(Mutex<Scraper>);

impl CauseMonitor {
    pub(crate) fn new(nodes: &[SocketAddr]) -> Self {
        Self(Mutex::new(Scraper {
            nodes: nodes.to_vec(),
            ..Scraper::default()
        }))
    }

    /// Runs a load test, and adds the causes to its report.
    ///
    /// It spawns no task, because only this thread may be in the network namespace of the nodes.
    pub(crate) async fn run(
        &self,
        test: LoadTest,
        stats_writer: &mut Option<Lines>,
    ) -> Result<(Report, Vec<SecondStats>)> {
        let node_count = self.0.lock().await.nodes.len() as f64;
        let interval = SCRAPE_INTERVAL.mul_f64((node_count / NODES_PER_INTERVAL).max(1.0));
        let scraping = async {
            loop {
                sleep(interval).await;
                // A later scrape makes up for a failed one.
                self.0.lock().await.scrape().await;
            }
        };

        self.0.lock().await.scrape_required("at the start").await;
        let (mut report, timeline) = tokio::select! {
            result = Box::pin(test.run(stats_writer)) => result?,
            never = scraping => never,
        };

        let mut scraper = self.0.lock().await;
        scraper.scrape_required("at the end").await;
        report.causes = scraper.causes.clone();
        Ok((report, timeline))
    }

    /// Returns the causes so far. A node that does not answer keeps its previous counts.
    pub(crate) async fn current(&self) -> Causes {
        let mut scraper = self.0.lock().await;
        scraper.scrape().await;
        scraper.causes.clone()
    }

    /// Calls `restart`, which restarts all nodes, and keeps their counts up to that moment.
    pub(crate) async fn across_restart<T>(&self, restart: impl FnOnce() -> T) -> T {
        let mut scraper = self.0.lock().await;
        scraper.scrape_required("before the restart").await;
        scraper.previous.values_mut().for_each(Counters::clear);
        restart()
    }
}

#[derive(Default)]
struct Scraper {
    nodes: Vec<SocketAddr>,
    /// The last successful scrape of each node, by series.
    previous: BTreeMap<SocketAddr, Counters>,
    causes: Causes,
}

impl Scraper {
    /// Scrapes all nodes, and returns the failures.
    async fn scrape(&mut self) -> Vec<(SocketAddr, anyhow::Error)> {
        let requests = self
            .nodes
            .iter()
            .map(async |node| (*node, http::get(*node, "/metrics").await));
        let mut failures = Vec::new();
        for (node, response) in join_all(requests).await {
            if let Err(error) = response.and_then(|page| self.record(node, &page.text())) {
                failures.push((node, error));
            }
        }
        failures
    }

    /// Scrapes at a moment at which a failure loses counts.
    async fn scrape_required(&mut self, phase_label: &str) {
        for (node, error) in self.scrape().await {
            self.causes
                .incomplete
                .insert(node, format!("no metrics {phase_label}: {error}"));
        }
    }

    fn record(&mut self, node: SocketAddr, page: &str) -> Result<()> {
        ensure!(page.contains(CLOSED), "/metrics has no {CLOSED}");
        let current: Counters = page.lines().filter_map(parse_mqtt_counter).collect();
        let Some(mut previous) = self.previous.insert(node, current.clone()) else {
            return Ok(());
        };

        // Any counter can reveal a restart, also if the causes have passed their old values.
        if previous
            .iter()
            .any(|(series, count)| current.get(series).unwrap_or(&0) < count)
        {
            previous.clear();
            self.causes
                .incomplete
                .insert(node, "the node restarted".to_owned());
        }

        for (metric, totals) in [
            (CLOSED, &mut self.causes.closed),
            (REFUSED, &mut self.causes.refused),
        ] {
            let totals = totals.get_or_insert_default();
            for (series, count) in &current {
                let increase = count - previous.get(series).unwrap_or(&0);
                if let Some(cause) = cause(series, metric)
                    && increase > 0
                {
                    *totals.entry(cause.to_owned()).or_default() += increase;
                }
            }
        }
        Ok(())
    }
}

fn parse_mqtt_counter(line: &str) -> Option<(String, u64)> {
    let (series, count) = line.rsplit_once(' ')?;
    let metric = series.split('{').next()?;
    let count = count.parse().ok()?;
    (metric.starts_with("umbel_mqtt_") && metric.ends_with("_total"))
        .then(|| (series.to_owned(), count))
}

fn cause<'a>(series: &'a str, metric: &str) -> Option<&'a str> {
    let (_, value) = series.strip_prefix(metric)?.split_once("cause=\"")?;
    value.split('"').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_count_from_the_first_scrape_and_across_a_restart() {
        let node = SocketAddr::from(([127, 0, 0, 1], 0));
        let mut scraper = Scraper::default();
        let mut record = |opened: u32, closed: u32| {
            let page =
                format!("umbel_mqtt_opened_total {opened}\n{CLOSED}{{cause=\"new\"}} {closed}");
            scraper.record(node, &page).unwrap();
            let causes = scraper.causes.clone();
            (
                causes.closed.map(|closed| closed["new"]),
                causes.incomplete.len(),
            )
        };
        assert_eq!(record(100, 5), (None, 0));
        assert_eq!(record(100, 7), (Some(2), 0));
        assert_eq!(record(20, 10), (Some(12), 1));
        assert!(scraper.record(node, "another_server 1").is_err());
    }
}
