//! The layout of history archives in a bucket.
//!
//! `history/NAME/index.json` lists the files of one node's history. A file is stored in numbered
//! segments, `history/NAME/PATH.SLOT.NUMBER`. A new version goes to the other of two slots, so an
//! interrupted upload leaves the listed version intact.

use std::{collections::BTreeMap, fs};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use tokio::{
    fs::File,
    io::{AsyncReadExt as _, AsyncWriteExt as _},
};
use umbel_actors::ports::BoxFuture;
use umbel_history::archive::ClosedFile;
use umbel_media::{Bucket, BucketClient, MediaError};

/// Bounds the memory of a transfer. It is part of the stored format.
const SEGMENT_BYTES: usize = 8 << 20;
/// Enough for 20,000 files. The default retention keeps about 90.
const INDEX_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    /// By relative path.
    pub files: BTreeMap<String, ArchivedFile>,
    /// The keys of segments that remain to be deleted.
    pub(super) garbage: Vec<String>,
    /// The position in the erasure log up to which no file has erased records. Since 0.4.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "purged")]
    pub(super) purged_position: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedFile {
    pub source: ClosedFile,
    pub(super) bytes: u64,
    crc32: u32,
    slot: u8,
}

impl ArchivedFile {
    /// Lists the keys in the other slot, which an interrupted upload may have written.
    pub(super) fn spare_keys(&self, path: &str) -> Vec<String> {
        let slot = self.slot ^ 1;
        Self { slot, ..*self }.segment_keys(path)
    }

    pub(super) fn segment_keys(&self, path: &str) -> Vec<String> {
        let numbers = 0..self.bytes.div_ceil(SEGMENT_BYTES as u64);
        numbers
            .map(|number| segment_key(path, self.slot, number))
            .collect()
    }
}

pub struct ArchiveBucket(BucketClient);

impl ArchiveBucket {
    pub fn new(bucket: Bucket) -> Self {
        Self(BucketClient::new(bucket))
    }

    /// An archive that does not exist has an empty index.
    pub fn index<'a>(&'a self, archive_name: &'a str) -> BoxFuture<'a, Result<Index>> {
        Box::pin(async move {
            let key = object_key(archive_name, "index.json");
            match self.0.get(&key, INDEX_BYTES_MAX).await {
                Ok(json) => serde_json::from_slice(&json).context(key),
                Err(MediaError::Gone) => Ok(Index::default()),
                Err(error) => Err(error).context(key),
            }
        })
    }

    /// Stores the index, and then deletes its garbage. An empty index is deleted too.
    pub(super) async fn commit(&self, archive_name: &str, index: &mut Index) -> Result<()> {
        let key = object_key(archive_name, "index.json");
        if !index.garbage.is_empty() {
            self.0
                .put_bytes(&key, serde_json::to_vec(index)?.into())
                .await?;
        }
        for segment in std::mem::take(&mut index.garbage) {
            self.0.delete(&object_key(archive_name, &segment)).await?;
        }

        if index.files.is_empty() {
            return Ok(self.0.delete(&key).await?);
        }
        Ok(self
            .0
            .put_bytes(&key, serde_json::to_vec(index)?.into())
            .await?)
    }

    /// Uploads a file and commits it. The index must have no garbage.
    pub(super) async fn upload(
        &self,
        archive_name: &str,
        index: &mut Index,
        path: &str,
        source: ClosedFile,
        file: fs::File,
    ) -> Result<()> {
        let slot = index
            .files
            .get(path)
            .map_or(0, |previous| previous.slot ^ 1);
        let mut file = File::from_std(file);
        let mut size_bytes = 0;
        let mut crc = crc32fast::Hasher::new();

        for segment_number in 0.. {
            let mut segment = Vec::new();
            if (&mut file)
                .take(SEGMENT_BYTES as u64)
                .read_to_end(&mut segment)
                .await?
                == 0
            {
                break;
            }

            size_bytes += segment.len() as u64;
            crc.update(&segment);
            let key = object_key(archive_name, &segment_key(path, slot, segment_number));
            self.0.put_bytes(&key, segment.into()).await.context(key)?;
        }

        let file = ArchivedFile {
            source,
            bytes: size_bytes,
            crc32: crc.finalize(),
            slot,
        };
        if let Some(previous) = index.files.insert(path.to_owned(), file) {
            index.garbage = previous.segment_keys(path);
        }
        self.commit(archive_name, index).await
    }

    /// Writes a listed file to `target`, and verifies its checksum.
    pub fn download<'a>(
        &'a self,
        archive_name: &'a str,
        path: &'a str,
        file: &'a ArchivedFile,
        target: fs::File,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let mut target = File::from_std(target);
            let mut crc = crc32fast::Hasher::new();
            for key in file.segment_keys(path) {
                let key = object_key(archive_name, &key);
                let segment = self.0.get(&key, SEGMENT_BYTES).await.context(key)?;
                crc.update(&segment);
                target.write_all(&segment).await?;
                target.flush().await?;
                // A backlog of unwritten pages would stall the Raft log on the same disk.
                target.sync_data().await?;
            }

            let key = object_key(archive_name, path);
            ensure!(
                crc.finalize() == file.crc32,
                "{key} does not match its checksum"
            );
            Ok(())
        })
    }
}

fn object_key(archive_name: &str, key: &str) -> String {
    format!("history/{archive_name}/{key}")
}

fn segment_key(path: &str, slot: u8, number: u64) -> String {
    format!("{path}.{slot}.{number}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_format_and_the_segment_keys_are_fixed() {
        let json = r#"{"files":{"a":{"source":{"modified":{"secs_since_epoch":1,"nanos_since_epoch":2},"times":[3,4]},"bytes":8388609,"crc32":5,"slot":1}},"garbage":["a.0.0"]}"#;
        let index: Index = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&index).unwrap(), json);
        assert_eq!(index.files["a"].segment_keys("a"), ["a.1.0", "a.1.1"]);
    }
}
