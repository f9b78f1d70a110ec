//! The device registry and shadows.

pub mod arn;
mod counts;
mod edits;
mod model;
pub mod registry_events;
mod tombstones;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use umbel_actors::{
    Counted, DeviceView, EditError, Filter, FleetRouter, NamedPage, Page, Refused,
    ports::{BoxFuture, Clock},
};
use umbel_core::{
    configurations::{Plan, resources},
    ids::{DeviceId, ShadowName},
    shadow,
};

use self::edits::change_device;
pub use self::{
    edits::{admitted, is_race, listed, outrun},
    model::{CLASSIC, State, as_patch, presence},
};
use crate::{catalog::CatalogService, clients::ClientService};

/// Reads and changes devices. A change also publishes registry events and applies group policies.
pub struct DeviceService {
    router: FleetRouter,
    catalog: Arc<CatalogService>,
    clients: ClientService,
    clock: Arc<dyn Clock>,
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
        }
    }

    /// One device.
    pub fn get<'a>(
        &'a self,
        id: &'a DeviceId,
    ) -> BoxFuture<'a, Result<Option<DeviceView>, Refused>> {
        self.router.device(id).boxed()
    }

    /// Devices in id order, after `after`.
    pub fn list(
        &self,
        filter: Filter,
        after: Option<DeviceId>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Page, Refused>> {
        self.router.devices(filter, after, limit).boxed()
    }

    /// How many devices there are; with the name of a field, also how many have each of its values.
    pub fn tally(
        &self,
        filter: Filter,
        by: Option<String>,
    ) -> BoxFuture<'_, Result<Counted, Refused>> {
        self.tally_now(filter, by).boxed()
    }

    /// A new device, with a registration in JSON; [`EditError::Exists`] if there is one.
    pub fn create<'a>(
        &'a self,
        id: &'a DeviceId,
        registration: Bytes,
    ) -> BoxFuture<'a, Result<DeviceView, EditError>> {
        let change = self.router.create_device(id, registration).boxed();
        change_device(self, id, change, |device| Some(device)).boxed()
    }

    /// Merges a JSON patch into what people say about a device (RFC 7396); the rules are core's.
    pub fn patch<'a>(
        &'a self,
        id: &'a DeviceId,
        patch: Bytes,
        if_revision: Option<u64>,
    ) -> BoxFuture<'a, Result<DeviceView, EditError>> {
        let change = self.router.set_attributes(id, patch, if_revision).boxed();
        change_device(self, id, change, |device| Some(device)).boxed()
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
    pub fn deleted<'a>(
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
        self.router.shadow(id, request).boxed()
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

    /// Which configurations are for which devices.
    pub fn configurations(&self) -> Arc<Plan> {
        let fleet = self.router.local();
        // A change that was confirmed a moment ago counts already.
        fleet.adopt_configurations(|| self.catalog.read(resources));
        fleet.configurations()
    }
}
