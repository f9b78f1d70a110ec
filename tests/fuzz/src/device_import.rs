//! Fuzzes the CSV import of devices.

use std::collections::BTreeSet;

use umbel_core::device_import::DeviceFile;

/// Invariants: the import reports as many rows as it announced, in order; no ID is accepted twice;
/// each patch is a JSON object.
pub fn run(data: &[u8]) -> bool {
    let Ok(file) = DeviceFile::new(data) else {
        return false;
    };
    let row_count = file.row_count;
    let rows: Vec<_> = file.collect();
    assert_eq!(rows.len(), row_count);
    assert!(rows.is_sorted_by(|first, second| first.line < second.line));

    let mut devices = BTreeSet::new();
    for row in rows.into_iter().filter_map(|row| row.content.ok()) {
        let patch: serde_json::Value = serde_json::from_slice(&row.patch).expect("a patch is JSON");
        assert!(patch.is_object(), "{patch}");
        assert!(devices.insert(row.device));
    }
    !devices.is_empty()
}
