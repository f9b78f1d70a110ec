//! The digests of a shard's rows in sled, by *section*. A section is verified as a whole.
//!
//! Each table is a section. The version floor is a section of its own, because the owner of every
//! shard reads it at once, and must not wait for the shard's shadows.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use umbel_core::ids::ShardId;

use super::rows::{row_key, split_row_key};
use crate::{record::DEFAULT_SHADOW_TOMBSTONE_KEY, state::Digest, table::Table};

/// No table has this number.
pub(super) const FLOOR_SECTION: u8 = u8::MAX;

pub(super) fn floor_key(shard: ShardId) -> Vec<u8> {
    row_key(shard, Table::Shadow as u8, DEFAULT_SHADOW_TOMBSTONE_KEY)
}

pub(super) fn section_of(row_key: &[u8]) -> u8 {
    match split_row_key(row_key) {
        (table, DEFAULT_SHADOW_TOMBSTONE_KEY) if table == Table::Shadow as u8 => FLOOR_SECTION,
        (table, _) => table,
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sections(BTreeMap<u8, Digest>);

impl Sections {
    pub(super) fn get(&self, section: u8) -> Digest {
        self.0.get(&section).copied().unwrap_or_default()
    }

    pub(super) fn total(&self) -> Digest {
        let digests = self.0.values().map(|digest| digest.0);
        digests.fold(Digest::default(), Digest::plus)
    }

    /// Accounts for a changed row. `None` is no row.
    pub(super) fn replace(&mut self, row_key: &[u8], old_hash: Option<u128>, hash: Option<u128>) {
        let digest = self.0.entry(section_of(row_key)).or_default();
        *digest = digest.replace(old_hash, hash);
    }
}
