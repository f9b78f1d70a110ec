//! Requests to the owner of one device.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use umbel_core::{
    device::Input,
    ids::{ClientId, DeviceId, NodeId, ShadowName},
    shadow::{self, Reply, Request},
};

use super::LocalFleet;
use crate::{
    model::{DeviceView, EditError, NamedPage, Refused},
    rpc::{Call, FleetResponse, Rpc, Target, Variant},
};

/// What operators change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    /// List a device.
    Create {
        /// Attributes, as a merge patch of none.
        patch: Bytes,
    },
    /// Change what is said of it.
    SetAttributes {
        /// JSON merge patch.
        patch: Bytes,
        /// The revision it must have.
        if_match: Option<u64>,
    },
    /// Delete it.
    Delete {
        /// The revision it must have.
        if_match: Option<u64>,
    },
}

/// A request to a shadow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShadowCall {
    /// The sending.
    pub call: Call,
    /// Whose shadow.
    pub device: DeviceId,
    /// What.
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
        self.call.again = true;
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        // A read has nothing to remember.
        let call = self.is_write().then_some(self.call);
        fleet.ask_shadow(&self.device, self.request, call).await
    }
}

/// A read of a shadow as any replica has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadStaleShadow {
    /// Whose shadow.
    pub device: DeviceId,
    /// A get.
    pub request: Request,
}

impl Rpc for ReadStaleShadow {
    type Reply = Reply;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.glance(&self.device, &self.request)
    }
}

/// An operator changes a device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditDevice {
    /// The sending.
    pub call: Call,
    /// Which.
    pub device: DeviceId,
    /// How.
    pub edit: Edit,
}

/// The device after an edit, or `None` after a deletion.
pub(crate) type EditReply = Result<Option<DeviceView>, EditError>;

impl Variant<FleetResponse> for EditReply {
    fn into_enum(self) -> FleetResponse {
        match self {
            Ok(Some(view)) => FleetResponse::Edited(Box::new(view)),
            Ok(None) => FleetResponse::Done(()),
            Err(why) => FleetResponse::NotEdited(why),
        }
    }

    fn from_enum(response: FleetResponse) -> Option<Self> {
        if let FleetResponse::Edited(view) = response {
            Some(Ok(Some(*view)))
        } else if let FleetResponse::NotEdited(why) = response {
            Some(Err(why))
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
        self.call.again = true;
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let (device, call) = (&self.device, Some(self.call));
        let edited = match self.edit {
            Edit::Create { patch } => fleet
                .edit(device, Input::Create { patch }, call)
                .await
                .map(Some),
            Edit::SetAttributes { patch, if_match } => {
                let input = Input::SetAttributes { patch, if_match };
                fleet.edit(device, input, call).await.map(Some)
            },
            Edit::Delete { if_match } => fleet.delete(device, if_match, call).await.map(|()| None),
        };
        match edited {
            Err(EditError::Refused(why)) => Err(why),
            reply => Ok(reply),
        }
    }
}

/// One client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetClient {
    /// Which.
    pub client: ClientId,
}

impl Rpc for GetClient {
    type Reply = Option<Box<DeviceView>>;

    fn target(&self) -> Target<'_> {
        Target::key(self.client.as_str())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        Ok(fleet.client(&self.client)?.map(Box::new))
    }
}

/// Names of a device's shadows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListNamedShadows {
    /// Whose.
    pub device: DeviceId,
    /// After this one.
    pub after: Option<ShadowName>,
    /// At most so many.
    pub limit: u32,
}

impl Rpc for ListNamedShadows {
    type Reply = NamedPage;

    fn target(&self) -> Target<'_> {
        Target::key(self.device.as_str())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.list_named(&self.device, self.after.as_ref(), self.limit as usize)
    }
}

/// Let a device out of quarantine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unquarantine {
    /// Which.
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
