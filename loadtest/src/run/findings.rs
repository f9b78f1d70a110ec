//! Targets and measured results.

use std::fmt::Write as _;

use serde::Serialize;

/// One result of a run, with its target.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Finding {
    /// Label of the result.
    #[serde(rename = "what")]
    pub(crate) title: String,
    /// The target. Empty for an informational value.
    #[serde(rename = "promised")]
    pub(crate) target: String,
    /// The measured value.
    #[serde(rename = "came")]
    pub(crate) actual: String,
    /// `Some(true)` if the target was met.
    #[serde(rename = "kept")]
    pub(crate) has_passed: Option<bool>,
}

impl Finding {
    /// Creates a result with a target.
    pub(crate) fn with_target(
        title: impl Into<String>,
        target: impl Into<String>,
        actual: impl Into<String>,
        has_passed: bool,
    ) -> Self {
        Self {
            title: title.into(),
            target: target.into(),
            actual: actual.into(),
            has_passed: Some(has_passed),
        }
    }

    /// Creates an informational result.
    pub(crate) fn informational(title: impl Into<String>, actual: impl Into<String>) -> Self {
        Self {
            title: title.into(),
            target: String::new(),
            actual: actual.into(),
            has_passed: None,
        }
    }

    /// Returns the pass or fail symbol.
    pub(super) const fn status_symbol(&self) -> &'static str {
        match self.has_passed {
            Some(true) => "✓",
            Some(false) => "✗",
            None => "",
        }
    }
}

/// Renders the findings as a text table.
pub(crate) fn text(findings: &[Finding]) -> String {
    let width = |column: fn(&Finding) -> &str| {
        let widths = findings
            .iter()
            .map(|finding| column(finding).chars().count());
        widths.max().unwrap_or_default().max("expected".len())
    };
    let title_width = width(|finding| &finding.title);
    let target_width = width(|finding| &finding.target);

    let mut text = format!(
        "  {:<title_width$}  {:<target_width$}  measured\n",
        "", "expected"
    );
    for finding in findings {
        writeln!(
            text,
            "{:<1} {:<title_width$}  {:<target_width$}  {}",
            finding.status_symbol(),
            finding.title,
            finding.target,
            finding.actual
        )
        .expect("writing to a String cannot fail");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missed_target_is_marked() {
        let findings = [
            Finding::with_target("devices", "10", "9", false),
            Finding::informational("memory", "1 GiB"),
        ];
        let text = text(&findings);
        assert!(text.contains("✗ devices   10        9\n"), "{text}");
        assert!(text.contains("  memory              1 GiB\n"), "{text}");
    }
}
