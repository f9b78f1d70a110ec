//! Settings of MQTT and device authentication.

use std::collections::BTreeMap;

use umbel_core::{device::Admission, ids::Name, policy::Policy};

#[derive(Default)]
pub struct IdentitySettings {
    /// The MQTT listeners, by name.
    pub listeners: BTreeMap<String, ListenerAuth>,
    pub admission: Admission,
    /// Overrides the catalog's default policy for devices.
    pub device_policy: Option<Policy>,
    /// Overrides the catalog's default policy for apps.
    pub app_policy: Option<Policy>,
    /// The name pattern of the policies that `AttachPolicy` makes inline.
    pub inline_name_pattern: Option<String>,
    pub users: Vec<StaticUser>,
}

/// The authentication method of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthMethod {
    Certificate,
    SharedCertificate,
    ClientId,
    Password,
    Anonymous,
    /// A registered certificate, or one from a trusted CA. On a shared port, clients without one use `Authorizer`.
    RegisteredCertificate,
    /// An authorizer, or a presigned WebSocket URL.
    Authorizer,
}

/// Authentication settings of a listener.
pub struct ListenerAuth {
    pub auth_method: AuthMethod,
    /// Common names of certificates that many devices share.
    pub shared_names: Vec<String>,
    /// The authorizer for clients that name none.
    pub authorizer: Option<Name>,
}

/// See `[[user]]`.
#[derive(Clone, Debug)]
pub struct StaticUser {
    /// User name.
    pub name: String,
    /// Argon2id hash in PHC form.
    pub password_hash: String,
    pub policy: UserPolicy,
}

/// The source of an app user's policy.
#[derive(Clone, Debug)]
pub enum UserPolicy {
    /// The user's own policy file.
    File(Policy),
    /// A policy in the catalog.
    Named(Name),
    /// The policy that applies to all apps.
    AppDefault,
}
