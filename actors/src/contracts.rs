//! This node's copy of the shadow contracts in the catalog.

use std::sync::Arc;

use umbel_core::{
    catalog::Resources,
    contracts::{Contract, Contracts},
    device::DeviceRecord,
    ids::{ClientId, DeviceId},
    shadow::{Limits, Section, Shadow, ShadowError, ShadowKind},
};

use crate::{fleet::LocalFleet, model::Refused, router::FleetRouter, shard::Shard};

impl LocalFleet {
    /// Adopts the contracts of the device types that `read_resources` returns.
    pub fn reload_contracts(&self, read_resources: impl Fn() -> Resources) {
        let contracts = &self.common.contracts;
        loop {
            // A concurrent call may have read a newer catalog. The swap then fails, and the loop reads again.
            let current = contracts.load_full();
            let Some(next) = current.updated(read_resources()) else {
                return;
            };

            drop(contracts.compare_and_swap(&current, Arc::new(next)));
            if !current.is_empty() {
                // The replaced contracts may have rejected configurations.
                self.common.configurations.rescan();
            }
        }
    }

    pub fn contracts(&self) -> Arc<Contracts> {
        self.common.contracts.load_full()
    }

    pub fn contract(&self, record: &DeviceRecord, kind: &ShadowKind) -> Option<Arc<Contract>> {
        self.common.contracts.load().get(record, kind)
    }

    /// Predicts whether the schema of the device's type accepts a change.
    pub fn check_contract(
        &self,
        record: &DeviceRecord,
        kind: &ShadowKind,
        before: &Shadow,
        after: &Shadow,
    ) -> Result<(), ShadowError> {
        let desired_values = |shadow: &Shadow| shadow.desired().map_or_default(Section::values);
        let is_configuration = self
            .common
            .config
            .rules
            .configuration
            .is_config_shadow(kind);
        let violation = self
            .contract(record, kind)
            .filter(|contract| !contract.only_warns)
            .and_then(|contract| {
                contract.validate_change(
                    desired_values(before),
                    desired_values(after),
                    || before.reported().map_or_default(Section::values),
                    is_configuration,
                )
            });

        violation.map_or(Ok(()), |violation| {
            Err(ShadowError::violates_schema(
                &violation.pointer,
                &violation.detail,
            ))
        })
    }

    pub fn shadow_limits(&self) -> Limits {
        self.common.config.rules.shadow_limits
    }

    pub fn named_shadows_max(&self) -> usize {
        self.common.config.named_shadows_max
    }
}

impl FleetRouter {
    /// Whether the MQTT messages of a shadow have no `metadata`.
    pub async fn omits_metadata(
        &self,
        device: &DeviceId,
        kind: &ShadowKind,
    ) -> Result<bool, Refused> {
        if self.local().common.contracts.load().is_empty() {
            return Ok(false);
        }
        let view = Box::pin(self.device(device)).await?;
        let contract = view.and_then(|view| self.local().contract(&view.record, kind));
        Ok(contract.is_some_and(|contract| contract.omits_metadata))
    }
}

impl Shard {
    /// Returns the settings for responses that bypass the state machine.
    pub(crate) fn shadow_limits(
        &self,
        client: &ClientId,
        kind: &ShadowKind,
    ) -> Result<Limits, Refused> {
        let mut limits = self.common.config.rules.shadow_limits;
        let contracts = self.common.contracts.load();
        if !contracts.is_empty()
            && let Some(record) = self.load_device(client)?
            && let Some(contract) = contracts.get(&record, kind)
        {
            limits.omits_metadata = contract.omits_metadata;
        }
        Ok(limits)
    }
}
