//! Reads the `shadows` field of a device type.

use std::{collections::BTreeMap, sync::Arc};

use super::{ByShadow, Contract};
use crate::{
    configurations::schema,
    ids::ShadowName,
    json::Json,
    resource::{InvalidField, Spec},
    shadow::ShadowKind,
};

pub(crate) fn read(device_type: &Spec<'_>) -> Result<ByShadow, InvalidField> {
    let mut contracts = BTreeMap::new();
    let Some(shadows) = device_type.object("shadows")? else {
        return Ok(contracts);
    };

    for (name, _) in shadows.fields().iter() {
        let kind = match ShadowName::parse(name) {
            Ok(name) if name.as_str() == "$classic" => ShadowKind::Classic,
            Ok(name) => ShadowKind::Named(name),
            Err(error) => return Err(shadows.error(name, error.to_string())),
        };
        let contract = read_contract(&shadows.required(name, Spec::object)?)?;
        contracts.insert(kind, Arc::new(contract));
    }
    Ok(contracts)
}

fn read_contract(spec: &Spec<'_>) -> Result<Contract, InvalidField> {
    spec.deny_unknown_fields(&["desired", "validation", "reported_by", "metadata"])?;
    let desired = spec.object("desired")?;
    let desired = desired.map(|desired| Json::Object(desired.fields().clone()));
    if let Some(desired) = &desired {
        schema::check(desired, &spec.pointer("desired"))
            .map_err(|error| InvalidField::new(error.pointer, error.detail))?;
    }

    let only_warns = spec.choice("validation", &[("enforce", false), ("warn", true)])?;
    let reserves_reported = spec.choice("reported_by", &[("any", false), ("device", true)])?;
    Ok(Contract {
        schema: desired,
        only_warns: only_warns.unwrap_or_default(),
        reserves_reported: reserves_reported.unwrap_or_default(),
        omits_metadata: spec.fields().get("metadata").is_some() && !spec.flag("metadata")?,
    })
}
