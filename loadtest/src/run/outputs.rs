//! Where the result of a run goes besides the terminal.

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
    report::{Report, Second},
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
    /// Opens what is written while the run goes on.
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

    /// Prints and writes the result, and says how the program ends.
    pub(crate) fn conclude(
        &self,
        report: &Report,
        seconds: &[Second],
        title: &str,
    ) -> Result<ExitCode> {
        println!("{}", report.text());
        if let Some(path) = &self.html {
            fs::write(path, html::page(report, seconds, title))
                .with_context(|| path.display().to_string())?;
        }
        if let Some(path) = &self.json {
            fs::write(path, serde_json::to_vec_pretty(report)?)
                .with_context(|| path.display().to_string())?;
        }
        Ok(match report.complaint() {
            None => ExitCode::SUCCESS,
            Some(complaint) => {
                eprintln!("{complaint}");
                ExitCode::FAILURE
            },
        })
    }
}
