//! Small values that all nodes agree on and that expire: what must happen once in a cluster, and is nobody's to define.

use umbel_core::time::Timestamp;

use super::rpc::{GetValue, SwapValue};
use crate::{model::Refused, router::FleetRouter};

/// The values of the whole cluster, each in the shard of its key. Cheap to clone.
#[derive(Clone)]
pub struct KvStore(FleetRouter);

impl FleetRouter {
    /// There are none before every member of the cluster knows them.
    pub fn kv(&self) -> Result<KvStore, Refused> {
        self.0.require::<GetValue>()?;
        Ok(KvStore(self.clone()))
    }
}

impl KvStore {
    /// The expiry of a value that stays: the end of the year 9999.
    pub const FOREVER: Timestamp = Timestamp::from_millis(253_402_300_799_000);

    /// The value of a key, unless it has expired.
    pub async fn get(&self, key: &str) -> Result<Option<String>, Refused> {
        let request = GetValue {
            key: key.to_owned(),
        };
        self.0.0.call(request).await
    }

    /// Gives a key a value until a time, if it has the `expected` one now. Returns the one that it has afterwards.
    pub async fn swap(
        &self,
        key: &str,
        expected: Option<String>,
        value: String,
        until: Timestamp,
    ) -> Result<Option<String>, Refused> {
        let swap = SwapValue {
            key: key.to_owned(),
            expected,
            value,
            until,
        };
        self.0.0.call(swap).await
    }
}
