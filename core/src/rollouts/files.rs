//! The artifacts that a job needs. A rollout pins their digests, and withholds its job while
//! devices could not download exactly those files.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Action, Rollout};
use crate::{
    artifacts::{Artifact, contains_type, urls},
    ids::Name,
    query::Query,
    resource::{Catalog, ChangeError, Kind, Resource},
};

/// An artifact as it was when the rollout was saved. Stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinnedArtifact {
    pub version: String,
    /// Hexadecimal.
    pub sha256: String,
    pub device_types: Vec<String>,
}

impl PinnedArtifact {
    fn matches(&self, artifact: &Artifact) -> bool {
        self.version == artifact.version && self.sha256 == hex::encode(artifact.sha256)
    }
}

/// The obstacles to downloads that the catalog does not show. Each node determines them itself.
#[derive(Clone, Debug, Default)]
pub struct Availability {
    /// The digests of the files that no reachable node has.
    pub missing_digests: BTreeSet<[u8; 32]>,
    /// A restore without the passphrase loses the key that signs URLs.
    pub lacks_url_key: bool,
}

/// The artifacts of one rollout, resolved against the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobFiles {
    /// `None` if the artifact is deleted, or differs from its pin.
    artifacts: BTreeMap<Name, Option<Artifact>>,
    /// The artifacts that are limited to some device types.
    device_types: BTreeMap<Name, Vec<String>>,
    pub(super) has_urls: bool,
    /// The job has URLs, and this node cannot sign them.
    pub(super) lacks_url_key: bool,
    /// Release 0.3 accepted such a document.
    has_invalid_placeholder: bool,
}

impl JobFiles {
    pub(super) fn resolve(
        catalog: &Catalog,
        action: &Action,
        pins: &BTreeMap<Name, PinnedArtifact>,
    ) -> Self {
        let document = action.document().unwrap_or_default();
        let mut files = Self {
            has_urls: !urls::referenced_artifacts(document).is_empty(),
            has_invalid_placeholder: urls::fill_placeholders(document, |_, _| Some(String::new()))
                .is_none(),
            ..Self::default()
        };

        for name in artifact_names(action) {
            let pin = pins.get(&name);
            let artifact = catalog
                .artifact(&name)
                .filter(|artifact| pin.is_none_or(|pin| pin.matches(artifact)));

            // A new upload without types must not open the rollout to all devices.
            let current_types = artifact.iter().map(|artifact| &artifact.device_types);
            let mut type_lists = current_types.chain(pin.map(|pin| &pin.device_types));
            if let Some(types) = type_lists.find(|types| !types.is_empty()) {
                files.device_types.insert(name.clone(), types.clone());
            }
            files.artifacts.insert(name, artifact);
        }

        files
    }

    pub(super) fn is_empty(&self) -> bool {
        self.artifacts.is_empty()
    }

    pub(super) fn lacks_artifact(&self) -> bool {
        self.artifacts.values().any(Option::is_none)
    }

    pub(super) fn uses(&self, artifact: &Name) -> bool {
        self.artifacts.contains_key(artifact)
    }

    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.artifacts.keys()
    }

    pub fn artifacts(&self) -> impl Iterator<Item = &Artifact> {
        self.artifacts.values().flatten()
    }

    /// Returns the value of [`Rollout::blocker`].
    pub fn blocker(&self, availability: &Availability) -> Option<String> {
        if self.has_invalid_placeholder {
            return Some("an abort: the job has an invalid placeholder".to_owned());
        }

        self.artifacts.iter().find_map(|(name, artifact)| {
            let reason = match artifact {
                None => "the artifact of this rollout was deleted or never uploaded",
                Some(artifact) if availability.missing_digests.contains(&artifact.sha256) => {
                    "no reachable node has its file"
                },
                Some(_) if self.has_urls && availability.lacks_url_key => {
                    "the key that signs its URLs was not restored"
                },
                Some(_) => return None,
            };
            Some(format!("a new upload of the artifact `{name}`: {reason}"))
        })
    }

    /// Explains why the job does not suit a device type. Ignores case, as queries do.
    pub(super) fn type_mismatch(&self, device_type: Option<&str>) -> Option<String> {
        let (name, types) = self
            .device_types
            .iter()
            .find(|(_, types)| !contains_type(types, device_type))?;
        let actual_type = device_type.map_or_else(
            || "no type".to_owned(),
            |actual_type| format!("the type `{actual_type}`"),
        );
        Some(format!(
            "the device has {actual_type}, and the artifact `{name}` is only for `{}`",
            types.join("`, `")
        ))
    }

    /// Returns a query for the devices that the job suits, unless it suits all.
    pub fn type_query(&self) -> Option<Query> {
        let build_term = |name: &String| {
            let escaped = name.replace('\\', "\\\\").replace('"', "\\\"");
            Query::parse(&format!("type:\"{escaped}\"")).ok()
        };

        self.device_types
            .values()
            .filter_map(|types| {
                types
                    .iter()
                    .filter_map(build_term)
                    .reduce(|or_query, next| or_query.or(&next))
            })
            .reduce(|and_query, next| and_query.and(&next))
    }
}

