//! Resolves the effective configuration of a device, and the shadow update that delivers it.
//!
//! Users define configurations in the catalog ([`crate::configurations::Configuration`]). A
//! [`ConfigPlan`] indexes them and computes a device's [`EffectiveConfig`] from its type, its site
//! and the reserved attributes ([`PATCH_ATTRIBUTE`], [`PIN_ATTRIBUTE`], [`EXCLUDE_ATTRIBUTE`]).
//!
//! [`merge()`] applies the layers in this order: `*/*`, `type/*`, `*/site`, `type/site`, the
//! device's own patch. Within one scope, the later name wins. [`plan_shadow_update()`] compares the
//! result with the configuration shadow. Shadow I/O happens outside this module.

mod desired;
mod merge;
mod overrides;
mod plan;
#[cfg(test)]
mod properties;
pub(crate) mod schema;
pub(crate) mod spec;
pub(crate) mod staged;
#[cfg(test)]
mod tests;

pub use crate::device::{
    ConfigDelivery, ConfigShadow, IssuedHashes, Label, ParseVersionError, REPUBLISH_DELTA, VERSION,
    Version, record_issued, reported_version,
};
pub use desired::{ConfigAction, plan_shadow_update};
pub use merge::{Layer, Merged, Origin, merge};
pub use overrides::{EXCLUDE_ATTRIBUTE, PATCH_ATTRIBUTE, PIN_ATTRIBUTE, has_no_overrides};
pub use plan::{ConfigPlan, EffectiveConfig, EffectiveConfigError, resources};
pub use spec::{Configuration, has_schema_of_0_4};

/// Field names that a configuration cannot use, because responses to devices contain them.
pub const RESERVED: [&str; 5] = [
    "version",
    "config_version",
    "updated_at",
    "origin",
    "reported",
];
