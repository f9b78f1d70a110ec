//! Routes registry edits to the shard owner of the device.

use bytes::Bytes;
use umbel_core::{
    device::{BindRequest, Binding, CustomerRequest, Input},
    ids::{ClientId, DeviceId},
};

use super::FleetRouter;
use crate::{
    fleet::rpc::{BindDevice, Edit, EditDevice, EditReply, EndOfflineSession, GetBinding},
    model::{DeviceView, EditError, Refused},
};

impl FleetRouter {
    /// Registers a device. `patch` is a merge patch applied to empty attributes.
    pub async fn create_device(
        &self,
        device: &DeviceId,
        patch: Bytes,
    ) -> Result<DeviceView, EditError> {
        let input = Input::Create {
            patch: patch.clone(),
        };
        self.edit(device, input, Edit::Create { patch }).await
    }

    /// Creates an unlisted record if the device has none.
    pub(crate) async fn discover_device(&self, device: &DeviceId) -> Result<(), Refused> {
        match self.edit(device, Input::Discover, Edit::Discover).await {
            Err(EditError::Refused(error)) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Applies a JSON merge patch to a device's attributes, if its revision matches `if_match`.
    pub async fn set_attributes(
        &self,
        device: &DeviceId,
        patch: Bytes,
        if_match: Option<u64>,
    ) -> Result<DeviceView, EditError> {
        let input = Input::SetAttributes {
            patch: patch.clone(),
            if_match,
        };
        self.edit(device, input, Edit::SetAttributes { patch, if_match })
            .await
    }

    /// Changes the owner, the guests or the claim codes of a device.
    pub async fn change_customers(
        &self,
        device: &DeviceId,
        request: CustomerRequest,
    ) -> Result<DeviceView, EditError> {
        if !self.is_upgraded() {
            let detail = "devices can have customers only after the upgrade to 0.5 is final: see `umbel ctl status`";
            return Err(EditError::Invalid(detail.to_owned()));
        }
        let input = Input::Customers(request.clone());
        self.edit(device, input, Edit::Customers(request)).await
    }

    /// Deletes a device, if its revision matches `if_match`. Closes its connection and keeps its
    /// shadows.
    pub async fn delete_device(
        &self,
        device: &DeviceId,
        if_match: Option<u64>,
    ) -> Result<(), EditError> {
        let fleet = &self.0.fleet;
        if fleet.shard(&device.clone().into()).term().is_ok() {
            match self
                .0
                .await_local(fleet.delete(device, if_match, None))
                .await
            {
                Err(EditError::Refused(Refused::NotOwner)) => {},
                result => return result,
            }
        }

        self.route_edit(device, Edit::Delete { if_match })
            .await
            .map(drop)
    }

    /// Whether the cluster stores bindings. Until its upgrade is final, it has only their markers.
    pub fn stores_bindings(&self) -> bool {
        self.0.supports::<Box<BindDevice>>()
    }

    /// Returns the stored binding of an ID, or the default. See [`Binding::resolve`].
    pub async fn binding(&self, device: &DeviceId) -> Result<Binding, Refused> {
        if !self.stores_bindings() {
            return Ok(Binding::default());
        }
        let device = device.clone();
        Ok(*self.0.call(GetBinding { device }).await?)
    }

    /// Commits a planned change of a binding. Returns the device if the request has a patch.
    pub async fn bind(
        &self,
        device: &DeviceId,
        request: BindRequest,
    ) -> Result<Option<DeviceView>, EditError> {
        if self.stores_bindings() {
            let device = device.clone();
            let request = Box::new(BindDevice { device, request });
            return self.0.call(request).await?;
        }

        match (request.patch, request.revision) {
            (None, _) => Ok(None),
            (Some(patch), None) => self.create_device(device, patch).await.map(Some),
            (Some(patch), revision) => self.set_attributes(device, patch, revision).await.map(Some),
        }
    }

    /// Deletes a session that no reachable gateway has a connection for. Returns false if there is no
    /// session.
    pub async fn end_offline_session(
        &self,
        client: &ClientId,
        prevent_will: bool,
    ) -> Result<bool, Refused> {
        let view = self.client(client).await?;
        if view.is_none_or(|view| view.record.session.is_none()) {
            return Ok(false);
        }

        let request = EndOfflineSession {
            client: client.clone(),
            prevent_will,
        };
        if self.0.call(request).await? {
            Ok(true)
        } else {
            // The client has just connected, or its disconnect is not recorded yet. A retry helps.
            Err(Refused::Unavailable)
        }
    }

    async fn edit(
        &self,
        device: &DeviceId,
        input: Input,
        edit: Edit,
    ) -> Result<DeviceView, EditError> {
        let fleet = &self.0.fleet;
        if fleet.shard(&device.clone().into()).term().is_ok() {
            match self.0.await_local(fleet.edit(device, input, None)).await {
                Err(EditError::Refused(Refused::NotOwner)) => {},
                result => return result,
            }
        }

        let view = self.route_edit(device, edit).await?;
        view.ok_or(EditError::Refused(Refused::Unknown))
    }

    async fn route_edit(&self, device: &DeviceId, edit: Edit) -> EditReply {
        let request = EditDevice {
            call: self.0.new_call(),
            device: device.clone(),
            edit,
        };
        self.0.call(request).await?
    }
}
