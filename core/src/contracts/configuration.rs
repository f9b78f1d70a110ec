//! Finds the versions of a configuration that a device type's schema would keep from its devices.

use std::sync::Arc;

use super::{Contract, Contracts, Violation};
use crate::{
    configurations::{ConfigPlan, Configuration, PIN_ATTRIBUTE},
    device::Attributes,
    ids::Name,
    json::{Json, JsonObject},
    resource::InvalidField,
    shadow::ShadowKind,
};

/// Pairs of type and version that one change validates. The delivery validates the others.
const PAIRS_MAX: usize = 256;

impl Contracts {
    /// Validates each version of `configuration`, merged with the other configurations in `plan`.
    pub fn check_configuration(
        &self,
        plan: &ConfigPlan,
        name: &Name,
        configuration: &Configuration,
    ) -> Result<(), InvalidField> {
        let Some(shadow) = plan.delivery().shadow.clone().map(ShadowKind::Named) else {
            return Ok(());
        };

        let enforced_contracts = self.by_type.iter().filter_map(|(device_type, contracts)| {
            let contract = contracts.get(&shadow)?;
            let matches_type = configuration
                .device_type
                .as_ref()
                .is_none_or(|target_type| target_type == device_type);
            (matches_type && !contract.only_warns).then_some((device_type, contract))
        });
        let contract_versions = enforced_contracts.flat_map(|target| {
            configuration
                .versions
                .iter()
                .rev()
                .map(move |version| (target, version))
        });

        for ((device_type, contract), (version, body)) in contract_versions.take(PAIRS_MAX) {
            let attributes = Attributes {
                device_type: Some(device_type.clone()),
                site: configuration.site.clone(),
                free_form: [(PIN_ATTRIBUTE.to_owned(), format!("{name}/{version}"))].into(),
                ..Attributes::default()
            };
            if let Ok(Some(merged)) = plan.resolve(&attributes)
                && let Some(Violation { pointer, detail }) =
                    validate_layer(contract, merged.body, body)
            {
                return Err(InvalidField::new(
                    format!("/spec/versions/{version}{pointer}"),
                    format!("violates the schema of the device type `{device_type}`: {detail}"),
                ));
            }
        }
        Ok(())
    }
}

fn validate_layer(
    contract: &Contract,
    merged: JsonObject,
    layer: &JsonObject,
) -> Option<Violation> {
    contract.validate(without_values(&merged, layer), merged, true)
}

/// Keeps emptied objects, because a more specific layer may add their required fields.
fn without_values(merged: &JsonObject, layer: &JsonObject) -> JsonObject {
    let fields = merged.iter().filter_map(|(name, value)| {
        let remaining_value = match (value, layer.get(name)) {
            (Json::Object(merged), Some(Json::Object(layer))) => {
                Json::Object(without_values(merged, layer))
            },
            (_, layer_value) if layer_value == Some(value) => return None,
            _ => value.clone(),
        };
        Some((Arc::clone(name), remaining_value))
    });
    fields.collect()
}
