//! Shard digest: a sum of row hashes that can be updated incrementally.

use xxhash_rust::xxh3::Xxh3;

use crate::state::Digest;

/// Returns the contribution of one row to the shard digest.
pub(crate) fn hash_row(table: u8, key: &[u8], value: &[u8]) -> u128 {
    let mut hasher = Xxh3::new();
    hasher.update(&[table]);
    // the length keeps key and value apart
    hasher.update(&(key.len() as u64).to_le_bytes());
    hasher.update(key);
    hasher.update(value);
    hasher.digest128()
}

impl Digest {
    #[must_use]
    pub(crate) fn plus(self, row_hash: u128) -> Self {
        Self(self.0.wrapping_add(row_hash))
    }

    #[must_use]
    pub(crate) fn minus(self, row_hash: u128) -> Self {
        Self(self.0.wrapping_sub(row_hash))
    }

    /// Accounts for a changed row. `None` is no row.
    #[must_use]
    pub(crate) fn replace(self, old_hash: Option<u128>, new_hash: Option<u128>) -> Self {
        self.minus(old_hash.unwrap_or(0))
            .plus(new_hash.unwrap_or(0))
    }
}
