//! The statements that erase history.

pub const RECORD: &str = include_str!("../../sql/erase/record.sql");
pub const PENDING: &str = include_str!("../../sql/erase/pending.sql");
pub const PURGE: &str = include_str!("../../sql/erase/purge.sql");
pub const MUTATIONS: &str = include_str!("../../sql/erase/mutations.sql");
pub const FORGET: &str = include_str!("../../sql/erase/forget.sql");
