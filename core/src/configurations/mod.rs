//! What devices should run: which configurations are for one, what they come to, and what its shadow has to say.
//!
//! People define configurations in the catalog ([`crate::configurations::Configuration`]). A [`Plan`] has all of them and tells what
//! is [`Wanted`] of a device by its type, its site and the attributes with reserved names ([`OWN`], [`PIN`], [`LEFT_OUT`]).
//! [`merge()`] lays them over each other: `*/*`, `type/*`, `*/site`, `type/site`, the device itself; of those for the same
//! devices the later name wins. [`step()`] compares with the named shadow that carries it. Who reads and writes shadows is not
//! known here.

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
    Held, Issued, Label, NoVersion, REMINDER, Terms, VERSION, Version, issued, running,
};
pub use desired::{Step, step};
pub use merge::{Layer, Merged, Origin, merge};
pub use overrides::{LEFT_OUT, OWN, PIN, is_ordinary};
pub use plan::{Misfit, Plan, Wanted, resources};
pub use spec::Configuration;

/// Members of a body that the answers to devices need for themselves.
pub const RESERVED: [&str; 5] = [
    "version",
    "config_version",
    "updated_at",
    "origin",
    "reported",
];
