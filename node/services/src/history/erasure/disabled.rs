//! Stores that an earlier configuration has used. Umbel cannot purge them, so erasures stay pending.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use tokio::task::spawn_blocking;

/// The stores in the current configuration.
#[derive(Clone, Copy)]
pub(crate) struct EnabledStores {
    pub(crate) embedded: bool,
    pub(crate) archive: bool,
    pub(crate) clickhouse: bool,
}

/// Each disabled store's setting, with the path that exists if the store was used.
#[derive(Clone)]
pub(crate) struct DisabledStores(Vec<(&'static str, PathBuf)>);

impl DisabledStores {
    /// Creates a marker file for each enabled remote store.
    pub(crate) fn open(data_dir: &Path, enabled: EnabledStores) -> Self {
        let mut disabled = Vec::new();
        if !enabled.embedded {
            disabled.push(("history.enabled", data_dir.join("history")));
        }
        for (is_enabled, setting, marker) in [
            (enabled.archive, "history.archive", "history-in-s3"),
            (
                enabled.clickhouse,
                "history.clickhouse.urls",
                "history-in-clickhouse",
            ),
        ] {
            let marker = data_dir.join(marker);
            if !is_enabled {
                disabled.push((setting, marker));
            } else if !marker.exists()
                && let Err(error) = fs::write(&marker, b"")
            {
                // A full disk must not keep the node from starting.
                tracing::warn!(%error, path = %marker.display(), "cannot create a marker file");
            }
        }
        Self(disabled)
    }

    /// Fails if a disabled store may hold data.
    pub(super) async fn ensure_empty(&self) -> Result<(), String> {
        let stores = self.0.clone();
        let nonempty_store =
            spawn_blocking(move || stores.into_iter().find(|(_, path)| may_have_files(path)));
        let Some((setting, path)) = nonempty_store.await.map_err(|error| error.to_string())? else {
            return Ok(());
        };
        Err(format!(
            "a disabled store may hold the data: set `{setting}` again, or delete that store's data and `{}`",
            path.display()
        ))
    }
}

/// Returns false only for a missing path or a tree of empty folders.
fn may_have_files(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => !entries.all(|entry| {
            entry.is_ok_and(|entry| {
                entry.file_name() == "lost+found" || !may_have_files(&entry.path())
            })
        }),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_used_store_blocks_the_purge_until_it_is_enabled_or_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        let open = |on| {
            DisabledStores::open(
                root,
                EnabledStores {
                    embedded: on,
                    archive: on,
                    clickhouse: on,
                },
            )
        };
        fs::create_dir_all(root.join("history/samples")).unwrap();
        assert_eq!(open(false).ensure_empty().await, Ok(()));
        fs::write(root.join("history/samples/1.journal"), "x").unwrap();
        assert_eq!(open(true).ensure_empty().await, Ok(()));

        let disabled = open(false);
        for (setting, file) in [
            ("history.enabled", "history/samples/1.journal"),
            ("history.archive", "history-in-s3"),
            ("history.clickhouse.urls", "history-in-clickhouse"),
        ] {
            assert!(disabled.ensure_empty().await.unwrap_err().contains(setting));
            fs::remove_file(root.join(file)).unwrap();
        }
        assert_eq!(disabled.ensure_empty().await, Ok(()));
    }
}
