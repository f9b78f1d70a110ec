//! Campaign reports.

use std::{fs, path::Path, process::ExitCode};

use anyhow::{Context as _, Result};
use serde::Serialize;

use crate::{history::Events, oracle::Verdict};

/// Violations printed; all are in the JSON.
const SHOWN_MAX: usize = 10;

/// The result of a campaign.
#[derive(Serialize)]
pub(crate) struct Report<'a> {
    /// Name of the fault.
    pub(crate) fault: &'a str,
    /// Seed of all random number streams.
    pub(crate) seed: u64,
    /// Number of injected faults.
    pub(crate) cycles: u32,
    /// Set to the reason if the run is inconclusive.
    #[serde(rename = "void")]
    pub(crate) inconclusive_reason: Option<String>,
    pub(crate) verdict: Verdict,
}

impl Report<'_> {
    /// Prints the result, saves the history of a failed run, and returns the exit code.
    pub(crate) fn print_and_save(mut self, events: &Events, folder: &Path) -> Result<ExitCode> {
        if self.inconclusive_reason.is_none() && self.verdict.is_inconclusive() {
            self.inconclusive_reason = Some("too little was compared".to_owned());
        }

        let verdict = &self.verdict;
        println!(
            "{}: {} cycles, {} updates acknowledged, {} unknown, {} reads, {} conflicts, {} epochs, {} queued, {} comparisons, {} violations",
            self.fault,
            self.cycles,
            verdict.acknowledged,
            verdict.unknown,
            verdict.reads,
            verdict.conflicts,
            verdict.epochs,
            verdict.queued,
            verdict.comparisons,
            verdict.violations.len()
        );
        println!(
            "queues: {} messages acknowledged to publishers, {} received, {:.3} receptions per message",
            verdict.queued, verdict.received, verdict.receptions_per_message
        );

        for violation in verdict.violations.iter().take(SHOWN_MAX) {
            println!("  {violation}");
        }
        if let Some(reason) = &self.inconclusive_reason {
            println!("void: {reason}");
        }

        fs::write(
            folder.join("report.json"),
            serde_json::to_vec_pretty(&self)?,
        )
        .context("report.json")?;

        let has_passed = self.inconclusive_reason.is_none() && self.verdict.violations.is_empty();
        if !has_passed {
            fs::write(folder.join("history.json"), serde_json::to_vec(events)?)?;
            println!("history kept in {}", folder.display());
        }
        Ok(if has_passed {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    }
}
