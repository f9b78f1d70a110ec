//! The author of a change.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    device::{DeviceRecord, DisconnectReason, Input, Kind, REGISTRATION},
    ids::{ClientId, DeviceId},
    layout::layout,
    shadow::{Origin, Request, Verb},
};

/// Part of the storage and wire formats.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Author {
    pub kind: AuthorKind,
    pub name: Arc<str>,
    /// The authenticated identity of an MQTT app, whose `name` is only its client ID. Since 0.5.
    pub principal: Option<Arc<str>>,
}

layout!(Author {
    kind + principal {
        write: StoredKind::join(*kind, principal.clone()),
        read: StoredKind::split,
    },
    name,
});

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthorKind {
    Device,
    User,
    /// An API token, or an MQTT client other than the device.
    App,
    Rule,
    Rollout,
    /// The other end of a site link.
    Site,
    /// Umbel itself, for example after a timeout.
    System,
    /// An app whose message a profile or a device endpoint has accepted as the state of the device.
    Bridge,
    /// A rollout that withdraws or rolls back its change.
    Rollback,
    /// Umbel itself, when it delivers a configuration that the device had before.
    Restore,
    /// An end user, over HTTP or MQTT. Since 0.5.
    Customer,
}

/// The encoding of a kind, which can also hold the principal of an app.
#[derive(Serialize, Deserialize)]
enum StoredKind {
    Device,
    User,
    App,
    Rule,
    Rollout,
    Site,
    System,
    Bridge,
    Rollback,
    Restore,
    Customer,
    AuthenticatedApp(Arc<str>),
}

impl StoredKind {
    fn join(kind: AuthorKind, principal: Option<Arc<str>>) -> Self {
        match kind {
            AuthorKind::App => principal.map_or(Self::App, Self::AuthenticatedApp),
            AuthorKind::Device => Self::Device,
            AuthorKind::User => Self::User,
            AuthorKind::Rule => Self::Rule,
            AuthorKind::Rollout => Self::Rollout,
            AuthorKind::Site => Self::Site,
            AuthorKind::System => Self::System,
            AuthorKind::Bridge => Self::Bridge,
            AuthorKind::Rollback => Self::Rollback,
            AuthorKind::Restore => Self::Restore,
            AuthorKind::Customer => Self::Customer,
        }
    }

    fn split(self) -> (AuthorKind, Option<Arc<str>>) {
        let kind = match self {
            Self::AuthenticatedApp(principal) => return (AuthorKind::App, Some(principal)),
            Self::Device => AuthorKind::Device,
            Self::User => AuthorKind::User,
            Self::App => AuthorKind::App,
            Self::Rule => AuthorKind::Rule,
            Self::Rollout => AuthorKind::Rollout,
            Self::Site => AuthorKind::Site,
            Self::System => AuthorKind::System,
            Self::Bridge => AuthorKind::Bridge,
            Self::Rollback => AuthorKind::Rollback,
            Self::Restore => AuthorKind::Restore,
            Self::Customer => AuthorKind::Customer,
        };
        (kind, None)
    }
}

impl AuthorKind {
    /// Returns the name used in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Device => "device",
            Self::User => "user",
            Self::Customer => "customer",
            Self::App | Self::Bridge => "app",
            Self::Rule => "rule",
            Self::Rollout | Self::Rollback => "rollout",
            Self::Site => "site",
            Self::System | Self::Restore => "system",
        }
    }
}

impl Author {
    pub fn new(kind: AuthorKind, name: &str) -> Self {
        Self {
            kind,
            name: name.into(),
            principal: None,
        }
    }

    /// The author of the state that a profile derives without a message, such as `connected`.
    pub fn profile() -> Self {
        Self::new(AuthorKind::System, "profile")
    }

    pub fn configuration(is_restored: bool) -> Self {
        let kind = if is_restored {
            AuthorKind::Restore
        } else {
            AuthorKind::System
        };
        Self::new(kind, "configuration")
    }

    /// Lets an app report a device's state under its own name. Other authors stay unchanged.
    #[must_use]
    pub fn into_reporter(mut self) -> Self {
        if self.kind == AuthorKind::App {
            self.kind = AuthorKind::Bridge;
        }
        self
    }

