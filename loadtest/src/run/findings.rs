//! Targets and measured results.

use std::fmt::Write as _;

use serde::Serialize;

/// One result of a run, with its target.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Finding {
    /// Label of the result.
    pub(crate) what: String,
    /// The target. Empty for an informational value.
    pub(crate) promised: String,
    /// The measured value.
    pub(crate) came: String,
    /// `Some(true)` if the target was met.
    pub(crate) kept: Option<bool>,
}

impl Finding {
    /// Creates a result with a target.
    pub(crate) fn with_target(
        what: impl Into<String>,
        promised: impl Into<String>,
        came: impl Into<String>,
        kept: bool,
    ) -> Self {
        Self {
            what: what.into(),
            promised: promised.into(),
            came: came.into(),
            kept: Some(kept),
        }
    }

    /// Creates an informational result.
    pub(crate) fn informational(what: impl Into<String>, came: impl Into<String>) -> Self {
        Self {
            what: what.into(),
            promised: String::new(),
            came: came.into(),
            kept: None,
        }
    }

    /// Returns the pass or fail symbol.
    pub(super) const fn mark(&self) -> &'static str {
        match self.kept {
            Some(true) => "✓",
            Some(false) => "✗",
            None => "",
        }
    }
}

/// Renders the findings as a text table.
pub(crate) fn text(findings: &[Finding]) -> String {
    let width = |column: fn(&Finding) -> &str| {
        let widths = findings.iter().map(|one| column(one).chars().count());
        widths.max().unwrap_or_default().max("promised".len())
    };
    let (what, promised) = (width(|one| &one.what), width(|one| &one.promised));
    let mut text = format!("  {:<what$}  {:<promised$}  came\n", "", "promised");
    for one in findings {
        writeln!(
            text,
            "{:<1} {:<what$}  {:<promised$}  {}",
            one.mark(),
            one.what,
            one.promised,
            one.came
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
