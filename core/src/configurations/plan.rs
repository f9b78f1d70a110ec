//! Which configurations are for a device, and what they come to.

use std::{collections::BTreeMap, sync::Arc};

use thiserror::Error;

use super::{
    Layer, Merged, Origin, merge,
    overrides::{self, OWN, PIN, Pins},
    spec::Configuration,
    staged,
};
use crate::{
    device::{Attributes, Terms, Version},
    ids::Name,
    json::{self, Json, Members},
    resource::{Catalog, Kind, Resources},
    shadow::Patch,
    shared_map::SharedMap,
};

/// Pairs of a type and a site that are tried out for a change. Beyond, devices are judged when it is their turn.
const PAIRS_MAX: usize = 4_096;
/// `"version":"v999999.999999+00000000",`
const VERSION_BYTES: usize = 36;

/// What a device should have.
#[derive(Clone, Debug, PartialEq)]
pub struct Wanted {
    /// The version of the configuration that is most especially for it.
    pub version: Version,
    /// What all of them come to.
    pub body: Members,
    /// Who says each value, by its JSON pointer.
    pub origins: BTreeMap<String, Origin>,
    /// The mark of the content that the device was told before under this version.
    pub issued: Option<u32>,
}

/// Why a device cannot have what is for it. It keeps what it has.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Misfit {
    /// Its pin cannot be read.
    #[error("the attribute `{PIN}` must be like `v2.3` or `cameras/v2.3`, not `{0}`")]
    Pin(String),
    /// It is pinned to what is not there.
    #[error("the attribute `{PIN}` names {0}, which does not exist for this device")]
    NotThere(String),
    /// What it says for itself cannot be read.
    #[error("the attribute `{OWN}` must be a JSON object: {0}")]
    Own(String),
    /// A shadow does not take it.
    #[error("{0}")]
    Shape(String),
    /// It is too much for a shadow.
    #[error(
        "it would have {bytes} bytes, but the limit is {max}: half of `shadow.max_document_size`, because the \
         reported state needs the other half"
    )]
    TooLarge {
        /// What it would have.
        bytes: usize,
        /// What it may have.
        max: usize,
    },
}

/// A type and a site; `None` is any.
type Reach = (Option<String>, Option<String>);

/// All configurations, sorted by whom they are for.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    terms: Terms,
    number: u64,
    resources: Resources,
    /// The resources that this release can read.
    known: SharedMap<Name, Arc<Configuration>>,
    /// Names in ascending order.
    reaches: SharedMap<Reach, Arc<[Name]>>,
}

/// The resources of which a plan is made.
pub fn resources(catalog: &Catalog) -> Resources {
    catalog.snapshot(Kind::Configuration)
}

impl Plan {
    /// Nothing is for anybody.
    pub fn new(terms: Terms) -> Self {
        Self {
            terms,
            ..Self::default()
        }
    }

    /// The plan that follows this one; `None` if nothing changed. What did not change is not read again.
    #[must_use]
    pub fn next(&self, resources: &Resources) -> Option<Self> {
        let changed = resources.changed_since(&self.resources);
        if changed.is_empty() {
            return None;
        }
        let mut next = Self {
            number: self.number + 1,
            resources: resources.clone(),
            ..self.clone()
        };
        for name in &changed {
            let one = resources.get(name).and_then(|one| Configuration::of(one));
            let one = one.map(Arc::new);
            if let Some(before) = next.known.set(name, one.clone()) {
                next.list(name, &before, false);
            }
            if let Some(one) = one {
                next.list(name, &one, true);
            }
        }
        Some(next)
    }

    /// Adds a configuration to the list for its type and site, or removes it.
    fn list(&mut self, name: &Name, one: &Configuration, is_added: bool) {
        let reach = (one.device_type.clone(), one.site.clone());
        let listed = self.reaches.get(&reach);
        let mut names = listed.map(|names| names.to_vec()).unwrap_or_default();
        names.retain(|other| other != name);
        if is_added {
            names.insert(names.partition_point(|other| other < name), name.clone());
        }
        self.reaches
            .set(&reach, (!names.is_empty()).then(|| names.into()));
    }

    /// How configurations reach devices.
    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    /// Rises with each change.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Whether it has nothing for anybody.
    pub fn is_empty(&self) -> bool {
        self.reaches.is_empty() || self.terms.shadow.is_none()
    }

