//! Selects and merges the configurations that apply to a device.

use std::{collections::BTreeMap, sync::Arc};

use thiserror::Error;

use super::{
    Layer, Merged, Origin, merge,
    overrides::{self, PATCH_ATTRIBUTE, PIN_ATTRIBUTE, Pins},
    spec::Configuration,
    staged,
};
use crate::{
    device::{Attributes, ConfigDelivery, Version},
    ids::Name,
    json::{self, Json, JsonObject},
    resource::{Catalog, Kind, Resources},
    shadow::Patch,
    shared_map::SharedMap,
};

/// Maximum pairs of type and site validated for a change. The rest are validated per device when
/// they are applied.
const PAIRS_MAX: usize = 4_096;
/// `"version":"v999999.999999+00000000",`
const VERSION_BYTES: usize = 36;

/// The effective configuration of a device.
#[derive(Clone, Debug, PartialEq)]
pub struct EffectiveConfig {
    /// The version of the most specific configuration.
    pub version: Version,
    /// The merged content.
    pub body: JsonObject,
    /// The origin of each value, by JSON pointer.
    pub origins: BTreeMap<String, Origin>,
    /// The hash of the content previously sent to the device under this version.
    pub issued_hash: Option<u32>,
}

/// The effective configuration cannot be built. The device keeps its current one.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum EffectiveConfigError {
    #[error("the attribute `{PIN_ATTRIBUTE}` must be like `v2.3` or `cameras/v2.3`, not `{0}`")]
    InvalidPin(String),
    #[error("the attribute `{PIN_ATTRIBUTE}` names {0}, which does not exist for this device")]
    UnknownPin(String),
    #[error("the attribute `{PATCH_ATTRIBUTE}` must be a JSON object: {0}")]
    InvalidPatch(String),
    /// The content is not valid in a shadow.
    #[error("{0}")]
    Shape(String),
    #[error(
        "it would have {bytes} bytes, but the limit is {max}: half of `shadow.max_document_size`, because the \
         reported state needs the other half"
    )]
    TooLarge { bytes: usize, max: usize },
}

/// A type and a site; `None` is any.
type ConfigScope = (Option<String>, Option<String>);

/// An index of all configurations by device type and site.
#[derive(Clone, Debug, Default)]
pub struct ConfigPlan {
    delivery: ConfigDelivery,
    generation: u64,
    resources: Resources,
    /// The resources that this release can read.
    configurations: SharedMap<Name, Arc<Configuration>>,
    /// Names in ascending order.
    by_scope: SharedMap<ConfigScope, Arc<[Name]>>,
}

/// The resources of which a plan is made.
pub fn resources(catalog: &Catalog) -> Resources {
    catalog.snapshot(Kind::Configuration)
}

impl ConfigPlan {
    /// Creates an empty plan.
    pub fn new(delivery: ConfigDelivery) -> Self {
        Self {
            delivery,
            ..Self::default()
        }
    }

    /// Returns the updated plan, or `None` if nothing changed. Parses only the changed resources.
    #[must_use]
    pub fn updated(&self, resources: &Resources) -> Option<Self> {
        let changed = resources.changed_since(&self.resources);
        if changed.is_empty() {
            return None;
        }

        let mut next = Self {
            generation: self.generation + 1,
            resources: resources.clone(),
            ..self.clone()
        };
        for name in &changed {
            let configuration = resources
                .get(name)
                .and_then(|configuration| Configuration::from_resource(configuration));
            let configuration = configuration.map(Arc::new);
            if let Some(previous) = next.configurations.set(name, configuration.clone()) {
                next.update_index(name, &previous, false);
            }
            if let Some(configuration) = configuration {
                next.update_index(name, &configuration, true);
            }
        }
        Some(next)
    }

    /// Adds a configuration to the list for its type and site, or removes it.
    fn update_index(&mut self, name: &Name, configuration: &Configuration, is_added: bool) {
        let scope = (
            configuration.device_type.clone(),
            configuration.site.clone(),
        );
        let existing = self.by_scope.get(&scope);
        let mut names = existing.map_or_default(|names| names.to_vec());
        names.retain(|other| other != name);
        if is_added {
            names.insert(names.partition_point(|other| other < name), name.clone());
        }
        self.by_scope
            .set(&scope, (!names.is_empty()).then(|| names.into()));
    }

    pub fn delivery(&self) -> &ConfigDelivery {
        &self.delivery
    }

    /// Returns a number that increases with each change.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns `true` if there are no configurations or delivery is disabled.
    pub fn is_empty(&self) -> bool {
        self.by_scope.is_empty() || self.delivery.shadow.is_none()
    }