    /// After a rejected rollback, the device would still get the aborted change. The other end of a
    /// site link has already committed its change.
    pub const fn is_never_rejected(&self) -> bool {
        matches!(
            self.kind,
            AuthorKind::Rollback | AuthorKind::Restore | AuthorKind::Site
        )
    }

    /// Attributes an input of `client`. `caller` is the user or the component that sent it, if known.
    pub fn of(
        input: &Input,
        client: &ClientId,
        record: Option<&DeviceRecord>,
        caller: Option<&Self>,
    ) -> Self {
        let kind = record.map_or(Kind::Device, |record| record.kind);
        let author = match input {
            Input::Connect(connect) => Some(Self::from_client(client, connect.kind)),
            Input::Disconnect(disconnect) => (disconnect.reason
                == DisconnectReason::ClientInitiated)
                .then(|| Self::from_client(client, kind)),
            Input::Heartbeat(_) | Input::Announced(_) | Input::Activity { .. } | Input::Seen => {
                Some(Self::from_client(client, kind))
            },
            Input::Shadow { request, .. } => Self::rule(&request.origin)
                .or_else(|| caller.cloned())
                .or_else(|| {
                    let writer = request.origin.client()?;
                    let kind = if writer == client { kind } else { Kind::App };
                    Some(Self::from_client(writer, kind))
                }),
            Input::Relayed(_)
            | Input::Create { .. }
            | Input::Discover
            | Input::SetAttributes { .. }
            | Input::Delete { .. }
            | Input::EndOfflineSession { .. }
            | Input::Customers(_)
            | Input::Mirror(_) => caller.cloned(),
            Input::GatewayLost { .. }
            | Input::NeverAccepted { .. }
            | Input::Recover { .. }
            | Input::Timer(_)
            | Input::WillPublished { .. }
            | Input::HeartbeatLate { .. }
            | Input::RelayChecked { .. }
            | Input::Expire { .. }
            | Input::ExpireShadow { .. }
            | Input::Failed { .. } => None,
        };

        author.unwrap_or_else(|| Self::new(AuthorKind::System, "umbel"))
    }

    /// Whether a shadow request carries the device's own state. A rule or a profile may have converted it.
    pub fn reports_for(&self, device: &DeviceId, request: &Request) -> bool {
        if let Origin::Rule { cause, .. } = &request.origin {
            return cause.origin.as_ref().map(ClientId::as_str) == Some(device.as_str());
        }
        if self.kind == AuthorKind::Rollout {
            // A firmware job copies the version from the device's status update.
            return request.verb == Verb::Update && request.shadow.name() == Some(REGISTRATION);
        }
        (self.kind == AuthorKind::Device && *self.name == *device.as_str())
            || self.kind == AuthorKind::Bridge
            || *self == Self::profile()
    }

    fn from_client(client: &ClientId, kind: Kind) -> Self {
        let kind = match kind {
            Kind::Device => AuthorKind::Device,
            Kind::App => AuthorKind::App,
        };
        Self {
            kind,
            name: client.shared_text(),
            principal: None,
        }
    }

    fn rule(origin: &Origin) -> Option<Self> {
        let Origin::Rule { cause, .. } = origin else {
            return None;
        };
        Some(Self::new(AuthorKind::Rule, cause.rules.last()?.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_author_with_a_principal_or_a_customer_has_a_new_encoding() {
        let authenticated = Author {
            principal: Some("p".into()),
            ..Author::new(AuthorKind::App, "a")
        };
        for (author, golden) in [
            (Author::new(AuthorKind::App, "a"), "020161"),
            (Author::new(AuthorKind::Restore, "a"), "090161"),
            (Author::new(AuthorKind::Customer, "a"), "0a0161"),
            (authenticated, "0b01700161"),
        ] {
            let config = bincode::config::standard();
            let bytes = bincode::serde::encode_to_vec(&author, config).unwrap();
            assert_eq!(hex::encode(&bytes), golden);
            let (decoded, _): (Author, _) =
                bincode::serde::decode_from_slice(&bytes, config).unwrap();
            assert_eq!(decoded, author);
        }
    }
}
