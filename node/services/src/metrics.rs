//! Helpers for Prometheus metrics.

/// A user's text as a label value. The exporter takes two backslashes for one that is already escaped, and would merge series.
pub fn escape_label(text: &str) -> String {
    text.replace('\\', "\\\\")
}
