//! `[backup]`: scheduled backups.

use std::{
    path::{PathBuf, absolute},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use umbel_media::Bucket;
use umbel_services::backup::{
    BackupSettings, Destination, check_passphrase, format::Extras, read_passphrase,
};

use super::{
    ConfigError, events,
    raw::Raw,
    resolve::invalid_value,
    schema::{self, choices, section},
    units::Span,
};

/// Complete and partial backups together stay within the limit of a listing.
const KEEP_MAX: usize = 1_000;

choices! {
    /// Files that a backup can contain besides the replicated data.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum BackupFiles {
        /// The files of firmware artifacts.
        Firmware,
        /// The telemetry history and the timelines.
        History,
        /// The media files on the disks of the nodes.
        Media,
    }
}

section!(
    /// [Scheduled backups](backup.md#schedule-backups). Set `folder` or `s3_bucket` to enable them. Use the same values on all
    /// nodes.
    Backup {
        /// An existing directory for the backups, outside the data directory.
        folder: Option<PathBuf> = None,
        /// Interval between backups, counted from midnight UTC.
        every: Span = Span(Duration::from_hours(24)),
        /// Delay within each interval. With `2h`, a daily backup starts at 02:00 UTC.
        offset: Span = Span(Duration::ZERO),
        /// Number of complete backups to keep, up to 1,000.
        keep: usize = 7,
        /// Age of the last complete backup at which the alert fires. Default: twice `every`.
        max_age: Option<Span> = None,
        /// Files to back up besides the replicated data.
        include: Vec<BackupFiles> = vec![BackupFiles::Firmware],
        /// File whose first line is the passphrase. Without it, a backup cannot restore CA keys and secrets.
        passphrase_file: Option<PathBuf> = None,
        /// Whether the passphrase encrypts the whole backup.
        encrypt: bool = false,
        /// S3 endpoint, such as `https://s3.eu-central-1.amazonaws.com`.
        s3_endpoint: Option<String> = None,
        /// Name of an existing bucket for the backups.
        s3_bucket: Option<String> = None,
        /// Region for request signatures.
        s3_region: String = "us-east-1".to_owned(),
        /// Prefix of the object keys.
        s3_prefix: String = "umbel/backups/".to_owned(),
        /// Use virtual-hosted-style URLs (`BUCKET.s3.example.com`) instead of path-style URLs.
        s3_virtual_host: bool = false,
        /// ID of an access key with the permissions `PutObject`, `DeleteObject`, `AbortMultipartUpload` and `ListBucket`.
        s3_access_key: Option<String> = None,
        /// File that contains the secret access key.
        s3_secret_key_file: Option<PathBuf> = None,
        /// CA certificate (PEM) that verifies the S3 endpoint. Default: the system's CAs.
        s3_ca: Option<PathBuf> = None,
    }
);

pub(super) fn resolve(raw: &Raw) -> Result<Option<BackupSettings>, ConfigError> {
    let backup = &raw.backup;
    let Some(destination) = destination(raw)? else {
        if toml::to_string(backup) == toml::to_string(&Backup::default()) {
            return Ok(None);
        }
        let reason = "is missing: scheduled backups need `folder` or `s3_bucket`";
        return Err(invalid_value("backup.folder", reason));
    };

    let interval = backup.every.0;
    let max_age = backup
        .max_age
        .map_or_else(|| interval.saturating_mul(2), |age| age.0);
    for (key, is_valid, reason) in [
        ("every", interval.as_secs() > 0, "must be at least 1s"),
        (
            "offset",
            backup.offset.0 < interval,
            "must be less than `every`",
        ),
        ("max_age", max_age > interval, "must be more than `every`"),
        (
            "keep",
            (1..=KEEP_MAX).contains(&backup.keep),
            "must be from 1 to 1000",
        ),
        (
            "encrypt",
            !backup.encrypt || backup.passphrase_file.is_some(),
            "needs `passphrase_file`",
        ),
    ] {
        if !is_valid {
            return Err(invalid_value(format!("backup.{key}"), reason));
        }
    }

    if let Some(path) = &backup.passphrase_file {
        read_passphrase(path)
            .and_then(|text| check_passphrase(&text))
            .map_err(|error| invalid_value("backup.passphrase_file", format!("{error:#}")))?;
    }

    Ok(Some(BackupSettings {
        destination,
        interval,
        offset: backup.offset.0,
        retention_count: backup.keep,
        max_age,
        extras: Extras {
            history: backup.include.contains(&BackupFiles::History),
            media: backup.include.contains(&BackupFiles::Media),
            firmware: backup.include.contains(&BackupFiles::Firmware),
        },
        passphrase_file: backup.passphrase_file.clone(),
        is_encrypted: backup.encrypt,
        data_dir: raw.node.data_dir.clone(),
        free_bytes_min: events::resolve(raw)?
            .media
            .free_bytes_min
            .max(super::volume::warn_below(raw)),
    }))
}

