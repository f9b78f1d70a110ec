//! Authorization for all HTTP listeners: principals, permissions, device scopes, grants, visibility and quotas.
//!
//! [`crate::users`] authenticates users and tokens. [`crate::identity`] authenticates devices and selects their MQTT policies.

mod caller;
pub mod data_plane;
mod grants;
mod group_policies;
pub mod permissions;
mod policy_changes;
mod principal;
mod protected_devices;
mod quota;
mod rate_limit;
mod scope;
mod shadow_search;
mod shared_certificates;
mod stream;
pub mod topics;
pub(crate) mod visibility;

pub use self::{
    caller::{Caller, PolicyCaller},
    grants::{ClaimAccess, Grantor},
    principal::{AuthMethod, Principal},
    quota::{ByteRate, Permit, Pool, Requester, Reserve, Share, Shares},
    rate_limit::{RateLimiter, RemainingQuota, WINDOW, address_key},
    scope::{FleetScope, Scope},
    stream::StreamPrincipal,
};
pub(crate) use self::{scope::query_subject, shared_certificates::SharedCertificateCache};
