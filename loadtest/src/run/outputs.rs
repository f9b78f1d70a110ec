//! Report files of a run.

use std::{
    fs::{self, File},
    io::{LineWriter, stdout},
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context as _, Result};
use clap::Args;

use super::{
    coordinator::Lines,
    html,
    report::{Report, SecondStats},
};

/// Output files of a run.
#[derive(Args)]
pub(crate) struct Outputs {
    /// Write the result to this file as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write the result with charts to this file as one HTML page.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Write one JSON line per second to this file. `-` is standard output.
    #[arg(long, value_name = "FILE")]
    lines: Option<PathBuf>,
}

impl Outputs {
    /// Sets the file of the HTML page, unless the user has named one. Returns the file.
    pub(crate) fn default_html(&mut self, path: &str) -> &Path {
        self.html.get_or_insert_with(|| path.into())
    }

    /// Opens the output for per-second JSON lines.
    pub(crate) fn lines(&self) -> Result<Option<Lines>> {
        let Some(path) = &self.lines else {
            return Ok(None);
        };
        if path == Path::new("-") {
            return Ok(Some(Box::new(stdout())));
        }
        let file = File::create(path).with_context(|| path.display().to_string())?;
        Ok(Some(Box::new(LineWriter::new(file))))
    }

    /// Prints and writes the report, and returns the exit code.
    pub(crate) fn write_report(
        &self,
        report: &Report,
        timeline: &[SecondStats],
        title: &str,
    ) -> Result<ExitCode> {
        println!("{}", report.text());
        if let Some(path) = &self.html {
            fs::write(path, html::page(report, timeline, title))
                .with_context(|| path.display().to_string())?;
        }
        if let Some(path) = &self.json {
            fs::write(path, serde_json::to_vec_pretty(report)?)
                .with_context(|| path.display().to_string())?;
        }

        Ok(match report.failure_reason() {
            None => ExitCode::SUCCESS,
            Some(reason) => {
                eprintln!("{reason}");
                ExitCode::FAILURE
            },
        })
    }
}
