//! The JSON form of change records.

use serde::Serialize;
use serde_json::{Value, value::RawValue};
use umbel_actors::changes::Entry;
use umbel_core::{
    changes::{Author, Change},
    shadow::{ShadowKind, StoredSection, StoredShadow},
};
use umbel_services::{
    devices::{CLASSIC, State, as_patch},
    time::Moment,
};
use utoipa::ToSchema;

/// A page of the change feed.
#[derive(Serialize, ToSchema)]
pub(super) struct ChangeFeedPage {
    /// The changes. Those of one device are in commit order.
    pub items: Vec<ChangeRecord>,
    /// The cursor for the next request. It can advance even if `items` is empty.
    pub cursor: String,
    /// Whether further changes may be ready now.
    pub more: bool,
    /// The shards whose owner did not respond. Their changes follow on a later page.
    pub unavailable_shards: Vec<u16>,
}

/// How far back the change feed reaches.
#[derive(Serialize, ToSchema)]
pub(super) struct ChangeRetention {
    /// The feed has every change since this time. Null if retention has not deleted a change yet.
    pub complete_since: Option<Moment>,
    /// The shards that are not covered, because their owner did not respond or the upgrade is not final.
    pub unavailable_shards: Vec<u16>,
}

/// A committed change.
#[derive(Serialize, ToSchema)]
pub(super) struct ChangeRecord {
    /// A unique ID, which is the same on every node.
    id: String,
    /// The time of the change.
    at: Moment,
    /// The device ID, or the client ID of an app.
    device: String,
    author: ChangeAuthor,
    #[serde(flatten)]
    change: ChangeContent,
}

/// The author of a change.
#[derive(Serialize, ToSchema)]
pub(crate) struct ChangeAuthor {
    /// `device`, `user`, `customer`, `app`, `rule`, `rollout`, `site` or `system`.
    kind: &'static str,
    /// The name of the user, customer, token, client, rule, rollout or site. Empty if the reader is an end user who may not know it.
    name: String,
    /// The identity that an MQTT app has authenticated as.
    #[serde(skip_serializing_if = "Option::is_none")]
    principal: Option<String>,
}

/// The state after a change.
#[derive(Serialize, ToSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum ChangeContent {
    /// A shadow was written or deleted.
    Shadow {
        /// The shadow name, or `$classic` for the classic shadow.
        shadow: String,
        /// The shadow version.
        version: u64,
        /// Whether the shadow was deleted.
        deleted: bool,
        /// The whole desired state.
        #[schema(value_type = Object)]
        desired: Box<RawValue>,
        /// The whole reported state.
        #[schema(value_type = Object)]
        reported: Box<RawValue>,
    },
    /// The presence changed.
    Presence {
        state: State,
        /// The reason for the state.
        reason: &'static str,
        /// The epoch of the connection.
        epoch: u64,
        /// Whether the client is an app.
        app: bool,
    },
    /// The device was registered or edited.
    Attributes {
        /// The new revision.
        revision: u64,
        /// The type, site, groups, tags and other fields that are set.
        #[schema(value_type = Object)]
        registration: Value,
    },
    /// The record of the device or app was deleted. Shadows have their own changes.
    Deleted,
    /// An edit took the device out of the caller's scope.
    LeftScope,
}

impl ChangeContent {
    pub(super) fn shadow(kind: &ShadowKind, stored: StoredShadow) -> serde_json::Result<Self> {
        let section_json = |section: Option<StoredSection>| {
            RawValue::from_string(section.map_or_else(|| "{}".to_owned(), |section| section.state))
        };
        let deleted = stored.document.is_none();
        let document = stored.document.unwrap_or_default();

        Ok(Self::Shadow {
            shadow: match kind.name() {
                // MQTT accepts this name. No shadow name contains a slash, so the result is unique.
                Some(CLASSIC) => format!("name/{CLASSIC}"),
                name => name.unwrap_or(CLASSIC).to_owned(),
            },
            version: stored.version,
            deleted,
            desired: section_json(document.desired)?,
            reported: section_json(document.reported)?,
        })
    }
}

impl From<Author> for ChangeAuthor {
    fn from(author: Author) -> Self {
        Self {
            kind: author.kind.as_str(),
            name: author.name.as_ref().to_owned(),
            principal: author.principal.as_deref().map(str::to_owned),
        }
    }
}

impl TryFrom<Entry> for ChangeRecord {
    type Error = serde_json::Error;

    fn try_from(Entry { id, record }: Entry) -> serde_json::Result<Self> {
        let change = match record.change {
            Change::Shadow { kind, stored } => ChangeContent::shadow(&kind, stored)?,
            Change::Presence {
                presence,
                reason,
                epoch,
                ..
            } => ChangeContent::Presence {
                state: presence.into(),
                reason: reason.as_str(),
                epoch: epoch.0,
                app: record.device_created_at.is_none(),
            },
            Change::Attributes {
                revision, current, ..
            } => ChangeContent::Attributes {
                revision,
                registration: as_patch(&current.attributes),
            },
            Change::Deleted { .. } => ChangeContent::Deleted,
            Change::LeftScope => ChangeContent::LeftScope,
        };

        Ok(Self {
            id: id.to_string(),
            at: record.at.into(),
            device: record.client.to_string(),
            author: record.author.into(),
            change,
        })
    }
}
