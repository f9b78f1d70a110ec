//! Records problems and warnings, and prints the summary. Only problems change the exit code.

use serde_json::{Value, json};
use umbel_core::import::{Key, Report};

use super::{Import, Outcome, state::Entry, state_error};
use crate::commands::{
    CommandOutput,
    failure::CommandError,
    show::{Style, items, text},
    stdout_output,
};

impl Import {
    pub(super) fn list_interruption(&mut self) -> Outcome {
        if !self.state.is_resumed {
            return Ok(());
        }
        let key = Key::new("import", "resumed");
        let minutes = self.state.position.paused_seconds.div_ceil(60);
        let detail = format!(
            "it paused for {minutes} minute(s), and lacks later changes to the items that it had already copied: import again before the cut-over"
        );
        self.record_warning(&key, &detail)
    }

    pub(super) fn record_problem(&mut self, key: &Key, detail: &str) -> Outcome {
        if key.is_selected_by(&self.options.ignore) {
            return self.record_warning(key, detail);
        }
        self.state
            .add_problem(&format!("{key}: {detail}"))
            .map_err(state_error)
    }

    pub(super) fn record_warning(&mut self, key: &Key, detail: &str) -> Outcome {
        self.state
            .add_warning(&format!("{key}: {detail}"))
            .map_err(state_error)
    }

    pub(super) fn add_findings(&mut self, key: &Key, report: &Report) -> Outcome {
        if let Some(failure) = &report.failure {
            self.record_problem(key, failure.detail())?;
        }
        for problem in &report.problems {
            self.record_problem(key, problem)?;
        }
        report
            .warnings
            .iter()
            .try_for_each(|warning| self.record_warning(key, warning))
    }

    /// Lists the findings of an item, and counts it if it is imported.
    pub(super) fn count_report(&mut self, key: &Key, report: &Report) -> Outcome {
        self.add_findings(key, report)?;
        if report.failure.is_none() {
            let position = &mut self.state.position;
            let count = position.counts.entry(key.kind.clone()).or_default();
            *count += 1;
            self.progress.update(format_args!(
                "{} {count}, {} problems",
                key.kind, position.problems
            ));
        }
        Ok(())
    }

    /// Like [`Self::count_report`], and remembers `entry` or the failure for later steps.
    pub(super) fn record(&mut self, key: Key, report: Report, entry: Entry) -> Outcome {
        self.count_report(&key, &report)?;
        if report.has_changed && report.failure.is_none() {
            self.remember_change(&key, &entry)?;
        }
        self.remember(key, report.failure.map_or(entry, Entry::Failed))
    }

    pub(super) fn remember(&mut self, key: Key, entry: Entry) -> Outcome {
        self.state.set(key, entry).map_err(state_error)
    }

    pub(super) fn summary(&self, style: Style) -> Outcome<CommandOutput> {
        let state = &self.state;
        let position = &state.position;
        let summary = json!({
            "dry_run": self.run.dry_run,
            "resumed": state.is_resumed,
            "source": self.run.source.to_string(),
            "imported": position.counts,
            "deleted": position.deleted,
            "problem_count": position.problems,
            "problems": state.problems.first_lines().map_err(state_error)?,
            "warning_count": position.warnings,
            "warnings": state.warnings.first_lines().map_err(state_error)?,
            "warnings_file": state.warnings.path.display().to_string(),
        });

        let output = style.render(&summary, |summary, _| render(summary));
        match position.problems {
            0 => Ok(stdout_output(output)),
            count => Err(CommandError::Unsuccessful {
                output,
                reason: format!(
                    "{count} item(s) need attention; {} lists all of them",
                    state.problems.path.display()
                ),
            }),
        }
    }
}

fn render(summary: &Value) -> String {
    let counts = |field: &str| -> Vec<String> {
        let counts = summary[field].as_object().into_iter().flatten();
        counts
            .map(|(kind, count)| format!("{:>9}  {kind}", text(count)))
            .collect()
    };
    let indented_lines = |field: &str| -> Vec<String> {
        items(summary, field)
            .map(|line| format!("  {}", text(line)))
            .collect()
    };

    let [imported_title, deleted_title] = if summary["dry_run"] == true {
        ["Would import:", "Would delete:"]
    } else {
        ["Imported:", "Deleted:"]
    };
    let warnings_title = format!(
        "Warnings ({} in {}):",
        text(&summary["warning_count"]),
        text(&summary["warnings_file"])
    );

    let mut lines = vec![format!("Source: {}", text(&summary["source"]))];
    for (title, section) in [
        (imported_title, counts("imported")),
        (deleted_title, counts("deleted")),
        (warnings_title.as_str(), indented_lines("warnings")),
        ("Problems:", indented_lines("problems")),
    ] {
        if !section.is_empty() || title == imported_title {
            lines.push(title.to_owned());
            lines.extend(section);
        }
    }
    lines.join("\n") + "\n"
}
