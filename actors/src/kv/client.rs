//! Small values that all nodes agree on and that expire: what must happen once in a cluster, and is nobody's to define.

use umbel_core::{cluster::Release, time::Timestamp};

use super::{FleetRouter, odd};
use crate::{
    model::Refused,
    remote::{Answer, Verb, kv::Ask},
};

/// The values of the whole cluster, each in the shard of its key. Cheap to clone.
#[derive(Clone)]
pub struct KvStore(FleetRouter);

impl FleetRouter {
    /// There are none before every member of the cluster knows them.
    pub fn kv(&self) -> Result<KvStore, Refused> {
        if self.0.nodes.oldest_release() < Release::V0_2 {
            return Err(Refused::Unavailable);
        }
        Ok(KvStore(self.clone()))
    }
}

impl KvStore {
    /// The expiry of a value that stays: the end of the year 9999.
    pub const FOREVER: Timestamp = Timestamp::from_millis(253_402_300_799_000);

    /// The value of a key, unless it has expired.
    pub async fn get(&self, key: &str) -> Result<Option<String>, Refused> {
        self.ask(Ask::Get(key.to_owned())).await
    }

    /// Gives a key a value until a time, if it has the `expected` one now. Returns the one that it has afterwards.
    pub async fn swap(
        &self,
        key: &str,
        expected: Option<String>,
        value: String,
        until: Timestamp,
    ) -> Result<Option<String>, Refused> {
        let swap = Ask::Swap {
            key: key.to_owned(),
            expected,
            value,
            until,
        };
        self.ask(swap).await
    }

    async fn ask(&self, ask: Ask) -> Result<Option<String>, Refused> {
        let shard = self.0.local().shard_of_key(ask.key());
        let answer = self.0.0.route(shard, Verb::Kv(Box::new(ask))).await?;
        if let Answer::Kv(value) = answer {
            Ok(value)
        } else {
            Err(odd(&"kv", &answer))
        }
    }
}
