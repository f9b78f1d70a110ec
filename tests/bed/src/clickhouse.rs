//! The configuration of nodes that store their history in ClickHouse.

use std::{
    hash::{BuildHasher as _, RandomState},
    path::{Path, absolute},
};

use anyhow::Result;

/// Returns the `[history]` tables for a new database. The nodes do not spool reports, so each
/// acknowledged report is on the server.
pub fn clickhouse_config(url: &str, password_file: Option<&Path>) -> Result<String> {
    let id = RandomState::new().hash_one(url);
    let password_file = password_file.map(absolute).transpose()?;
    let password = password_file.map(|file| format!("password_file = '{}'\n", file.display()));
    Ok(format!(
        "[history]\nbackend = 'clickhouse'\nwhen_unavailable = 'reject'\n\
         [history.clickhouse]\nurls = ['{url}']\ndatabase = 'umbel_test_{id:x}'\n{}",
        password.unwrap_or_default()
    ))
}
