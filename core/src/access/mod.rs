//! Role-based access control: roles give [`Rights`], and rights say how far somebody reaches.
//!
//! A right is for an [`Area`] and a [`Verb`], and may be for some devices only: those that a [`Selector`] wants. What no right
//! gives is refused. [`Rights`] are made when somebody is let in, and asked for each request; asking costs a look into a small
//! table.

mod area;
mod permissions;
pub(crate) mod role;
mod scope;
#[cfg(test)]
mod tests;

pub use area::{Area, Audience, Verb};
pub use permissions::{ROLES_MAX, Rights};
pub use role::policy_of_role;
pub use scope::{Reach, Selector};
