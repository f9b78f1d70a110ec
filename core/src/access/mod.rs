//! Role-based access control: roles grant [`Permissions`].
//!
//! A permission combines an [`Area`] and a [`Verb`], and may be limited to the devices that match a
//! [`Selector`]. Everything else is denied. [`Permissions`] are computed at authentication and
//! checked on each request, with one lookup in a small table.

mod area;
pub(crate) mod end_user;
mod permissions;
pub(crate) mod role;
mod scope;
#[cfg(test)]
mod tests;

pub use area::{Area, Audience, Verb};
pub use end_user::{EndUser, EndUserRole};
pub use permissions::{Permissions, ROLES_MAX};
pub use role::policy_of_role;
pub use scope::{AccessScope, Selector};