fn destination(raw: &Raw) -> Result<Option<Destination>, ConfigError> {
    let bucket = bucket(raw.backup.clone())?;
    let Some(folder) = &raw.backup.folder else {
        return Ok(bucket.map(|bucket| Destination::Bucket(Box::new(bucket))));
    };

    let paths = absolute(folder).ok().zip(absolute(&raw.node.data_dir).ok());
    let reason = if bucket.is_some() {
        "conflicts with `backup.s3_bucket`: choose one destination"
    } else if paths.is_none_or(|(folder, data_dir)| folder.starts_with(data_dir)) {
        "must be outside `node.data_dir`, which you empty before a restore"
    } else {
        return Ok(Some(Destination::Folder(folder.clone())));
    };
    Err(invalid_value("backup.folder", reason))
}

/// The S3 keys have the same rules as in `[media]`.
fn bucket(mut backup: Backup) -> Result<Option<Bucket>, ConfigError> {
    // Listings escape other characters, and retention would not recognize its backups.
    if backup.s3_prefix.starts_with('/')
        || backup
            .s3_prefix
            .contains(|c: char| !c.is_ascii_alphanumeric() && !"/-_.=".contains(c))
    {
        let reason = "must be a relative path of letters, digits and `/-_.=`";
        return Err(invalid_value("backup.s3_prefix", reason));
    }
    if !backup.s3_prefix.is_empty() && !backup.s3_prefix.ends_with('/') {
        backup.s3_prefix.push('/');
    }

    let secret_setting = "backup.s3_secret_key_file";
    if let Some(path) = &backup.s3_secret_key_file
        && events::read(secret_setting, path)?.trim().contains('\n')
    {
        let reason = format!(
            "{} has several lines: keep only the secret access key",
            path.display()
        );
        return Err(invalid_value(secret_setting, reason));
    }

    let s3_settings = events::Media {
        s3_endpoint: backup.s3_endpoint,
        s3_bucket: backup.s3_bucket,
        s3_region: backup.s3_region,
        s3_prefix: backup.s3_prefix,
        s3_virtual_host: backup.s3_virtual_host,
        s3_access_key: backup.s3_access_key,
        s3_secret_key_file: backup.s3_secret_key_file,
        s3_ca: backup.s3_ca,
        ..events::Media::default()
    };
    events::bucket(&s3_settings).map_err(|mut error| {
        if let ConfigError::Value { key, .. } = &mut error {
            *key = key.replace("media.", "backup.");
        }
        error
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_downloaded_credentials_file_is_not_a_secret_key() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "Access key ID,Secret access key\r\nid,secret\r\n").unwrap();
        let backup = Backup {
            s3_secret_key_file: Some(file.path().into()),
            ..Backup::default()
        };
        let error = bucket(backup).unwrap_err().to_string();
        assert!(error.contains("several lines"), "{error}");
    }

    #[test]
    fn a_schedule_that_cannot_work_is_rejected() {
        for (text, key) in [
            ("every = '1h'", "folder"),
            ("folder = '/var/lib/umbel/backups'", "folder"),
            ("folder = '/b'\nevery = '0s'", "every"),
            ("folder = '/b'\nkeep = 0", "keep"),
            ("folder = '/b'\nmax_age = '1h'", "max_age"),
            ("folder = '/b'\nencrypt = true", "encrypt"),
            (
                "folder = '/b'\npassphrase_file = '/dev/null'",
                "passphrase_file",
            ),
            ("s3_bucket = 'b'", "s3_endpoint"),
        ] {
            let raw: Raw = toml::from_str(&format!("[backup]\n{text}")).unwrap();
            let error = resolve(&raw).unwrap_err().to_string();
            assert!(error.starts_with(&format!("backup.{key}: ")), "{error}");
        }
    }

    #[test]
    fn the_prefix_is_a_folder_with_or_without_its_slash() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "secret").unwrap();
        for (prefix, folder) in [("a/b", "a/b/"), ("a/b/", "a/b/"), ("", "")] {
            let backup = Backup {
                s3_endpoint: Some("http://127.0.0.1:9000".to_owned()),
                s3_bucket: Some("backups".to_owned()),
                s3_prefix: prefix.to_owned(),
                s3_access_key: Some("id".to_owned()),
                s3_secret_key_file: Some(file.path().into()),
                ..Backup::default()
            };
            let url = bucket(backup).unwrap().unwrap().to_string();
            assert_eq!(url, format!("s3://backups/{folder}"));
        }
    }
}
