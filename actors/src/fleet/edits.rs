//! Registry edits: create, update and delete devices.

use umbel_core::{
    device::{BindRequest, Input, Reply},
    ids::{ClientId, DeviceId},
};

use super::{LocalFleet, unexpected};
use crate::{
    device::Work,
    metrics::CommandKind,
    model::{DeviceView, EditError},
    rpc::Call,
    search::query,
};

impl LocalFleet {
    /// Deletes a device if its revision still matches. Closes its connection and keeps its shadows.
    pub(crate) async fn delete(
        &self,
        device: &DeviceId,
        if_match: Option<u64>,
        call: Option<Call>,
    ) -> Result<(), EditError> {
        let client = ClientId::from(device.clone());
        let work = Work::Input(Box::new(Input::Delete { if_match }));
        let reply = self.call_actor(&client, CommandKind::Registry, work, call);
        match reply.await? {
            Some(Reply::Done) => Ok(()),
            other => Err(edit_error(&client, other)),
        }
    }

    /// Changes the binding of an ID. Returns the device if the request has changed its record.
    pub(crate) async fn bind(
        &self,
        device: &DeviceId,
        request: BindRequest,
    ) -> Result<Option<DeviceView>, EditError> {
        let client = ClientId::from(device.clone());
        let work = Work::Bind(Box::new(request));
        let reply = self.call_actor(&client, CommandKind::Registry, work, None);
        match reply.await? {
            Some(Reply::Done) => Ok(None),
            Some(Reply::Record(_)) => {
                let view = query::device(self.shard(&client), &client)?;
                view.map(Some).ok_or(EditError::NotFound)
            },
            other => Err(edit_error(&client, other)),
        }
    }

    /// Registers a device or changes its attributes.
    pub(crate) async fn edit(
        &self,
        device: &DeviceId,
        input: Input,
        call: Option<Call>,
    ) -> Result<DeviceView, EditError> {
        let client = ClientId::from(device.clone());
        let work = Work::Input(Box::new(input));
        let reply = self.call_actor(&client, CommandKind::Registry, work, call);
        match reply.await? {
            Some(Reply::Record(_)) => {
                query::device(self.shard(&client), &client)?.ok_or(EditError::NotFound)
            },
            other => Err(edit_error(&client, other)),
        }
    }
}

fn edit_error(client: &ClientId, reply: Option<Reply>) -> EditError {
    match reply {
        Some(Reply::NotFound) => EditError::NotFound,
        Some(Reply::Exists) => EditError::Exists,
        Some(Reply::CustomerRejected(error)) => EditError::Customer(error),
        Some(Reply::PreconditionFailed { revision }) => EditError::PreconditionFailed { revision },
        Some(Reply::Invalid(error)) => EditError::Invalid(error.to_string()),
        other => EditError::Refused(unexpected(client, other.as_ref())),
    }
}
