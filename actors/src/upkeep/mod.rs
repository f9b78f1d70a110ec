//! What the owner of shards does unasked: it takes up shards that come, lets go of those that left, rings alarms, looks for
//! clients who were lost with their gateway, has devices get their configurations, and removes what has expired.

mod garbage_collection;
pub(crate) mod gateway_sweep;
mod ownership;
pub(crate) mod recovery;
pub(crate) mod timer;
