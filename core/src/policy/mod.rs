//! Authorization with AWS IoT Core policy documents, compiled per client.
//!
//! The default is to deny, and a matching `Deny` overrides every `Allow`. Resources are compared as
//! text: `*` and `?` are wildcards, while `+` and `#` are literal, so `topicfilter/a/*` covers the
//! filters `a/+` and `a/#`. A subscription is authorized by its filter and each delivery by its
//! topic ([`Action::Receive`]), so a wide filter still delivers only permitted topics.
//!
//! A policy is parsed once, bound to a client by [`Policy::compile`], and checked for every packet.
//! A check scans the patterns of one action and does not allocate. Some topics are reserved for the
//! server regardless of policy; see [`client_may_publish`].
//!
//! A partly understood policy would be a security hole. The parser therefore rejects unknown
//! conditions, `NotAction`, `Principal`, variables that never have a value, and
//! patterns that cannot match. The error names the statement, element and value. Because clients
//! choose their IDs, a variable without a usable value grants nothing and evades no `Deny`.

mod action;
pub mod built_in;
mod compiled;
mod condition;
mod connect;
mod document;
mod end_user;
mod extent;
mod import;
mod inline;
mod pattern;
mod reserved;
mod resource;
pub(crate) mod spec;
mod variables;
pub(crate) mod versions;

pub use crate::certificates::NO_PERMISSIONS_POLICY;
pub use action::Action;
pub use compiled::{Compiled, Policy, ReceiveRules};
pub use document::{PATTERNS_MAX, POLICY_BYTES_MAX, PolicyError, PolicyLocation, Subject};
pub use end_user::{DeviceGrant, EndUserPolicy};
pub use extent::Holder;
pub(crate) use extent::{CrossDeviceGrant, DEVICE_ROOTS};
pub use import::{ArnScope, CleanedDocument, ImportedPolicy, import};
pub(crate) use import::{PLACEHOLDER, check_restrictions, clean, without_ineffective_allows};
pub use inline::{DownlinkPolicy, InlinePolicyError, check_inline_policy};
pub use reserved::client_may_publish;
pub use resource::matches as matches_pattern;
pub use spec::DEFAULT_APP_POLICY;
pub use variables::{Context, NAME_ATTRIBUTES, SUBJECT_VARIABLE, Variable};
pub use versions::{PolicyOperation, VERSIONS_MAX, Version, Versions};

pub(crate) use pattern::{LEVEL, NOT_RESERVED};

/// The name of the catalog policy for devices whose certificates have no other policies.
pub const DEFAULT_DEVICE_POLICY: &str = "device";