    /// What a device should have, by what people say of it; `None` if there is nothing for it, or it is left out.
    pub fn wanted(&self, said: &Attributes) -> Result<Option<Wanted>, Misfit> {
        if self.is_empty() {
            return Ok(None);
        }
        let (pins, own) = (Pins::of(said)?, overrides::own(said)?);
        let reaches = reaches(said.device_type.as_deref(), said.site.as_deref());
        let names = reaches.iter().filter_map(|reach| self.reaches.get(reach));
        let mut layers = Vec::new();
        for name in names
            .flat_map(|names| names.iter())
            .filter(|name| !overrides::is_left_out(said, name))
        {
            let Some(one) = self.known.get(name) else {
                continue;
            };
            let pinned = pins.version(name, one);
            let version = pinned.unwrap_or_else(|| staged::version(said, name, one));
            let Some(body) = one.versions.get(&version) else {
                return Err(Misfit::NotThere(format!("{name}/{version}")));
            };
            layers.push((Origin::Configuration(name.clone(), version), body));
        }
        let Some((Origin::Configuration(_, version), _)) = layers.last() else {
            return Ok(None);
        };
        let version = *version;
        pins.are_met(&layers.iter().map(|(origin, _)| origin))?;
        layers.extend(own.as_ref().map(|own| (Origin::Device, own)));
        let layers = layers.iter().map(|(origin, body)| Layer { origin, body });
        let Merged { members, origins } = merge(layers);
        self.fits(&members)?;
        Ok(Some(Wanted {
            version,
            body: members,
            origins,
            issued: said.derived.issued.get(&version).copied(),
        }))
    }

    /// A configuration whose version a rollout may choose for this device, or why it may not.
    pub(crate) fn stageable(
        &self,
        said: &Attributes,
        name: &Name,
    ) -> Result<&Configuration, String> {
        let Some(one) = self.known.get(name) else {
            return Err(format!("there is no configuration `{name}`"));
        };
        let reach = (one.device_type.clone(), one.site.clone());
        if !reaches(said.device_type.as_deref(), said.site.as_deref()).contains(&reach) {
            return Err(format!("`{name}` is for another type or site"));
        }
        if overrides::is_left_out(said, name) {
            return Err(format!("it is excluded from `{name}`"));
        }
        match Pins::of(said).ok().and_then(|pins| pins.version(name, one)) {
            Some(version) => Err(format!("it is pinned to {version}")),
            None => Ok(one.as_ref()),
        }
    }

    /// Whether a shadow can hold it, and its version.
    fn fits(&self, body: &Members) -> Result<(), Misfit> {
        let Terms {
            bytes_max: max,
            depth_max,
            ..
        } = self.terms;
        Patch::check(body, depth_max).map_err(|error| Misfit::Shape(error.message))?;
        let mut text = String::new();
        json::write_value(&mut text, &Json::Object(body.clone()));
        let bytes = text.len() + VERSION_BYTES;
        if bytes > max {
            return Err(Misfit::TooLarge { bytes, max });
        }
        Ok(())
    }

    /// Whether all devices could have what a configuration brings them, together with the others. Says for whom it is wrong.
    pub fn check(&self, name: &Name) -> Result<(), (String, Misfit)> {
        let Some(one) = self.known.get(name) else {
            return Ok(());
        };
        for (version, body) in &one.versions {
            let fits = self.fits(body);
            fits.map_err(|misfit| (format!("version {version}"), misfit))?;
        }
        // A device that no other configuration knows stands for all such.
        let types = one.device_type.as_ref().map_or_else(
            || self.named(|(device_type, _)| device_type),
            |only| vec![Some(only)],
        );
        let sites = one
            .site
            .as_ref()
            .map_or_else(|| self.named(|(_, site)| site), |only| vec![Some(only)]);
        let pairs = types
            .iter()
            .flat_map(|device_type| sites.iter().map(move |site| (*device_type, *site)));
        for (device_type, site) in pairs.take(PAIRS_MAX) {
            let said = Attributes {
                device_type: device_type.cloned(),
                site: site.cloned(),
                ..Attributes::default()
            };
            if let Err(misfit) = self.wanted(&said) {
                let any = |word: Option<&String>| word.map_or("*", String::as_str).to_owned();
                let whom = format!("type {}, site {}", any(device_type), any(site));
                return Err((whom, misfit));
            }
        }
        Ok(())
    }

    /// The types or sites that any configuration names, and none.
    fn named(&self, part: impl Fn(&Reach) -> &Option<String>) -> Vec<Option<&String>> {
        let mut named: Vec<_> = self
            .reaches
            .iter()
            .map(|(reach, _)| part(reach).as_ref())
            .collect();
        named.push(None);
        named.sort_unstable();
        named.dedup();
        named
    }
}

/// Whom the configurations of a device may be for, the most general first.
fn reaches(device_type: Option<&str>, site: Option<&str>) -> Vec<Reach> {
    let (device_type, site) = (device_type.map(str::to_owned), site.map(str::to_owned));
    let mut reaches = vec![(None, None)];
    if device_type.is_some() {
        reaches.push((device_type.clone(), None));
    }
    if site.is_some() {
        reaches.push((None, site.clone()));
        if device_type.is_some() {
            reaches.push((device_type, site));
        }
    }
    reaches
}
