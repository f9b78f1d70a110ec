//! Device type resources. A device may also have a type that is not defined here.

use std::{collections::BTreeMap, time::Duration};

use super::spec::check_description_and_tags;
use crate::{
    contracts::{self, FieldKind, FieldSource, TypeField},
    ids::Name,
    resource::{Catalog, InvalidField, Kind, Resource, Spec},
    streams::{STATES_MAX, StateKind, StatesByType, is_metric_name, read_metric_names},
};

/// Maximum number of searchable attributes, as in AWS.
const SEARCHABLE_MAX: usize = 3;
/// Maximum names in each list of a view.
const VIEW_NAMES_MAX: usize = 16;

/// The parsed spec of a device type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeviceType {
    /// The type must not be assigned to more devices.
    pub is_deprecated: bool,
    /// The longest time for which a healthy device is offline.
    pub sleeps_for: Option<Duration>,
}

impl DeviceType {
    pub fn from_resource(resource: &Resource) -> Self {
        read(&Spec::new(&resource.fields())).unwrap_or_default()
    }
}

impl Catalog {
    /// Returns the telemetry fields of each type that describes its telemetry.
    pub(crate) fn telemetry_fields(&self) -> impl Iterator<Item = (&Name, Vec<TypeField>)> {
        let types = self.list(Kind::Type, None);
        let types = types.filter(|(_, resource)| resource.spec.contains("telemetry"));
        types.map(|(name, resource)| {
            let mut fields = TypeField::list(&resource.fields());
            fields.retain(|field| field.source == FieldSource::Telemetry);
            (name, fields)
        })
    }

    /// Returns the names of the states, by the type that declares them.
    pub(crate) fn states_by_type(&self) -> StatesByType {
        let types = self.telemetry_fields();
        let types = types.map(|(name, fields)| (name.as_str().to_owned(), state_kinds(fields)));
        types.filter(|(_, states)| !states.is_empty()).collect()
    }

    /// Returns the types that have `sleeps_for`.
    pub fn sleeping_types(&self) -> Vec<(Name, Duration)> {
        self.list(Kind::Type, None)
            .filter(|(_, resource)| resource.spec.contains("sleeps_for"))
            .filter_map(|(name, resource)| {
                Some((
                    name.clone(),
                    DeviceType::from_resource(resource).sleeps_for?,
                ))
            })
            .collect()
    }
}

pub(crate) fn check(spec: &Spec<'_>) -> Result<(), InvalidField> {
    read(spec)?;
    check_telemetry(spec)?;
    if let Some(view) = spec.object("view")? {
        check_view(&view)?;
    }
    contracts::spec::read(spec).map(drop)
}

fn state_kinds(fields: Vec<TypeField>) -> BTreeMap<String, StateKind> {
    let states = fields
        .into_iter()
        .filter(|field| field.is_state() && is_metric_name(&field.name));
    let with_kind = |field: TypeField| {
        let kind = if field.kind == FieldKind::Boolean {
            StateKind::Boolean
        } else {
            StateKind::Any
        };
        (field.name, kind)
    };
    states.map(with_kind).collect()
}

fn check_telemetry(spec: &Spec<'_>) -> Result<(), InvalidField> {
    contracts::spec::read_schema(spec, "telemetry")?;
    let state_count = state_kinds(TypeField::list(spec.fields())).len();
    if state_count > STATES_MAX {
        let detail = format!(
            "has {state_count} boolean and text fields, but a device can store at most {STATES_MAX}: remove some"
        );
        return Err(spec.error("telemetry", detail));
    }
    Ok(())
}

fn check_view(view: &Spec<'_>) -> Result<(), InvalidField> {
    view.deny_unknown_fields(&["metrics", "states", "desired", "marks", "range"])?;
    for field in ["metrics", "states", "desired"] {
        read_metric_names(view, field, VIEW_NAMES_MAX)?;
    }
    if !view.list("marks", VIEW_NAMES_MAX)?.is_empty() {
        view.check_keywords("marks", &["connects", "alerts", "updates"])?;
    }
    view.duration("range").map(drop)
}

fn read(spec: &Spec<'_>) -> Result<DeviceType, InvalidField> {
    spec.deny_unknown_fields(&[
        "description",
        "searchable",
        "deprecated",
        "tags",
        "shadows",
        "sleeps_for",
        "telemetry",
        "view",
    ])?;
    check_description_and_tags(spec)?;
    spec.names("searchable", SEARCHABLE_MAX)?;
    Ok(DeviceType {
        is_deprecated: spec.flag("deprecated")?,
        sleeps_for: spec.duration("sleeps_for")?,
    })
}
