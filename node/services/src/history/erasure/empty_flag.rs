//! A file that exists while the erasure log is empty. With it, a node without a replica of the log
//! can serve queries after it has started without a quorum.

use std::{
    io,
    path::{Path, PathBuf},
};

use tokio::fs;

#[derive(Clone)]
pub(crate) struct EmptyLogFlag(PathBuf);

impl EmptyLogFlag {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self(data_dir.join("no-erasures"))
    }

    pub(super) async fn is_set(&self) -> bool {
        fs::try_exists(&self.0).await.unwrap_or(false)
    }

    pub(super) async fn set(&self, is_empty: bool) -> io::Result<()> {
        match (self.is_set().await, is_empty) {
            (false, true) => fs::write(&self.0, b"").await,
            (true, false) => fs::remove_file(&self.0).await,
            (false, false) | (true, true) => Ok(()),
        }
    }
}