    /// Computes a device's effective configuration from its attributes. Returns `None` if none
    /// applies or the device is excluded.
    pub fn resolve(
        &self,
        attributes: &Attributes,
    ) -> Result<Option<EffectiveConfig>, EffectiveConfigError> {
        if self.is_empty() {
            return Ok(None);
        }

        let pins = Pins::from_attributes(attributes)?;
        let patch = overrides::device_patch(attributes)?;
        let scopes = matching_scopes(
            attributes.device_type.as_deref(),
            attributes.site.as_deref(),
        );
        let names = scopes.iter().filter_map(|scope| self.by_scope.get(scope));

        let mut layers = Vec::new();
        for name in names
            .flat_map(|names| names.iter())
            .filter(|name| !overrides::is_excluded(attributes, name))
        {
            let Some(configuration) = self.configurations.get(name) else {
                continue;
            };
            let pinned_version = pins.version(name, configuration);
            let version =
                pinned_version.unwrap_or_else(|| staged::version(attributes, name, configuration));
            let Some(body) = configuration.versions.get(&version) else {
                return Err(EffectiveConfigError::UnknownPin(format!(
                    "{name}/{version}"
                )));
            };
            layers.push((Origin::Configuration(name.clone(), version), body));
        }

        let Some((Origin::Configuration(_, version), _)) = layers.last() else {
            return Ok(None);
        };
        let version = *version;
        pins.check_matched(&layers.iter().map(|(origin, _)| origin))?;

        layers.extend(patch.as_ref().map(|patch| (Origin::Device, patch)));
        let layers = layers.iter().map(|(origin, body)| Layer { origin, body });
        let Merged { fields, origins } = merge(layers);
        self.check_size_and_depth(&fields)?;
        Ok(Some(EffectiveConfig {
            version,
            body: fields,
            origins,
            issued_hash: attributes.derived.issued_hashes.get(&version).copied(),
        }))
    }

    /// Returns a configuration if a rollout may choose its version for this device, or else the
    /// reason.
    pub(crate) fn stageable_configuration(
        &self,
        attributes: &Attributes,
        name: &Name,
    ) -> Result<&Configuration, String> {
        let Some(configuration) = self.configurations.get(name) else {
            return Err(format!("there is no configuration `{name}`"));
        };

        let scope = (
            configuration.device_type.clone(),
            configuration.site.clone(),
        );
        if !matching_scopes(
            attributes.device_type.as_deref(),
            attributes.site.as_deref(),
        )
        .contains(&scope)
        {
            return Err(format!("`{name}` is for another type or site"));
        }
        if overrides::is_excluded(attributes, name) {
            return Err(format!("it is excluded from `{name}`"));
        }

        match Pins::from_attributes(attributes)
            .ok()
            .and_then(|pins| pins.version(name, configuration))
        {
            Some(version) => Err(format!("it is pinned to {version}")),
            None => Ok(configuration.as_ref()),
        }
    }

    /// Checks that the content and its version field fit in a shadow.
    fn check_size_and_depth(&self, body: &JsonObject) -> Result<(), EffectiveConfigError> {
        let ConfigDelivery {
            bytes_max: max,
            depth_max,
            ..
        } = self.delivery;
        Patch::check(body, depth_max)
            .map_err(|error| EffectiveConfigError::Shape(error.message))?;

        let mut text = String::new();
        json::write_value(&mut text, &Json::Object(body.clone()));
        let bytes = text.len() + VERSION_BYTES;
        if bytes > max {
            return Err(EffectiveConfigError::TooLarge { bytes, max });
        }
        Ok(())
    }

    /// Checks that a configuration merges validly with the others for all devices. The error names
    /// the failing version, or type and site.
    pub fn check(&self, name: &Name) -> Result<(), (String, EffectiveConfigError)> {
        let Some(configuration) = self.configurations.get(name) else {
            return Ok(());
        };
        for (version, body) in &configuration.versions {
            let result = self.check_size_and_depth(body);
            result.map_err(|error| (format!("version {version}"), error))?;
        }

        // `None` represents all types or sites that no configuration names.
        let types = configuration.device_type.as_ref().map_or_else(
            || self.distinct_values(|(device_type, _)| device_type),
            |value| vec![Some(value)],
        );
        let sites = configuration.site.as_ref().map_or_else(
            || self.distinct_values(|(_, site)| site),
            |value| vec![Some(value)],
        );
        let scopes = types
            .iter()
            .flat_map(|device_type| sites.iter().map(move |site| (*device_type, *site)));

        for (device_type, site) in scopes.take(PAIRS_MAX) {
            let attributes = Attributes {
                device_type: device_type.cloned(),
                site: site.cloned(),
                ..Attributes::default()
            };
            if let Err(error) = self.resolve(&attributes) {
                let or_wildcard =
                    |value: Option<&String>| value.map_or("*", String::as_str).to_owned();
                let scope = format!(
                    "type {}, site {}",
                    or_wildcard(device_type),
                    or_wildcard(site)
                );
                return Err((scope, error));
            }
        }
        Ok(())
    }

    /// Returns the types or sites that any configuration names, plus `None`.
    fn distinct_values(
        &self,
        select: impl Fn(&ConfigScope) -> &Option<String>,
    ) -> Vec<Option<&String>> {
        let mut values: Vec<_> = self
            .by_scope
            .iter()
            .map(|(scope, _)| select(scope).as_ref())
            .collect();
        values.push(None);
        values.sort_unstable();
        values.dedup();
        values
    }
}

/// Returns the scopes that match a device, most general first.
fn matching_scopes(device_type: Option<&str>, site: Option<&str>) -> Vec<ConfigScope> {
    let device_type = device_type.map(str::to_owned);
    let site = site.map(str::to_owned);

    let mut scopes = vec![(None, None)];
    if device_type.is_some() {
        scopes.push((device_type.clone(), None));
    }
    if site.is_some() {
        scopes.push((None, site.clone()));
        if device_type.is_some() {
            scopes.push((device_type, site));
        }
    }
    scopes
}
