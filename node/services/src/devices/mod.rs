//! The device registry and shadows.

pub mod arn;
mod blocks;
mod counts;
mod edits;
mod group_restrictions;
mod model;
mod queries;
pub mod registry_events;
mod tombstones;
mod writes;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use umbel_actors::{
    DeviceView, EditError, FleetRouter, NamedPage, Refused,
    ports::{BoxFuture, Clock},
};
use umbel_core::{
    catalog::Kind,
    configurations::{ConfigPlan, resources},
    contracts::Contract,
    device::BindRequest,
    ids::{DeviceId, ShadowName},
    shadow,
};

use self::edits::change_device;
pub use self::{
    edits::{contention_problem, ensure_listed, is_race, validate_attributes},
    group_restrictions::check_group_change,
    model::{CLASSIC, State, as_patch, presence},
    writes::{DeviceWrite, RetainedCleanup, ShadowCleanup},
};
use crate::{catalog::CatalogService, clients::ClientService};

/// Reads and changes devices. A change also publishes registry events and applies group policies.
pub struct DeviceService {
    router: FleetRouter,
    catalog: Arc<CatalogService>,
    clients: ClientService,
    clock: Arc<dyn Clock>,
    publishes_events: bool,
}

impl DeviceService {
    pub(crate) fn new(
        router: &FleetRouter,
        catalog: &Arc<CatalogService>,
        clients: &ClientService,
    ) -> Self {
        Self {
            router: router.clone(),
            catalog: Arc::clone(catalog),
            clients: clients.clone(),
            clock: Arc::clone(&catalog.clock),
            publishes_events: true,
        }
    }

    /// Returns a service for imported changes, whose registry events the source has already published.
    pub(crate) fn without_events(&self) -> Self {
        Self {
            publishes_events: false,
            ..Self::new(&self.router, &self.catalog, &self.clients)
        }
    }

    /// Ignores scopes. Use [`Self::find`] unless the route has authorized this device.
    pub fn get<'a>(
        &'a self,
        id: &'a DeviceId,
    ) -> BoxFuture<'a, Result<Option<DeviceView>, Refused>> {
        self.router.device(id).boxed()
    }

    /// Creates a device from a JSON registration. Fails with [`EditError::Exists`] if it exists.
    pub(crate) fn create<'a>(
        &'a self,
        id: &'a DeviceId,
        registration: Bytes,
    ) -> BoxFuture<'a, Result<DeviceView, EditError>> {
        let change = self.router.create_device(id, registration).boxed();
        change_device(self, id, change, |device| Some(device)).boxed()
    }

    /// Applies a JSON merge patch (RFC 7396) to a device's attributes, under the core crate's
    /// rules.
    pub(crate) fn patch<'a>(
        &'a self,
        id: &'a DeviceId,
        patch: Bytes,
        if_revision: Option<u64>,
    ) -> BoxFuture<'a, Result<DeviceView, EditError>> {
        let change = self.router.set_attributes(id, patch, if_revision).boxed();
        change_device(self, id, change, |device| Some(device)).boxed()
    }

    /// Commits an enrollment: the binding, and the patch of the request.
    pub(crate) fn enrol<'a>(
        &'a self,
        id: &'a DeviceId,
        request: BindRequest,
    ) -> BoxFuture<'a, Result<DeviceView, EditError>> {
        let change = async {
            self.router
                .bind(id, request)
                .await?
                .ok_or(EditError::NotFound)
        };
        change_device(self, id, change.boxed(), |device| Some(device)).boxed()
    }

    /// Removes the device and its session. Its shadows stay, as with AWS.
    pub fn delete<'a>(
        &'a self,
        id: &'a DeviceId,
        if_revision: Option<u64>,
    ) -> BoxFuture<'a, Result<(), EditError>> {
        let change = self.delete_with_tombstone(id, if_revision).boxed();
        change_device(self, id, change, |()| None).boxed()
    }

    /// The attributes that a recently deleted device had.
    pub fn deleted_attributes<'a>(
        &'a self,
        id: &'a DeviceId,
    ) -> BoxFuture<'a, Result<Option<umbel_core::device::Attributes>, Refused>> {
        self.tombstone(id).boxed()
    }

    /// Reads or writes a shadow.
    pub fn shadow<'a>(
        &'a self,
        id: &'a DeviceId,
        request: shadow::Request,
    ) -> BoxFuture<'a, Result<shadow::Reply, Refused>> {
        if request.verb != shadow::Verb::Get {
            self.refresh_contracts();
        }
        self.router.shadow(id, request).boxed()
    }

    /// Returns the rules that the device's type declares for a shadow.
    pub fn contract(
        &self,
        device: &DeviceView,
        kind: &shadow::ShadowKind,
    ) -> Option<Arc<Contract>> {
        self.refresh_contracts();
        self.router.local().contract(&device.record, kind)
    }

    /// Makes a type that this node has just acknowledged visible before the reload task runs.
    fn refresh_contracts(&self) {
        let types = || self.catalog.read(|catalog| catalog.snapshot(Kind::Type));
        self.router.local().reload_contracts(types);
    }

    /// Named shadows of a device, in name order.
    pub fn named_shadows<'a>(
        &'a self,
        id: &'a DeviceId,
        after: Option<ShadowName>,
        limit: usize,
    ) -> BoxFuture<'a, Result<NamedPage, Refused>> {
        async move { self.router.list_named(id, after.as_ref(), limit).await }.boxed()
    }

    /// Returns the assignment of configurations to devices.
    pub fn configurations(&self) -> Arc<ConfigPlan> {
        let fleet = self.router.local();
        // Refresh first, so that a change that was just acknowledged is visible.
        fleet.reload_configurations(|| self.catalog.read(resources));
        fleet.configurations()
    }
}