impl Rollout {
    /// Returns the job document, if a gateway can fill its placeholders.
    pub(super) fn deliverable_document(&self) -> Option<&str> {
        let action = &self.definition.action;
        if self.files.has_invalid_placeholder || self.files.lacks_artifact() {
            None
        } else if self.files.lacks_url_key {
            action
                .firmware()
                .map(|firmware| &*firmware.document_without_url)
        } else {
            action.document()
        }
    }

    /// Whether the rollout may release more devices for an earlier file with this artifact's name.
    fn reserves(&self, artifact: &Name) -> bool {
        let status = &self.status;
        let has_released_firmware = status.stage > 0 && self.definition.action.firmware().is_some();
        status.cancel.is_none()
            && (status.artifacts.contains_key(artifact) || has_released_firmware)
    }
}

fn artifact_names(action: &Action) -> BTreeSet<Name> {
    let mut names = urls::referenced_artifacts(action.document().unwrap_or_default());
    names.extend(action.firmware().map(|firmware| firmware.artifact.clone()));
    names
}

/// Pins the artifacts of an action that exist.
pub(super) fn pin(catalog: &Catalog, action: &Action) -> BTreeMap<Name, PinnedArtifact> {
    let pins = artifact_names(action).into_iter().filter_map(|name| {
        let artifact = catalog.artifact(&name)?;
        let pin = PinnedArtifact {
            version: artifact.version,
            sha256: hex::encode(artifact.sha256),
            device_types: artifact.device_types,
        };
        Some((name, pin))
    });
    pins.collect()
}

/// Rejects a job with a missing artifact, or with a placeholder that no node can fill. A plain
/// job waits for its upload instead.
pub(super) fn check_job(catalog: &Catalog, action: &Action) -> Result<(), String> {
    if let Some(placeholder) = action.document().and_then(urls::invalid_placeholder) {
        return Err(format!(
            "cannot fill the placeholder `{placeholder}`: write `${{umbel:artifact:NAME}}`, or \
             `${{umbel:artifact:NAME?expires_in=12h}}` with at most `7d`"
        ));
    }
    if action.firmware().is_none() {
        return Ok(());
    }

    let missing = artifact_names(action)
        .into_iter()
        .find(|name| catalog.artifact(name).is_none());
    missing.map_or(Ok(()), |name| Err(format!("there is no artifact `{name}`")))
}

impl Catalog {
    /// Returns the unfinished rollouts whose job needs an artifact.
    pub(crate) fn rollouts_using(&self, artifact: &Name) -> Vec<Rollout> {
        self.list(Kind::Rollout, None)
            .filter(|(_, resource)| resource.spec.contains(artifact.as_str()))
            .filter_map(|(name, resource)| self.parse_rollout(name, resource))
            .filter(|rollout| !rollout.status.state.has_ended() && rollout.files.uses(artifact))
            .collect()
    }

    /// Rejects another file under the name of a deleted artifact while a rollout uses that name,
    /// because devices request MQTT streams by name. A firmware rollout that released devices without a pin
    /// accepts no file.
    pub(crate) fn check_new_artifact(
        &self,
        name: &Name,
        resource: &Resource,
    ) -> Result<(), ChangeError> {
        let artifact = Artifact::from_spec(&resource.fields()).map_err(ChangeError::Invalid)?;

        for rollout in self.rollouts_using(name) {
            let pin = rollout.status.artifacts.get(name);
            if rollout.reserves(name) && !pin.is_some_and(|pin| pin.matches(&artifact)) {
                let pin_description =
                    pin.map(|pin| format!(" (version {}, SHA-256 {})", pin.version, pin.sha256));
                return Err(ChangeError::State(format!(
                    "the rollout `{}` uses an earlier artifact `{name}`{}: use another name, or abort the rollout",
                    rollout.name,
                    pin_description.unwrap_or_default()
                )));
            }
        }
        Ok(())
    }
}
