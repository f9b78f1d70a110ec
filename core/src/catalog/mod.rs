//! What people define for their fleet: small named resources, and every rule for changing them.
//!
//! A resource has a [`Kind`], a [`Name`] and a *spec*, a JSON object that its kind checks ([`site`], [`group`], [`policy`],
//! [`role`], [`user`], [`token`], [`session`], [`authority`], [`template`], [`device_type`], [`configuration`], [`command`], [`rollout`]). Some members are secret: [`Kind::secrets`]. [`Catalog`] is a copy
//! of all of them; [`decide()`] says what a [`Change`] makes of one, or why it must not be, and [`gone_with()`] what goes with it.
//! Who orders changes, stores rows and carries them to other nodes is not known here. A new kind is a number in [`Kind`] and
//! a file with its check. What a policy has beside its document is in [`Versions`].

mod administrators;
mod alert_rule;
mod authority;
mod built_in;
mod cascade;
mod change;
mod channel;
mod command;
mod configuration;
mod copy;
mod dependents;
mod device_type;
pub mod document;
mod features;
mod first_connect;
mod group;
mod kind;
mod membership;
mod merge;
pub mod mirror;
mod policy;
mod profile;
mod role;
mod rollout;
mod room;
pub mod sealed;
mod secret;
mod session;
mod setting;
mod silence;
mod sink;
mod site;
mod spec;
mod status;
mod stream;
mod template;
#[cfg(test)]
mod tests;
mod token;
mod user;
mod versions;

pub use authority::Authority;
pub use cascade::gone_with;
pub use change::{Change, Conditions, Decision, Outcome, Rejected, Tags, Verb, decide};
pub use configuration::Configuration;
pub use copy::{BYTES_MAX, Catalog, RESOURCES_MAX, Resource, Resources, SPEC_BYTES_MAX, members};
pub use dependents::DEPENDENTS_MAX;
pub use device_type::DeviceType;
pub use first_connect::{FirstConnect, Newcomers, Recipe};
pub use group::Group;
pub use kind::{Kind, Name, NameError};
pub use merge::merged;
pub use role::policy_of_role;
pub use secret::SHOWN;
pub use session::{IDLE_MAX, LIFE_MAX, SIGNED_ON_MAX, Session};
pub use setting::{EVENTS_SETTING, EventType};
pub use spec::Fault;
pub use template::{
    Template, VERSIONS_MAX as TEMPLATE_VERSIONS_MAX, Version as TemplateVersion, VersionError,
    Versions as TemplateVersions,
};
pub use token::Token;
pub use user::User;
pub use versions::{Revise, VERSIONS_MAX, Version, Versions, may_attach};
