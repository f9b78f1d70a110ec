//! The time and the record of the run. A process runs one seed, so they are global.

use std::{
    collections::BTreeMap,
    fmt::{self, Display},
    ops::Range,
    sync::LazyLock,
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

static REPORT: LazyLock<Mutex<Report>> = LazyLock::new(Mutex::default);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) seed: u64,
    pub(crate) simulated: Duration,
    pub(crate) cpu: Duration,
    /// Covers every message between nodes, every client byte and every commit, with its time.
    pub(crate) hash: u64,
    pub(crate) timeline: Vec<String>,
    pub(crate) violations: Vec<String>,
    /// How often each fault and each check was reached.
    pub(crate) reached: BTreeMap<String, u64>,
}

impl Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            seed,
            simulated,
            hash,
            ..
        } = self;
        let verdict = if self.violations.is_empty() {
            "passed"
        } else {
            "FAILED"
        };
        writeln!(f, "{}", self.timeline.join("\n"))?;
        write!(
            f,
            "seed {seed} {verdict} after {simulated:?}, trace {hash:016x}"
        )?;
        self.violations
            .iter()
            .try_for_each(|violation| write!(f, "\n  {violation}"))
    }
}

/// The start of the current step.
pub(crate) fn now() -> Duration {
    REPORT.lock().simulated
}

pub(crate) fn advance(step: Duration) {
    REPORT.lock().simulated += step;
}

pub(crate) fn hash(bytes: &[u8]) {
    let mut report = REPORT.lock();
    report.hash = xxh3_64_with_seed(
        bytes,
        report.hash ^ u64::from(report.simulated.subsec_millis()),
    );
}

/// Adds a line to the timeline.
pub(crate) fn event(text: impl Display) {
    tracing::info!("{text}");
    let line = format!("{:8.3} {text}", now().as_secs_f64());
    hash(line.as_bytes());
    REPORT.lock().timeline.push(line);
}

/// A count of 0 declares something that a campaign has to reach.
pub(crate) fn count(label: impl Display, times: u64) {
    *REPORT.lock().reached.entry(label.to_string()).or_default() += times;
}

/// Fails the run. It ends after the current step.
pub(crate) fn violation(text: impl Display) {
    let text = text.to_string();
    REPORT.lock().violations.push(text);
}

pub(crate) fn has_failed() -> bool {
    !REPORT.lock().violations.is_empty()
}

pub(crate) fn finish() -> Report {
    std::mem::take(&mut REPORT.lock())
}

pub(crate) fn random_millis(range: Range<u64>) -> Duration {
    Duration::from_millis(rand::random_range(range))
}
