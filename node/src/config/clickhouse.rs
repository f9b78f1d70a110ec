//! `[history.clickhouse]`: the connection to ClickHouse.

use std::path::PathBuf;

use hyper::Uri;
use serde::{Deserialize, Serialize};
use umbel_services::history::{ClickHouseConnection, ClickHouseSettings};

use super::{
    ConfigError,
    events::read,
    history::{self, Backend, WhenUnavailable},
    raw::Raw,
    resolve::invalid_value,
    schema::{self, section},
    units::Size,
};

const URLS: &str = "history.clickhouse.urls";
pub(super) const PASSWORD_FILE: &str = "history.clickhouse.password_file";
pub(super) const CA: &str = "history.clickhouse.ca";
const SPOOL_BYTES_MIN: u64 = 1 << 20;

section!(
    /// The [ClickHouse servers](clickhouse.md) that store history. Use the same values on all nodes.
    ClickHouse {
        /// URL of the HTTP interface of each replica, in order of preference, such as `https://ch-1:8443`. If the list is not
        /// empty, queries read ClickHouse with either `history.backend`.
        urls: Vec<String> = Vec::new(),
        /// Whether Umbel creates replicated tables, and waits for a quorum of replicas. Required for several URLs.
        replicated: bool = false,
        /// Database for the tables of this cluster. Umbel creates it if it is missing.
        database: String = "umbel".to_owned(),
        /// User name in ClickHouse.
        user: String = "umbel".to_owned(),
        /// File that contains the user's password.
        password_file: Option<PathBuf> = None,
        /// CA certificates (PEM) of the servers. Default: the system's CAs.
        ca: Option<PathBuf> = None,
        /// Maximum disk space for history that waits for ClickHouse. While the spool is full, the node rejects reports.
        spool_size: Size = Size(1 << 30),
    }
);

impl schema::Kind for ClickHouse {
    fn kind() -> String {
        "section".to_owned()
    }
}

/// Ignores the node's roles, because every node answers queries.
pub(super) fn resolve(raw: &Raw) -> Result<Option<ClickHouseSettings>, ConfigError> {
    let section = &raw.history.clickhouse;
    let is_backend = raw.history.backend == Backend::Clickhouse;
    if section.urls.is_empty() {
        if is_backend {
            return Err(invalid_value(
                URLS,
                "is required with `history.backend = \"clickhouse\"`",
            ));
        }
        return Ok(None);
    }
    if section.spool_size.0 < SPOOL_BYTES_MIN {
        return Err(invalid_value(
            "history.clickhouse.spool_size",
            "at least 1MiB",
        ));
    }

    Ok(Some(ClickHouseSettings {
        connection: connection(section)?,
        is_backend,
        acknowledges_spooled: raw.history.when_unavailable == WhenUnavailable::Spool,
        spool_folder: raw.node.data_dir.join(ClickHouseSettings::SPOOL_FOLDER),
        spool_bytes_max: section.spool_size.0,
        store: history::store(raw)?,
    }))
}

fn connection(section: &ClickHouse) -> Result<ClickHouseConnection, ConfigError> {
    if section.urls.len() > 1 && !section.replicated {
        let detail =
            "must be true with several URLs, or each server would store only a part of the history";
        return Err(invalid_value("history.clickhouse.replicated", detail));
    }
    // The name becomes part of a path in Keeper.
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
    if section.database.is_empty() || !section.database.chars().all(is_allowed) {
        let detail = format!(
            "`{}` must consist of letters, digits, `_` and `-`",
            section.database
        );
        return Err(invalid_value("history.clickhouse.database", detail));
    }
    if section.user.is_empty() || section.user.contains(':') {
        return Err(invalid_value(
            "history.clickhouse.user",
            "must not be empty or contain `:`",
        ));
    }

    let password = section
        .password_file
        .as_deref()
        .map(|path| read(PASSWORD_FILE, path))
        .transpose()?;
    let ca = section
        .ca
        .as_deref()
        .map(|path| read(CA, path))
        .transpose()?;
    let tls = umbel_web::client_config(ca.as_deref(), None);
    let urls = section.urls.iter().map(|url| parse_url(url, ca.is_some()));

    Ok(ClickHouseConnection {
        urls: urls.collect::<Result<_, _>>()?,
        is_replicated: section.replicated,
        database: section.database.clone(),
        user: section.user.clone(),
        password: password.unwrap_or_default().trim().to_owned(),
        tls: tls.map_err(|error| invalid_value(CA, error.to_string()))?,
    })
}

fn parse_url(text: &str, has_ca: bool) -> Result<String, ConfigError> {
    // This message omits the URL, which may contain a password.
    if text.contains(['@', '?', '#']) {
        let detail = "a URL cannot have credentials or parameters: set `user`, `password_file` and `database`";
        return Err(invalid_value(URLS, detail));
    }

    let url = text.trim().trim_end_matches('/');
    let parsed = url
        .parse::<Uri>()
        .ok()
        .filter(|parsed| parsed.host().is_some_and(|host| !host.is_empty()));
    match parsed.as_ref().and_then(Uri::scheme_str) {
        Some("http") if has_ca => Err(invalid_value(
            URLS,
            format!("`{url}` must use https://, because `ca` is set"),
        )),
        Some("http" | "https") => Ok(url.to_owned()),
        _ => Err(invalid_value(
            URLS,
            format!("`{url}` is not like https://host:8443 or http://host:8123"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::{ffi::OsString, fs};

    use super::*;
    use crate::config::{load, show};

    #[test]
    fn nested_keys_come_from_the_file_and_the_environment() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("umbel.toml");
        fs::write(&path, "[history.clickhouse]\nuser = 'fleet'\n").unwrap();
        let name = "UMBEL__HISTORY__CLICKHOUSE__URLS";
        let variable = (
            OsString::from(name),
            OsString::from("['http://127.0.0.1:8123/']"),
        );
        let loaded = load(Some(&path), std::iter::once(variable)).unwrap();

        let connection = &loaded.config.clickhouse.as_ref().unwrap().connection;
        assert_eq!(connection.urls, ["http://127.0.0.1:8123"]);
        let output = show(&loaded, true);
        assert!(
            output.contains(&format!("# environment {name}")),
            "{output}"
        );
        assert!(output.contains(&format!("user = \"fleet\"  # {}", path.display())));
        assert_eq!(
            toml::from_str::<Raw>(&output)
                .unwrap()
                .history
                .clickhouse
                .user,
            "fleet"
        );
    }

    #[test]
    fn an_unusable_connection_is_rejected_with_its_cause() {
        for (keys, cause) in [
            ("", "is required"),
            ("urls = ['a:8123']", "is not like"),
            ("urls = ['tcp://a:9000']", "is not like"),
            ("urls = ['http://umbel:secret@a']", "credentials"),
            ("urls = ['http://a', 'http://b']", "replicated"),
            ("urls = ['http://a']\ndatabase = 'a/b'", "`a/b`"),
        ] {
            let text = format!("[history]\nbackend = 'clickhouse'\n[history.clickhouse]\n{keys}");
            let error = resolve(&toml::from_str(&text).unwrap())
                .unwrap_err()
                .to_string();
            assert!(
                error.contains(cause) && !error.contains("secret"),
                "{error}"
            );
        }
    }
}
