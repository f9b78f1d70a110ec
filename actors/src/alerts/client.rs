//! The alerts of the cluster, wherever the first shard is owned, and the counts of all owners that rules are judged by.

use std::{collections::BTreeSet, sync::Arc};

use umbel_core::alerts::{Alert, Alerts, Delivery, Groups, Listing, NotAcknowledged, Probe};

use super::{
    owner::HOME,
    rpc::{
        AcknowledgeAlert, AlertPage, ListAlerts, ListDeliveries, RecordDelivery, SurveyDevices,
        TrackDevices,
    },
};
use crate::{model::Refused, router::FleetRouter};

/// The alerts of the whole cluster. Cheap to clone.
#[derive(Clone)]
pub struct AlertStore(FleetRouter);

impl FleetRouter {
    /// There are none before every member of the cluster knows them.
    pub fn alerts(&self) -> Result<AlertStore, Refused> {
        self.0.require::<ListAlerts>()?;
        Ok(AlertStore(self.clone()))
    }
}

impl AlertStore {
    /// Some alerts.
    pub async fn list(&self, listing: Listing) -> Result<AlertPage, Refused> {
        self.0.0.call(ListAlerts { listing }).await
    }

    /// Some deliveries, the newest first.
    pub async fn deliveries(&self, listing: Listing) -> Result<Vec<Delivery>, Refused> {
        self.0.0.call(ListDeliveries { listing }).await
    }

    /// Enters a delivery that has ended into the log, and gives it back with its number.
    pub async fn record(&self, delivery: Delivery) -> Result<Delivery, Refused> {
        let mut recorded = self.0.0.call(RecordDelivery { delivery }).await?;
        recorded.pop().ok_or(Refused::Unknown)
    }

    /// Somebody sees to an alert.
    pub async fn acknowledge(
        &self,
        alert: u64,
        by: String,
        comment: Option<String>,
    ) -> Result<Result<Box<Alert>, NotAcknowledged>, Refused> {
        self.0.0.call(AcknowledgeAlert { alert, by, comment }).await
    }

    /// Whether this node evaluates rules: the owner of the first shard does.
    pub fn is_evaluator(&self) -> bool {
        let home = self.0.local().numbered(HOME);
        home.is_some_and(|home| home.term().is_ok())
    }

    /// For the evaluator: changes the alerts. What comes back was committed.
    pub async fn update<T>(&self, change: impl FnOnce(&mut Alerts) -> T) -> Result<T, Refused> {
        self.0.local().with_alerts(change).await
    }

    /// For the evaluator: the counts of all owners, and how many shards nobody could count.
    pub async fn survey(
        &self,
        probe: &Probe,
        tracked: &BTreeSet<String>,
    ) -> Result<(Groups, usize), Refused> {
        let (inner, mut groups) = (&self.0.0, Groups::default());
        if !inner.supports::<TrackDevices>() {
            let request = |shards| SurveyDevices {
                shards,
                probe: probe.clone(),
            };
            let (parts, missing) = inner.gather(request).await?;
            for part in parts {
                groups += part;
            }
            return Ok((groups, missing.len()));
        }
        let request = |shards| TrackDevices {
            shards,
            probe: probe.clone(),
            tracked: tracked.clone(),
        };
        let (parts, missing) = inner.gather(request).await?;
        groups.tracked = Some(Arc::new(tracked.clone()));
        for (part, named) in parts {
            groups += Groups { named, ..part };
        }
        Ok((groups, missing.len()))
    }
}
