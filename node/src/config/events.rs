//! `[events]`, `[media]` and `[faces]`: storage and retention of device events and their media.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use umbel_core::events::Limits;
use umbel_media::Bucket;

use super::{
    ConfigError,
    raw::Raw,
    resolve::invalid_value,
    schema::{self, section},
    units::{Size, Span},
};
use umbel_ctl::text_file;

const DAY: Duration = Duration::from_hours(24);

/// Minimum space that media leave free above `storage.reserve`. They leave more than the history
/// does, which would otherwise delete its own files as media grow.
const HEADROOM: u64 = 64 << 20;

section!(
    /// [Device events](events.md). Events are replicated, so use the same values on all nodes.
    Events {
        /// Retention of an event, counted from its arrival.
        keep: Span = Span(DAY.saturating_mul(90)),
        /// Maximum number of events per device. Umbel rejects further events until old ones are deleted.
        max_per_device: u64 = Limits::default().events_per_device,
        /// Maximum total number of events per shard.
        max_per_shard: u64 = Limits::default().events_per_shard,
    }
);

section!(
    /// Event attachments, such as pictures and recordings. They are stored in the `media` directory of the node that received
    /// them, or in an S3-compatible store.
    Media {
        /// Retention of a file, counted from its arrival. Deleting the file does not delete its event.
        keep: Span = Span(DAY.saturating_mul(30)),
        /// Maximum disk space for files on this node. The node rejects further files until old ones are deleted. Default: a
        /// quarter of the volume, and at most 256 GiB. With an S3 store, or with files that were restored, or stored before this
        /// default existed, 256 GiB.
        max_size: Option<Size> = None,
        /// Maximum size of one file, or of one unpacked archive.
        max_file_size: Size = Size(256 << 20),
        /// S3 endpoint, such as `https://s3.eu-central-1.amazonaws.com`. With `http://`, files are sent unencrypted.
        s3_endpoint: Option<String> = None,
        /// Name of an existing bucket. If set, new files are stored in S3. Use the same value on all nodes.
        s3_bucket: Option<String> = None,
        /// Region for request signatures.
        s3_region: String = "us-east-1".to_owned(),
        /// Prefix of the object keys.
        s3_prefix: String = "umbel/".to_owned(),
        /// Use virtual-hosted-style URLs (`BUCKET.s3.example.com`) instead of path-style URLs.
        s3_virtual_host: bool = false,
        /// ID of an access key with the permissions `PutObject`, `GetObject`, `DeleteObject` and `ListBucket`.
        s3_access_key: Option<String> = None,
        /// File that contains the secret access key.
        s3_secret_key_file: Option<PathBuf> = None,
        /// CA certificate (PEM) that verifies the S3 endpoint. Default: the system's CAs.
        s3_ca: Option<PathBuf> = None,
    }
);

section!(
    /// [Face-recognition boxes](faces.md).
    Faces {
        /// Path in the boxes' `broker_url`. Umbel serves their routes both with and without this prefix.
        path_prefix: String = "/iot-broker/api".to_owned(),
    }
);

/// The three sections, resolved.
#[derive(Clone, Debug)]
pub struct DeviceEvents {
    /// Event retention.
    pub retention: Duration,
    /// Limits on the number of events.
    pub limits: Limits,
    /// Storage for attachments.
    pub media: umbel_media::Config,
    /// Empty, or a path without a trailing slash.
    pub path_prefix: String,
}

pub(super) fn resolve(raw: &Raw) -> Result<DeviceEvents, ConfigError> {
    let Raw { events, media, .. } = raw;
    for (key, retention) in [("events.keep", events.keep), ("media.keep", media.keep)] {
        if retention.0 < Duration::from_secs(1) {
            return Err(invalid_value(key, "at least 1s; 0 does not mean forever"));
        }
    }

    let bytes_max = super::volume::media_bytes_max(raw);
    for (key, limit) in [
        ("events.max_per_device", events.max_per_device),
        ("events.max_per_shard", events.max_per_shard),
        ("media.max_size", bytes_max),
        ("media.max_file_size", media.max_file_size.0),
    ] {
        if limit == 0 {
            return Err(invalid_value(key, "must be more than 0"));
        }
    }

    let reserve = raw.storage.reserve.0;
    Ok(DeviceEvents {
        retention: events.keep.0,
        limits: super::quotas::event_limits(raw)?,
        media: umbel_media::Config {
            folder: raw.node.data_dir.join("media"),
            retention: media.keep.0,
            bytes_max,
            file_bytes_max: media.max_file_size.0,
            free_bytes_min: reserve.saturating_add(reserve.max(HEADROOM).saturating_add(HEADROOM)),
            bucket: bucket(media)?,
        },
        path_prefix: path_prefix(&raw.faces.path_prefix)?,
    })
}

fn path_prefix(text: &str) -> Result<String, ConfigError> {
    let path = text.trim().trim_matches('/');
    if path.contains(|c: char| !c.is_ascii_graphic() || "?#:".contains(c)) {
        return Err(invalid_value(
            "faces.path_prefix",
            "must be a path like /iot-broker/api",
        ));
    }
    Ok(match path {
        "" => String::new(),
        path => format!("/{path}"),
    })
}

pub(super) fn bucket(media: &Media) -> Result<Option<Bucket>, ConfigError> {
    if media.s3_bucket.is_none() && media.s3_endpoint.is_none() {
        return Ok(None);
    }

    let missing_error = |key| move || invalid_value(key, "is missing, and an S3 store needs it");
    let bucket_name = media
        .s3_bucket
        .as_deref()
        .ok_or_else(missing_error("media.s3_bucket"))?;
    let endpoint = media
        .s3_endpoint
        .as_deref()
        .ok_or_else(missing_error("media.s3_endpoint"))?;
    let key = media
        .s3_access_key
        .as_deref()
        .ok_or_else(missing_error("media.s3_access_key"))?;
    let secret_setting = "media.s3_secret_key_file";
    let secret = media
        .s3_secret_key_file
        .as_deref()
        .ok_or_else(missing_error(secret_setting))?;
    let secret = read(secret_setting, secret)?;

    let ca = media
        .s3_ca
        .as_deref()
        .map(|path| read("media.s3_ca", path))
        .transpose()?;
    let tls = umbel_web::client_config(ca.as_deref(), None);
    let tls = tls.map_err(|error| invalid_value("media.s3_ca", error.to_string()))?;

    let bucket = Bucket::new(
        endpoint,
        bucket_name,
        media.s3_region.as_str(),
        media.s3_virtual_host,
        key,
        secret.trim(),
        tls,
    );
    let with_example = |error| format!("must be like https://s3.example.com: {error}");
    let bucket = bucket.map_err(|error| invalid_value("media.s3_endpoint", with_example(error)))?;
    Ok(Some(bucket.with_prefix(&media.s3_prefix)))
}

pub(super) fn read(key: &str, path: &Path) -> Result<String, ConfigError> {
    let read_error =
        |error: &dyn std::fmt::Display| invalid_value(key, format!("{}: {error}", path.display()));
    let text = text_file::read(path).map_err(|error| read_error(&error))?;
    if text.trim().is_empty() {
        return Err(read_error(&"the file is empty"));
    }
    Ok(text)
}
