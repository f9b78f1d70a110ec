//! Values that never change, and that must survive the loss of shards. Every shard has a copy.

use std::collections::BTreeMap;

use super::client::KvStore;
use crate::model::Refused;

impl KvStore {
    /// Returns the constant from any shard that has it. Stores `proposed` only if every shard confirms
    /// that it has no copy. Call [`Self::copy_constant`] afterwards.
    pub async fn load_constant(&self, key: &str, proposed: String) -> Result<String, Refused> {
        let mut outcome = Ok(());
        for copy_key in self.copy_keys(key) {
            match self.get(&copy_key).await {
                Ok(Some(value)) => return Ok(value),
                Ok(None) => {},
                Err(error) => outcome = Err(error),
            }
        }
        outcome?;

        // One key decides between concurrent proposals.
        let value = self
            .compare_and_swap(key, None, proposed, Self::FOREVER)
            .await?;
        value.ok_or(Refused::Unknown)
    }

    /// Adds the missing copies. An unavailable shard does not stop the others. Idempotent.
    pub async fn copy_constant(&self, key: &str, value: &str) -> Result<(), Refused> {
        let mut outcome = Ok(());
        for copy_key in self.copy_keys(key) {
            let result = self
                .compare_and_swap(&copy_key, None, value.to_owned(), Self::FOREVER)
                .await;
            outcome = outcome.and_then(|()| result.map(drop));
        }
        outcome
    }

    /// Returns one key for each shard, including `key` itself. Part of the stored format.
    fn copy_keys(&self, key: &str) -> Vec<String> {
        let fleet = self.0.local();
        let mut keys = BTreeMap::from([(fleet.shard_of_key(key).id, key.to_owned())]);
        let mut suffix = 0_u64;
        while keys.len() < fleet.shards.len() {
            let copy_key = format!("{key}/{suffix}");
            keys.entry(fleet.shard_of_key(&copy_key).id)
                .or_insert(copy_key);
            suffix += 1;
        }
        keys.into_values().collect()
    }
}
