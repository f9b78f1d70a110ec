//! Route policies: what the middleware needs to know about a route.
//!
//! Each route declares its policy beside its handler. The outermost layer adds the policy to the request's extensions.
//! Authorization denies a request that has none.

use std::{collections::HashMap, time::Duration};

use axum::{
    extract::{MatchedPath, Request},
    http::Method,
};
use umbel_core::access::{Area, Verb};
use umbel_services::certificates::EnrolmentMethod;

/// The names that route declarations use.
pub(crate) mod prelude {
    pub(crate) use umbel_core::{
        access::{Area::*, Verb::*},
        catalog::Kind,
    };

    pub(crate) use super::{AuditRule, Permission::*, RoutePolicy};
    pub(crate) use umbel_services::certificates::EnrolmentMethod;
}

/// The permission that a route requires of its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    /// No credentials: probes and login.
    Public,
    /// Any valid credentials.
    Authenticated,
    /// Valid credentials. The handler checks the permission after it has parsed the request.
    InHandler,
    /// The permission with any device scope. The handler limits its work to the request's `Scope`.
    Scoped(Area, Verb),
    /// The permission for the device `{id}`. That device's certificate can read its record and use its shadows.
    Device(Area, Verb),
    /// Like `Device`, but the device need not exist yet.
    DeviceOrNew(Area, Verb),
    /// The permission for the device `{id}`, or that device's certificate.
    DeviceOrSelf(Area, Verb),
    /// Write permission on devices, or a certificate that the handler validates.
    Provisioning,
    /// Write permission on the cluster, with credentials even on the node's machine.
    Secrets,
}

/// How the audit log names the requests of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AuditRule {
    Action {
        kind: &'static str,
        verb: &'static str,
    },
    /// For a route that accepts any method. The method determines the verb.
    ByMethod { kind: &'static str },
    /// A request for a device certificate, which also appears in the provisioning log.
    Provisioning(EnrolmentMethod),
}

impl From<(&'static str, &'static str)> for AuditRule {
    fn from((kind, verb): (&'static str, &'static str)) -> Self {
        Self::Action { kind, verb }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RoutePolicy {
    pub(crate) permission: Permission,
    /// The permission that an end user needs. `None` rejects all end users.
    pub(crate) end_user: Option<Permission>,
    pub(crate) audit: Option<AuditRule>,
    /// A listener without TLS serves the route to other machines if `http.open_to_network` is set. Only routes that are
    /// as old as that key have this flag. Never add it to another route.
    pub(crate) open_to_network: bool,
    /// The body is too large to buffer before authentication. The handler reads it and limits its size.
    pub(crate) streamed_body: bool,
    /// The longest pause in a streamed body. Default: the body timeout of the listener.
    pub(crate) body_pause_max: Option<Duration>,
    /// A node with a stale catalog still authorizes this read. Operators need it to diagnose the lost quorum.
    pub(crate) diagnostic: bool,
}

impl RoutePolicy {
    pub(crate) const fn new(permission: Permission) -> Self {
        Self {
            permission,
            end_user: None,
            audit: None,
            open_to_network: false,
            streamed_body: false,
            body_pause_max: None,
            diagnostic: false,
        }
    }

    pub(crate) const fn open_to_end_users(self) -> Self {
        self.end_user(self.permission)
    }

    pub(crate) const fn end_user(self, permission: Permission) -> Self {
        let end_user = Some(permission);
        Self { end_user, ..self }
    }

    pub(crate) fn audit(self, rule: impl Into<AuditRule>) -> Self {
        let audit = Some(rule.into());
        Self { audit, ..self }
    }
}

/// The policies of one router, by path template.
#[derive(Debug, Default)]
pub(crate) struct PolicyTable(HashMap<String, Vec<(Option<Method>, RoutePolicy)>>);

impl PolicyTable {
    /// A `method` of `None` matches all methods.
    pub(crate) fn insert(&mut self, method: Option<Method>, path: &str, policy: RoutePolicy) {
        let methods = self.0.entry(path.to_owned()).or_default();
        methods.push((method, policy));
    }

    pub(crate) fn get(&self, method: &Method, path: &str) -> Option<RoutePolicy> {
        // axum serves HEAD with the handler of GET.
        let method = if method == Method::HEAD {
            &Method::GET
        } else {
            method
        };
        let mut methods = self.0.get(path)?.iter();
        let entry = methods.find(|(route_method, _)| {
            route_method
                .as_ref()
                .is_none_or(|route_method| route_method == method)
        });
        entry.map(|(_, policy)| *policy)
    }

    /// Adds the policy of the matched route to the request's extensions.
    pub(super) fn attach(&self, request: &mut Request) {
        let path = request.extensions().get::<MatchedPath>();
        if let Some(policy) = path.and_then(|path| self.get(request.method(), path.as_str())) {
            request.extensions_mut().insert(policy);
        }
    }
}
