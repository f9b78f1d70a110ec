//! Defaults that follow the size of the data volume.

use std::path::Path;

use super::raw::Raw;

const HISTORY_BYTES_MAX: u64 = 64 << 30;
const MEDIA_BYTES_MAX: u64 = 256 << 30;
const WARNING_MARGIN_MAX: u64 = 5 << 30;
/// Marks a data directory whose default limits follow its volume.
pub(crate) const VOLUME_LIMITS_FILE: &str = "volume-limits";

/// Returns `u64::MAX` if the size is unknown. The folder need not exist yet.
pub(super) fn volume_bytes(folder: &Path) -> u64 {
    let mut paths = folder.ancestors().chain([Path::new(".")]);
    let status = paths.find_map(|path| rustix::fs::statvfs(path).ok());
    let bytes = status.map(|status| status.f_blocks.saturating_mul(status.f_frsize));
    bytes.filter(|bytes| *bytes > 0).unwrap_or(u64::MAX)
}

/// Data from release 0.3 or from a backup keeps the fixed limits, because it may exceed smaller ones.
pub(super) fn follows_volume(raw: &Raw) -> bool {
    let exists = |name| raw.node.data_dir.join(name).exists();
    exists(VOLUME_LIMITS_FILE) || !exists("history") && !exists("media")
}

/// Returns `None` unless the volume determines the limit.
pub(super) fn history_share(raw: &Raw) -> Option<u64> {
    let share = volume_bytes(&raw.node.data_dir.join("history")) / 2;
    (raw.history.max_size.is_none() && follows_volume(raw) && share < HISTORY_BYTES_MAX)
        .then_some(share)
}

/// Like [`history_share`]. The quota of a device derives from the limit, so S3 keeps the fixed one.
pub(super) fn media_share(raw: &Raw) -> Option<u64> {
    let share = volume_bytes(&raw.node.data_dir.join("media")) / 4;
    let is_default = raw.media.max_size.is_none() && raw.media.s3_bucket.is_none();
    (is_default && follows_volume(raw) && share < MEDIA_BYTES_MAX).then_some(share)
}

pub(super) fn history_bytes_max(raw: &Raw) -> u64 {
    let configured_bytes = raw
        .history
        .max_size
        .map_or(HISTORY_BYTES_MAX, |size| size.0);
    history_share(raw).unwrap_or(configured_bytes)
}

pub(super) fn media_bytes_max(raw: &Raw) -> u64 {
    let configured_bytes = raw.media.max_size.map_or(MEDIA_BYTES_MAX, |size| size.0);
    media_share(raw).unwrap_or(configured_bytes)
}

/// The default lies above the free space at which attachments and spools start to reject data.
pub(super) fn warn_below(raw: &Raw) -> u64 {
    if let Some(size) = raw.storage.warn_below {
        return size.0;
    }
    let margin = (volume_bytes(&raw.node.data_dir) / 100 * 15).min(WARNING_MARGIN_MAX);
    raw.storage
        .reserve
        .0
        .max(64 << 20)
        .saturating_mul(3)
        .saturating_add(margin)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_data_directory_keeps_the_fixed_limits() {
        let folder = tempfile::tempdir().unwrap();
        let mut raw = Raw::default();
        raw.node.data_dir = folder.path().into();
        std::fs::create_dir(folder.path().join("history")).unwrap();
        assert_eq!(history_bytes_max(&raw), HISTORY_BYTES_MAX);
        assert_eq!(media_bytes_max(&raw), MEDIA_BYTES_MAX);
        std::fs::write(folder.path().join(VOLUME_LIMITS_FILE), "").unwrap();
        assert!(follows_volume(&raw));
    }

    #[test]
    fn default_limits_fit_the_volume_and_the_warning_precedes_rejections() {
        let folder = tempfile::tempdir().unwrap();
        let mut raw = Raw::default();
        raw.node.data_dir = folder.path().join("missing");
        let history = crate::config::history::resolve(&raw)
            .unwrap()
            .unwrap()
            .store;
        let media = crate::config::events::resolve(&raw).unwrap().media;
        assert!(history.bytes_max + media.bytes_max < volume_bytes(folder.path()));
        assert!(warn_below(&raw) > media.free_bytes_min);
    }
}
