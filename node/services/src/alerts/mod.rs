//! Alerts at work: the owner of the first shard evaluates the rules of the catalog, stores what follows, and then notifies.
//!
//! `evaluator.rs` is the loop, `sources.rs` finds out what a rule asks, and `sender.rs` makes one attempt through a channel. What
//! is decided is `umbel_core::alerts`'s.

mod evaluator;
mod metrics;
mod sender;
mod service;
mod sources;

use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    alerts::{Condition, Rule},
    catalog::{Change, Decision, Rejected, decide},
    device::ShadowFields,
    time::Timestamp,
};

pub use self::{metrics::describe, sender::Sender, service::AlertService};

/// Whether devices can be asked for what a rule names: only a node knows which fields of shadows are indexed.
pub fn check(
    catalog: &CatalogStore,
    fields: &ShadowFields,
    change: &Change,
    now: Timestamp,
) -> Result<(), Rejected> {
    // Whoever decides a change that is refused says why.
    if let Ok(Decision::Put(made)) = catalog.read(|catalog| decide(catalog, change, 0, now))
        && let Some(Condition::Devices(rule)) =
            Rule::of(&change.name, &made).map(|rule| rule.condition)
    {
        rule.indexed(fields).map_err(Rejected::Invalid)?;
    }
    Ok(())
}
