//! Shadow contracts: the rules that a device type declares for the shadows of its devices.

mod configuration;
mod enforcement;
mod fields;
pub(crate) mod spec;

use std::{collections::BTreeMap, sync::Arc};

pub use self::{
    enforcement::{ShadowWrite, Verdict, Violation},
    fields::{FieldKind, FieldSource, TypeField},
};
use crate::{
    device::DeviceRecord,
    json::{Json, JsonObject, apply_merge_patch},
    resource::{Resources, Spec},
    shadow::ShadowKind,
    shared_map::SharedMap,
};

/// The default restricts nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Contract {
    /// The JSON Schema of `desired`.
    pub schema: Option<Json>,
    /// An update that violates the schema is accepted.
    pub only_warns: bool,
    /// Only the device may change `reported`.
    pub reserves_reported: bool,
    /// MQTT messages have no `metadata`.
    pub omits_metadata: bool,
}

type ByShadow = BTreeMap<ShadowKind, Arc<Contract>>;

/// The contracts of all device types.
#[derive(Clone, Debug, Default)]
pub struct Contracts {
    types: Resources,
    /// Omits the types that declare nothing.
    by_type: SharedMap<String, Arc<ByShadow>>,
}

impl Contracts {
    /// Parses the changed types. Returns `None` if there are none.
    #[must_use]
    pub fn updated(&self, types: Resources) -> Option<Self> {
        let changed = types.changed_since(&self.types);
        if changed.is_empty() {
            return None;
        }

        let mut by_type = self.by_type.clone();
        for name in changed {
            let contracts = types
                .get(&name)
                .and_then(|resource| spec::read(&Spec::new(&resource.fields())).ok())
                .filter(|contracts| !contracts.is_empty());
            by_type.set(&name.as_str().to_owned(), contracts.map(Arc::new));
        }
        Some(Self { types, by_type })
    }

    pub fn is_empty(&self) -> bool {
        self.by_type.is_empty()
    }

    pub fn get(&self, record: &DeviceRecord, kind: &ShadowKind) -> Option<Arc<Contract>> {
        let device_type = record.attributes.device_type.as_ref()?;
        self.by_type.get(device_type)?.get(kind).cloned()
    }

    /// Predicts why a device type rejects a patch of `desired`, without knowing a device's shadow.
    pub fn check_patch(
        &self,
        device_type: &str,
        kind: &ShadowKind,
        patch: &JsonObject,
    ) -> Option<Violation> {
        let contracts = self.by_type.get(&device_type.to_owned())?;
        let contract = contracts
            .get(kind)
            .filter(|contract| !contract.only_warns)?;
        let desired = apply_merge_patch(&JsonObject::default(), patch);
        contract.validate(JsonObject::default(), desired, false)
    }
}
