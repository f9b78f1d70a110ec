//! Device scopes. Services take one to limit a request to the devices of its caller.

use futures_util::{StreamExt, stream};
use umbel_actors::{DeviceView, Filter, FleetRouter, ports::BoxFuture};
use umbel_core::{
    access::{AccessScope, Verb},
    catalog::Kind as ResourceKind,
    ids::{DeviceId, Name},
    query::{Query, QueryableDevice},
};

use crate::{
    Services,
    error::{Kind as ErrorKind, ServiceError},
};

/// Concurrent device lookups. Some are RPCs to other nodes.
const LOOKUP_CONCURRENCY: usize = 32;

/// The caller's device scope for the current route.
#[derive(Clone, Debug)]
pub struct Scope(pub AccessScope);

/// Proof that the caller has no device scope. Fleet-wide service methods require it. A handler
/// obtains it before it parses its input, so that 403 takes precedence over 400.
#[derive(Clone, Copy, Debug)]
pub struct FleetScope(());

impl Scope {
    /// For work that must see every device, such as the check whether a resource is in use.
    pub const UNRESTRICTED: Self = Self(AccessScope::Everything);

    pub const fn is_empty(&self) -> bool {
        matches!(self.0, AccessScope::Nothing)
    }

    pub const fn is_unrestricted(&self) -> bool {
        matches!(self.0, AccessScope::Everything)
    }

    /// Returns `true` if the scope is limited to some devices.
    pub const fn is_partial(&self) -> bool {
        matches!(self.0, AccessScope::Devices(_))
    }

    /// Returns `true` if a resource is visible. A site is visible only if the scope's devices can
    /// be there.
    pub(crate) fn is_resource_visible(&self, kind: ResourceKind, name: &Name) -> bool {
        kind != ResourceKind::Site || self.0.covers_site(Verb::Read, name.as_str())
    }

    /// Rejects a partial or empty scope, because the response counts all devices.
    pub fn require_unrestricted(&self, subject: &str) -> Result<FleetScope, ServiceError> {
        let remedy = if self.is_empty() {
            "that may read all devices"
        } else {
            "without a device scope"
        };
        self.require_fleet(&format!(
            "{subject} cover the whole fleet: use credentials {remedy}"
        ))
    }

    /// Returns `None` for a partial or empty scope.
    pub fn fleet(&self) -> Option<FleetScope> {
        self.is_unrestricted().then_some(FleetScope(()))
    }

    /// Rejects a partial or empty scope with the given error message.
    pub fn require_fleet(&self, detail: &str) -> Result<FleetScope, ServiceError> {
        if !self.is_unrestricted() {
            return Err(ServiceError::new(ErrorKind::Forbidden).with_detail(detail));
        }
        Ok(FleetScope(()))
    }

    /// Like [`Self::narrow`], for a device query.
    pub(crate) fn narrow_query(&self, query: Option<Query>) -> Option<Query> {
        self.narrow(Filter {
            query,
            ..Filter::default()
        })
        .query
    }

    /// Restricts a filter to the scope, so that shard owners omit other devices.
    pub(crate) fn narrow(&self, filter: Filter) -> Filter {
        match &self.0 {
            AccessScope::Devices(selector) => filter.within_scope(selector),
            // Every device has an ID, so `*` matches all of them.
            AccessScope::Nothing => {
                filter.within_scope(&Query::parse("NOT *").expect("a valid query"))
            },
            AccessScope::Everything => filter,
        }
    }

    pub fn contains(&self, device: &DeviceView) -> bool {
        match &self.0 {
            AccessScope::Nothing => false,
            AccessScope::Devices(selector) => selector.matches(&query_subject(device)),
            AccessScope::Everything => true,
        }
    }

    /// Keeps the items whose device, given by `device_name`, is in the scope. A partial scope excludes
    /// items without a device.
    pub(crate) async fn filter_items<T>(
        &self,
        services: &Services,
        items: Vec<T>,
        device_name: impl Fn(&T) -> &str,
    ) -> Vec<T> {
        self.filter_by_device(&services.fleet, items, device_name)
            .await
    }

    /// Like [`Self::filter_items`], for use inside a service.
    pub(crate) async fn filter_by_device<T>(
        &self,
        router: &FleetRouter,
        items: Vec<T>,
        device_name: impl Fn(&T) -> &str,
    ) -> Vec<T> {
        match &self.0 {
            AccessScope::Nothing => Vec::new(),
            AccessScope::Everything => items,
            AccessScope::Devices(_) => {
                let lookups = items
                    .iter()
                    .map(|item| self.includes(router, device_name(item)));
                let lookups: Vec<_> = lookups.collect();
                let included: Vec<_> = stream::iter(lookups)
                    .buffered(LOOKUP_CONCURRENCY)
                    .collect()
                    .await;
                let pairs = items.into_iter().zip(included);
                let in_scope = pairs.filter_map(|(item, included)| included.then_some(item));
                in_scope.collect()
            },
        }
    }

    /// Looks up a device and returns `true` if it is in the scope.
    fn includes<'a>(&'a self, router: &'a FleetRouter, name: &str) -> BoxFuture<'a, bool> {
        let id = DeviceId::parse(name);
        Box::pin(async move {
            let Ok(id) = id else { return false };
            let device = Box::pin(router.device(&id)).await;
            device.is_ok_and(|device| device.is_some_and(|device| self.contains(&device)))
        })
    }
}

/// Returns the view of a device against which queries are matched.
pub(crate) fn query_subject(device: &DeviceView) -> QueryableDevice<'_> {
    QueryableDevice {
        id: device.id.as_str(),
        record: &device.record,
        flapping: device.flapping,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fleet_wide_requests_reject_partial_and_empty_scopes() {
        let partial = AccessScope::Devices(Query::parse("type:door").unwrap());
        for scope in [partial, AccessScope::Nothing] {
            let scope = Scope(scope);
            let error = scope.require_unrestricted("counts").unwrap_err();
            assert_eq!(error.kind, ErrorKind::Forbidden);

            let error = scope.require_fleet("reason").unwrap_err();
            assert_eq!(error.kind, ErrorKind::Forbidden);
            assert_eq!(error.detail.as_deref(), Some("reason"));
        }
        Scope::UNRESTRICTED.require_fleet("reason").unwrap();
    }
}
