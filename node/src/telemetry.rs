//! Logging to standard error, and Prometheus metrics.

use std::{io::IsTerminal, time::Duration};

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use thiserror::Error;
use tracing_subscriber::{EnvFilter, field::MakeExt, fmt::format::debug_fn};
use umbel_actors::tasks::{Next, Task};
use umbel_ctl::terminal;

use crate::config::{self, LogFormat};

/// Hides `info` logs of dependencies, which do not help operators.
///
/// `raft_engine` reports a torn log tail as if it were corruption, so Umbel logs its own message
/// instead.
const DEPENDENCY_LOG_FILTER: &str = "openraft=off,ractor=warn,sled=warn,raft_engine=warn,raft_engine::file_pipe_log=off,\
                     hyper=warn,rustls=warn";

/// In seconds, from a local commit to a failing disk.
const LATENCY_BUCKETS: [f64; 12] = [
    0.0005, 0.001, 0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0,
];
/// Histogram buckets for the number of commands per log entry.
const BATCH_BUCKETS: [f64; 11] = [
    1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0,
];

/// Interval for draining histograms, which grow with every sample until then.
const HISTOGRAM_DRAIN_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Error)]
pub enum TelemetryError {
    /// The log filter does not parse.
    #[error("log.level: {0}")]
    Filter(#[from] tracing_subscriber::filter::ParseError),
    /// The recorder could not be installed.
    #[error("metrics: {0}")]
    Metrics(#[from] metrics_exporter_prometheus::BuildError),
}

/// Initializes logging. Calling it again in the same process, as tests do, is harmless.
pub fn start_log(log: &config::Log) -> Result<(), TelemetryError> {
    let filter = EnvFilter::try_new(format!("{DEPENDENCY_LOG_FILTER},{}", log.level))?;
    let is_human = match log.format {
        LogFormat::Human => true,
        LogFormat::Json => false,
        LogFormat::Auto => std::io::stderr().is_terminal(),
    };

    // Both formats need escaping: they contain client-supplied names and end up on terminals.
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // Otherwise a failed log write, on a full disk or a closed pipe, causes a panic.
        .log_internal_errors(false);
    let result = if is_human {
        subscriber
            .with_writer(std::io::stderr)
            .fmt_fields(debug_fn(terminal::write_field).delimited(" "))
            .with_ansi(std::io::stderr().is_terminal())
            .try_init()
    } else {
        subscriber
            .with_writer(|| terminal::JsonLines)
            .json()
            .flatten_event(true)
            .with_current_span(false)
            .try_init()
    };
    drop(result);
    Ok(())
}

/// Installs the recorder of this process and the task that keeps its histograms small.
pub fn start_metrics() -> Result<PrometheusHandle, TelemetryError> {
    let handle = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &LATENCY_BUCKETS)?
        .set_buckets_for_metric(Matcher::Suffix("_commands".to_owned()), &BATCH_BUCKETS)?
        .install_recorder()?;
    let upkeep_handle = handle.clone();
    let run_upkeep = move || {
        upkeep_handle.run_upkeep();
        Next::Scheduled
    };
    Task::new("metrics_upkeep")
        .every(HISTOGRAM_DRAIN_INTERVAL)
        .spawn_fn(run_upkeep)
        .detach();
    Ok(handle)
}

#[cfg(test)]
mod tests {
    use umbel_services::metrics::escape_label;

    use super::*;

    #[test]
    fn every_backslash_of_a_label_is_escaped() {
        let recorder = PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || {
            for site in [r"a\b", r"a\\b", r#"\"q"#] {
                metrics::gauge!("devices", "site" => escape_label(site)).set(1);
            }
        });
        let page = recorder.handle().render();
        for series in [
            r#"{site="a\\b"}"#,
            r#"{site="a\\\\b"}"#,
            r#"{site="\\\"q"}"#,
        ] {
            assert!(page.contains(series), "{series}: {page}");
        }
    }
}
