use std::{
    io::Write as _,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::stream;
use umbel_core::{
    ids::{DeviceId, NodeId},
    time::Timestamp,
};

use crate::{Config, Environment, Media, MediaError, StoredFile, Upload};

const HOUR: u64 = 3_600_000;

struct MockEnvironment {
    now: AtomicU64,
    free_bytes: AtomicU64,
}

impl Environment for MockEnvironment {
    fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.now.fetch_add(1, Ordering::Relaxed))
    }

    fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }
}

fn machine() -> Arc<MockEnvironment> {
    Arc::new(MockEnvironment {
        now: AtomicU64::new(500_000 * HOUR),
        free_bytes: AtomicU64::new(u64::MAX),
    })
}

async fn open(folder: &Path, machine: &Arc<MockEnvironment>) -> Media {
    let config = Config {
        folder: folder.to_owned(),
        retention: Duration::from_hours(24),
        bytes_max: 16 << 10,
        file_bytes_max: 12 << 10,
        free_bytes_min: 1 << 30,
        bucket: None,
    };
    let media = Media::open(config, NodeId(1), 4, Arc::clone(machine) as _).unwrap();
    media.measure().await.unwrap();
    media
}

async fn upload(media: &Media) -> Result<Upload, MediaError> {
    let device = DeviceId::parse("cam").unwrap();
    media.upload(&device, u64::MAX).await
}

async fn store(media: &Media, bytes: usize) -> Result<StoredFile, MediaError> {
    let mut upload = upload(media).await?;
    upload.begin("image", "image/jpeg");
    upload.put(vec![7; bytes].into()).await?.finish().await
}

fn files(folder: &Path) -> usize {
    let all = std::fs::read_dir(folder).unwrap();
    let paths = all.map(|entry| entry.unwrap().path());
    paths
        .map(|path| if path.is_dir() { files(&path) } else { 1 })
        .sum()
}

#[tokio::test]
async fn attachments_share_one_file_regardless_of_name() {
    let folder = tempfile::tempdir().unwrap();
    let media = open(&folder.path().join("media"), &machine()).await;
    let mut upload = upload(&media).await.unwrap();
    for name in ["../../x", "/ü/2.ts"] {
        upload.begin(name, "video/mp2t");
        upload.write_all(name.as_bytes()).unwrap();
    }
    let stored = upload.finish().await.unwrap();
    for (name, attachment) in &stored.attachments {
        let read = media.read(
            attachment.file,
            attachment.offset,
            attachment.size.try_into().unwrap(),
        );
        assert_eq!(read.await.unwrap(), name.as_bytes());
    }
    stored.resolve(true).await;
    assert_eq!(files(folder.path()), 1);
}

#[tokio::test]
async fn an_oversized_or_incomplete_upload_leaves_no_file() {
    let folder = tempfile::tempdir().unwrap();
    let media = open(folder.path(), &machine()).await;
    let large = store(&media, 13 << 10).await;
    assert_eq!(large.err(), Some(MediaError::TooLarge(12 << 10)));
    let half = stream::iter([Ok(Bytes::from("half")), Err(())]);
    let half = upload(&media).await.unwrap().receive(half).await;
    assert_eq!(half.err(), Some(MediaError::Incomplete));
    assert_eq!((files(folder.path()), media.used_bytes()), (0, 0));
}

#[tokio::test]
async fn quota_and_disk_reserve_apply_after_restart() {
    let (folder, machine) = (tempfile::tempdir().unwrap(), machine());
    let media = open(folder.path(), &machine).await;
    store(&media, 10 << 10).await.unwrap().resolve(true).await;
    let media = open(folder.path(), &machine).await;
    assert!(matches!(
        store(&media, 5 << 10).await,
        Err(MediaError::Full(_))
    ));
    machine.now.fetch_add(23 * HOUR, Ordering::Relaxed);
    media.delete_expired().await.unwrap();
    assert_eq!(files(folder.path()), 1);
    machine.now.fetch_add(3 * HOUR, Ordering::Relaxed);
    media.delete_expired().await.unwrap();
    store(&media, 5 << 10).await.unwrap().resolve(true).await;
    machine.free_bytes.store(1 << 30, Ordering::Relaxed);
    assert!(matches!(store(&media, 1).await, Err(MediaError::Full(_))));
}

#[tokio::test]
async fn crash_recovery_keeps_only_referenced_files() {
    let (folder, machine) = (tempfile::tempdir().unwrap(), machine());
    let killed = open(folder.path(), &machine).await;
    let _unfinished = upload(&killed).await.unwrap();
    let (referenced, _orphan) = (store(&killed, 1).await.unwrap(), store(&killed, 1).await);
    let media = open(folder.path(), &machine).await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_mins(1)).await;
    assert_eq!(media.abandoned().len(), 2);
    for pending in media.abandoned() {
        let is_referenced = pending.file.id == referenced.id();
        media.resolve_pending(pending, is_referenced).await.unwrap();
    }
    assert_eq!((files(folder.path()), media.abandoned()), (1, vec![]));
    assert!(
        media
            .read(referenced.attachments["image"].file, 0, 1)
            .await
            .is_ok()
    );
}
