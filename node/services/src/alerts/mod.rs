//! Alerting. The owner of the first shard evaluates the catalog's rules, stores the results and
//! then sends notifications.
//!
//! `evaluator.rs` is the loop, `sources.rs` gathers the data for rules, and `sender.rs` makes one
//! delivery attempt. The decision logic is in `umbel_core::alerts`.

mod evaluator;
mod metrics;
mod records;
mod sender;
mod service;
pub mod silences;
mod sources;

use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    alerts::{Condition, Rule},
    catalog::{Change, ChangeError, Decision, decide},
    device::ShadowFields,
    time::Timestamp,
};

pub use self::{
    metrics::describe, records::AcknowledgedAlert, sender::Sender, service::AlertService,
};

/// Checks that a rule uses only indexed shadow fields, which only a node knows.
pub fn check(
    catalog: &CatalogStore,
    fields: &ShadowFields,
    change: &Change,
    now: Timestamp,
) -> Result<(), ChangeError> {
    // The catalog reports other errors when it applies the change.
    if let Ok(Decision::Put(resource)) = catalog.read(|catalog| decide(catalog, change, 0, now))
        && let Some(Condition::Devices(rule)) =
            Rule::from_resource(&change.name, &resource).map(|rule| rule.condition)
    {
        rule.check_indexed(fields).map_err(ChangeError::Invalid)?;
    }
    Ok(())
}
