//! Who may do what: policy documents in the language of AWS IoT Core, compiled for one client.
//!
//! The default is no; a matching `Deny` beats every `Allow`. Resources are compared as text: `*` and `?` are the
//! policy's wildcards, `+` and `#` stand for themselves, so a grant on `topicfilter/a/*` covers the filters `a/+`
//! and `a/#`. A subscription is judged on its filter and every delivery on its topic ([`Action::Receive`]), so a
//! filter that is wider than a grant still delivers nothing that is not granted.
//!
//! A policy is parsed once, bound to a client by [`Policy::compile`], and asked for every packet: asking walks
//! the patterns of one action and allocates nothing. Some topics belong to the server whatever a policy says:
//! see [`client_may_publish`].
//!
//! Refused, with an error that names statement, element and value: most conditions, `NotAction`, `NotResource`, `Principal`,
//! variables that never get a value, and what can match nothing. A policy that is half understood would be a hole.
//! A client chooses its id, so a variable without a usable value grants nothing and evades no `Deny`.

mod action;
pub mod built_in;
mod compiled;
mod document;
mod extent;
mod pattern;
mod reserved;
mod resource;
pub(crate) mod spec;
pub(crate) mod versions;

pub use action::Action;
pub use compiled::{Compiled, Context, Policy};
pub use document::{PATTERNS_MAX, POLICY_BYTES_MAX, Place, PolicyError, Subject};
pub use extent::Holder;
pub use reserved::client_may_publish;
pub use versions::{Revise, VERSIONS_MAX, Version, Versions};

pub(crate) use pattern::LEVEL;

/// What the policy of the catalog is called that holds for all devices whose certificates have no others.
pub const OF_DEVICES: &str = "device";
