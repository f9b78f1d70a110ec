//! Reads a CSV file of devices as one merge patch for each row.

mod columns;
mod file;
#[cfg(test)]
mod tests;

pub use columns::{
    CERTAIN_ID_HEADERS, CSR_HEADERS, Columns, HARDWARE_ID_HEADERS, ID_HEADERS, find_header,
};
pub use file::{DeviceFile, DeviceRow, ValidRow, is_summary_label};

/// Shortens untrusted text for a report.
fn excerpt(text: &str) -> String {
    text.chars().take(128).collect()
}
