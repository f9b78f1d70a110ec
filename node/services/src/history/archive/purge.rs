//! Removes erased records from an archive.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use anyhow::{Context as _, Result};
use tokio::{fs, task::spawn_blocking};
use umbel_history::{FilePath, archive::ClosedFile};

use super::{
    Archive,
    bucket::{ArchivedFile, Index},
};

impl Archive {
    /// Applies the erasures up to `purged_position`. The files in `local_files` are already purged, so only the
    /// others need a download: those of a lost node, and those that a node has evicted.
    pub(super) async fn purge(
        &self,
        archive_name: &str,
        index: &mut Index,
        local_files: &BTreeMap<String, ClosedFile>,
        purged_position: u64,
    ) -> Result<()> {
        let root = self.stores.config().folder.join("purge.tmp");
        remove_folder(&root).await?;
        for (key, file) in index.files.clone() {
            if local_files.get(&key) != Some(&file.source) {
                let result =
                    Box::pin(self.purge_file(archive_name, index, &key, &file, &root)).await;
                remove_folder(&root).await?;
                result.with_context(|| format!("cannot purge {archive_name}/{key}"))?;
            }
        }

        for (key, file) in &index.files {
            index.garbage.extend(file.spare_keys(key));
        }
        index.purged_position = Some(purged_position);
        self.bucket.commit(archive_name, index).await
    }

    async fn purge_file(
        &self,
        archive_name: &str,
        index: &mut Index,
        key: &str,
        file: &ArchivedFile,
        root: &Path,
    ) -> Result<()> {
        self.stores.check_space(file.bytes)?;
        let path = FilePath::parse(key)?;
        let local_path = path.resolve(root);
        let create_file = {
            let path = path.clone();
            let root = root.to_owned();
            move || path.create(&root)
        };
        let target = spawn_blocking(create_file).await??;
        self.bucket
            .download(archive_name, key, file, target)
            .await?;

        let stores = Arc::clone(&self.stores);
        let root = root.to_owned();
        let purged_position = index.purged_position.unwrap_or(0);
        if spawn_blocking(move || stores.purge_copy(&root, &path, purged_position)).await?? {
            let purged_file = fs::File::open(local_path).await?.into_std().await;
            self.bucket
                .upload(archive_name, index, key, file.source, purged_file)
                .await?;
        }
        Ok(())
    }
}

async fn remove_folder(folder: &Path) -> Result<()> {
    if fs::try_exists(folder).await? {
        fs::remove_dir_all(folder).await?;
    }
    Ok(())
}
