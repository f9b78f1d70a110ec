//! File inspection for tests.

use std::{fs, path::Path};

/// Returns whether any file below `path` contains the text.
pub(crate) fn contains(path: &Path, text: &str) -> bool {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().any(|entry| contains(&entry.path(), text));
    }
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).contains(text)
}
