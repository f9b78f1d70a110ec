//! The identity of an API caller.

use std::{fmt, sync::Arc};

use umbel_core::{
    access::{Area, Permissions, Verb},
    changes::{Author, AuthorKind},
    device::CustomerId,
    ids::{DeviceId, Name},
};

use super::Scope;
use crate::error::{Kind, ServiceError};

/// The caller of a request. It is stored in the request's extensions, and its name is recorded as
/// `changed_by`.
#[derive(Clone)]
pub struct Principal {
    /// A person (`anna`), a token (`token:deploy`), a device (`device:door-7`), a JWT's subject (`customer:4711`), `local`, or `anonymous`.
    pub name: Arc<str>,
    /// The authentication method.
    pub auth_method: AuthMethod,
    pub permissions: Arc<Permissions>,
}

/// The method by which a caller authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthMethod {
    /// A session cookie. Holds the session's public ID.
    Session(Name),
    /// The API token with this name.
    Token(Name),
    /// The certificate of this device.
    Certificate(DeviceId),
    /// An end user's JWT, which the authorizer with this name has verified.
    Jwt(Name),
    /// Access from the node's machine.
    Local,
    /// Unauthenticated.
    Anonymous,
}

impl Principal {
    /// Returns the device scope of a permission, or 403 if the caller lacks it.
    pub fn require(&self, area: Area, verb: Verb) -> Result<Scope, ServiceError> {
        let scope = Scope(self.permissions.scope(area, verb));
        if scope.is_empty() {
            let mut detail = format!(
                "{} has no permission to {} {}",
                self.name,
                verb.as_str(),
                area.as_str()
            );
            if self.customer().is_none() && self.permissions.is_excluded_by_scope(area, verb) {
                detail.push_str(": this permission covers the whole fleet, so it needs credentials without a device scope");
            }
            return Err(ServiceError::new(Kind::Forbidden).with_detail(detail));
        }
        Ok(scope)
    }

    /// Identifies the owner of private data. The local admin token shares its `name` with local callers that have no token.
    pub fn owner_name(&self) -> &str {
        if self.auth_method == AuthMethod::Local && *self.permissions == Permissions::all() {
            "local/admin"
        } else {
            &self.name
        }
    }

    pub const fn is_device(&self) -> bool {
        matches!(self.auth_method, AuthMethod::Certificate(_))
    }

    /// Returns the ID of an end user.
    pub fn customer(&self) -> Option<&CustomerId> {
        Some(&self.permissions.end_user()?.id)
    }

    pub fn author(&self) -> Author {
        if let Some(customer) = self.customer() {
            return Author::new(AuthorKind::Customer, customer.as_str());
        }
        match &self.auth_method {
            AuthMethod::Jwt(_) | AuthMethod::Session(_) | AuthMethod::Local => {
                Author::new(AuthorKind::User, &self.name)
            },
            AuthMethod::Token(_) | AuthMethod::Anonymous => {
                Author::new(AuthorKind::App, &self.name)
            },
            AuthMethod::Certificate(device) => Author::new(AuthorKind::Device, device.as_str()),
        }
    }

    /// Returns the anonymous principal, which has no permissions.
    pub fn anonymous() -> Self {
        Self {
            name: Arc::from("anonymous"),
            auth_method: AuthMethod::Anonymous,
            permissions: Arc::new(Permissions::none()),
        }
    }

    /// Returns the principal for a bootstrap certificate.
    pub fn with_certificate(common_name: &str) -> Self {
        let principal = Self::with_unverified_name(&format!("bootstrap:{common_name}"));
        match DeviceId::parse(common_name) {
            Ok(id) => Self {
                auth_method: AuthMethod::Certificate(id),
                ..principal
            },
            Err(_) => principal,
        }
    }

    /// Returns an unauthenticated principal with a claimed name.
    pub fn with_unverified_name(name: &str) -> Self {
        Self {
            name: Arc::from(name),
            ..Self::anonymous()
        }
    }
}

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Principal")
            .field("name", &self.name)
            .field("by", &self.auth_method)
            .finish_non_exhaustive()
    }
}
