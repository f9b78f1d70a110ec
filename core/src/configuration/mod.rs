//! What devices should run: which configurations are for one, what they come to, and what its shadow has to say.
//!
//! People define configurations in the catalog ([`crate::catalog::Configuration`]). A [`Plan`] has all of them and tells what
//! is [`Wanted`] of a device by its type, its site and the attributes with reserved names ([`OWN`], [`PIN`], [`LEFT_OUT`]).
//! [`merge()`] lays them over each other: `*/*`, `type/*`, `*/site`, `type/site`, the device itself; of those for the same
//! devices the later name wins. [`step()`] compares with the named shadow that carries it. Who reads and writes shadows is not
//! known here.

mod desired;
pub(crate) mod failure;
#[cfg(test)]
mod laws;
mod merge;
mod plan;
pub(crate) mod schema;
pub(crate) mod staged;
#[cfg(test)]
mod tests;
mod version;
mod wish;

pub use desired::{Held, Issued, REMINDER, Step, VERSION, issued, running, step};
pub(crate) use merge::escaped;
pub use merge::{Layer, Merged, Origin, difference, merge};
pub use plan::{Misfit, Plan, Terms, Wanted, resources};
pub use version::{Label, NoVersion, Version};
pub use wish::{LEFT_OUT, OWN, PIN, is_ordinary};

/// Members of a body that the answers to devices need for themselves.
pub const RESERVED: [&str; 5] = [
    "version",
    "config_version",
    "updated_at",
    "origin",
    "reported",
];
