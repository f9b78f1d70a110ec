//! Requests to the owner of one device.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use umbel_core::{
    device::{self, BindRequest, Binding, CustomerRequest, Input},
    ids::{ClientId, DeviceId, NodeId, ShadowName},
    shadow::{self, Reply, Request},
};

use super::LocalFleet;
use crate::{
    device::{Work, binding},
    metrics::CommandKind,
    model::{DeviceView, EditError, NamedPage, Refused},
    rpc::{Call, FleetResponse, Rpc, Target, Variant},
};

/// A registry edit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    /// Registers a device.
    Create {
        /// Initial attributes, as a JSON merge patch.
        patch: Bytes,
    },
    SetAttributes {
        /// JSON merge patch.
        patch: Bytes,
        /// The expected revision.
        if_match: Option<u64>,
    },
    Delete {
        /// The expected revision.
        if_match: Option<u64>,
    },
    /// Creates an unlisted record. Since 0.4.
    Discover,
    /// Since 0.5.
    Customers(CustomerRequest),
}

/// A request to a shadow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShadowCall {
    pub call: Call,
    pub device: DeviceId,
    pub request: Request,
}

impl Rpc for ShadowCall {
    type Reply = Reply;

    fn target(&self) -> Target<'_> {
        Target::key(self.device.as_str())
    }

    fn is_write(&self) -> bool {
        self.request.verb != shadow::Verb::Get
    }

    fn mark_retry(&mut self) {
        self.call.is_retry = true;
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        // Reads need no deduplication.
        let call = self.is_write().then_some(self.call);
        fleet.call_shadow(&self.device, self.request, call).await
    }
}

/// A possibly stale shadow read from any replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadStaleShadow {
    pub device: DeviceId,
    /// Must be a get.
    pub request: Request,
}

impl Rpc for ReadStaleShadow {
    type Reply = Reply;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.stale_read(&self.device, &self.request)
    }
}

/// An operator changes a device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditDevice {
    pub call: Call,
    pub device: DeviceId,
    pub edit: Edit,
}

/// The device after an edit, or `None` after a deletion.
pub(crate) type EditReply = Result<Option<DeviceView>, EditError>;

impl Variant<FleetResponse> for EditReply {
    fn into_enum(self) -> FleetResponse {
        match self {
            Ok(Some(view)) => FleetResponse::Edited(Box::new(view)),
            Ok(None) => FleetResponse::Done(()),
            Err(error) => FleetResponse::NotEdited(error),
        }
    }

    fn from_enum(response: FleetResponse) -> Option<Self> {
        if let FleetResponse::Edited(view) = response {
            Some(Ok(Some(*view)))
        } else if let FleetResponse::NotEdited(error) = response {
            Some(Err(error))
        } else {
            matches!(response, FleetResponse::Done(())).then_some(Ok(None))
        }
    }
}

impl Rpc for EditDevice {
    type Reply = EditReply;

    fn target(&self) -> Target<'_> {
        Target::key(self.device.as_str())
    }

    fn is_write(&self) -> bool {
        true
    }

    fn mark_retry(&mut self) {
        self.call.is_retry = true;
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let device = &self.device;
        let call = Some(self.call);
        let result = match self.edit {
            Edit::Create { patch } => fleet
                .edit(device, Input::Create { patch }, call)
                .await
                .map(Some),
            Edit::SetAttributes { patch, if_match } => {
                let input = Input::SetAttributes { patch, if_match };
                fleet.edit(device, input, call).await.map(Some)
            },
            Edit::Discover => fleet.edit(device, Input::Discover, call).await.map(Some),
            Edit::Customers(request) => fleet
                .edit(device, Input::Customers(request), call)
                .await
                .map(Some),
            Edit::Delete { if_match } => fleet.delete(device, if_match, call).await.map(|()| None),
        };

        match result {
            Err(EditError::Refused(error)) => Err(error),
            reply => Ok(reply),
        }
    }
}

/// Reads the stored binding of a device ID, or the default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetBinding {
    pub device: DeviceId,
}

impl Rpc for GetBinding {
    type Reply = Box<Binding>;

    fn target(&self) -> Target<'_> {
        Target::key(self.device.as_str())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let client = ClientId::from(self.device);
        let shard = fleet.shard(&client);
        let term = shard.term()?;
        let stored = binding::read(shard.rows(), &client)?;
        shard.ensure_term(term)?;
        Ok(Box::new(stored.unwrap_or_default()))
    }
}

/// Changes the binding of a device ID. A retry of an applied request fails its precondition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindDevice {
    pub device: DeviceId,
    pub request: BindRequest,
}

impl Rpc for BindDevice {
    type Reply = EditReply;

    fn target(&self) -> Target<'_> {
        Target::key(self.device.as_str())
    }

    fn is_write(&self) -> bool {
        true
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        match fleet.bind(&self.device, self.request).await {
            Err(EditError::Refused(error)) => Err(error),
            reply => Ok(reply),
        }
    }
}

/// Reads one client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetClient {
    pub client: ClientId,
}

impl Rpc for GetClient {
    type Reply = Option<Box<DeviceView>>;

    fn target(&self) -> Target<'_> {
        Target::key(self.client.as_str())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        Ok(fleet.client_view(&self.client)?.map(Box::new))
    }
}

/// Deletes a session without a connection. Replies false if the client is connected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndOfflineSession {
    pub client: ClientId,
    pub prevent_will: bool,
}

impl Rpc for EndOfflineSession {
    type Reply = bool;

    fn target(&self) -> Target<'_> {
        Target::key(self.client.as_str())
    }

    fn is_write(&self) -> bool {
        true
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let input = Input::EndOfflineSession {
            prevent_will: self.prevent_will,
        };
        let work = Work::Input(Box::new(input));
        let reply = fleet.call_actor(&self.client, CommandKind::Disconnect, work, None);
        Ok(matches!(reply.await?, Some(device::Reply::Done)))
    }
}

/// Lists the names of a device's shadows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListNamedShadows {
    pub device: DeviceId,
    pub after: Option<ShadowName>,
    pub limit: u32,
}

impl Rpc for ListNamedShadows {
    type Reply = NamedPage;

    fn target(&self) -> Target<'_> {
        Target::key(self.device.as_str())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.list_named_shadows(&self.device, self.after.as_ref(), self.limit as usize)
    }
}

/// Releases a device from quarantine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unquarantine {
    pub client: ClientId,
}

impl Rpc for Unquarantine {
    type Reply = bool;

    fn target(&self) -> Target<'_> {
        Target::key(self.client.as_str())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        Ok(fleet.release(&self.client))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{rpc::FleetRequest, tests::wire_format::hex};

    #[test]
    fn the_request_to_end_a_session_keeps_its_bytes() {
        let request = FleetRequest::EndOfflineSession(EndOfflineSession {
            client: ClientId::parse("d").unwrap(),
            prevent_will: true,
        });
        assert_eq!(hex(&request), "2b016401");
    }
}
