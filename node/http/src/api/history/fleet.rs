//! Selects the devices of a fleet-wide chart or export.
//!
//! An ID can have values without a record: a gateway has published for it, or its device is deleted.
//! As in alert rules, such an ID counts as a device without attributes. No device scope includes it.

use std::collections::VecDeque;

use futures_util::future::join_all;
use umbel_actors::Filter;
use umbel_core::{
    device::{DeviceRecord, Kind, Presence},
    ids::DeviceId,
    query::{Field, FieldValues, Query, QueryableDevice, Value},
    time::Timestamp,
};
use umbel_history::{Target, TimeRange};
use umbel_services::{
    Services,
    access::Scope,
    history::{Gaps, StoredDevices},
};

use super::targets::{DevicePager, targets};
use crate::{limits::PAGE_MAX, problem::Problem};

const LOOKUP_CONCURRENCY: usize = 32;

/// Merges the matching devices of the registry with the unregistered IDs in history, in ID order.
pub(super) struct TargetPager {
    registry: DevicePager,
    registered: VecDeque<Target>,
    /// `None` if no unregistered ID can match.
    history: Option<StoredDevices>,
    next_stored: Option<DeviceId>,
}

impl TargetPager {
    pub(super) fn new(
        services: &Services,
        registry: DevicePager,
        scope: &Scope,
        range: TimeRange,
    ) -> Self {
        let needs_history = scope.is_unrestricted() && can_match_unregistered(registry.filter());
        Self {
            registry,
            registered: VecDeque::new(),
            history: needs_history.then(|| StoredDevices::new(services, range)),
            next_stored: None,
        }
    }

    pub(super) async fn next(
        &mut self,
        services: &Services,
        scope: &Scope,
        gaps: &mut Gaps,
    ) -> Result<Option<Vec<Target>>, Problem> {
        loop {
            let mut page = Vec::new();
            let mut unlisted = Vec::new();
            while page.len() + unlisted.len() < PAGE_MAX {
                self.refill(services, scope, gaps).await?;
                let first = self.registered.front().map(|target| target.device.as_str());
                if let Some(id) = self
                    .next_stored
                    .take_if(|id| first.is_none_or(|first| id.as_str() < first))
                {
                    unlisted.push(id);
                } else if let Some(target) = self.registered.pop_front() {
                    self.next_stored.take_if(|id| id.as_str() == target.device);
                    page.push(target);
                } else {
                    break;
                }
            }
            if page.is_empty() && unlisted.is_empty() {
                return Ok(None);
            }

            let query = self.registry.filter().query.as_ref();
            let unregistered = select_unregistered(services, query, unlisted).await?;
            page.extend(unregistered.into_iter().map(|id| Target {
                device: id.into(),
                since: Timestamp::default(),
            }));
            if !page.is_empty() {
                page.sort_by(|one, other| one.device.cmp(&other.device));
                return Ok(Some(page));
            }
        }
    }

    async fn refill(
        &mut self,
        services: &Services,
        scope: &Scope,
        gaps: &mut Gaps,
    ) -> Result<(), Problem> {
        if self.registered.is_empty()
            && let Some(devices) = self.registry.next(services, scope).await?
        {
            self.registered = targets(&devices, scope).into();
        }
        if self.next_stored.is_none()
            && let Some(history) = &mut self.history
        {
            self.next_stored = history.next(services, gaps).await?;
        }
        Ok(())
    }
}

fn can_match_unregistered(filter: &Filter) -> bool {
    let places = [&filter.device_type, &filter.site, &filter.region];
    places.iter().all(|value| value.is_none())
        && filter.tags.is_empty()
        && (filter.presences.is_empty() || filter.presences.contains(&Presence::Never))
        && filter
            .query
            .as_ref()
            .is_none_or(|query| !query.excludes(&Unregistered(None)))
}

/// Selects among the IDs that the registry has not listed for `query`.
async fn select_unregistered(
    services: &Services,
    query: Option<&Query>,
    mut ids: Vec<DeviceId>,
) -> Result<Vec<DeviceId>, Problem> {
    ids.retain(|id| query.is_none_or(|query| query.matches(&Unregistered(Some(id.as_str())))));

    // The registry also omits the devices that a filter such as `NOT site:hq` excludes.
    let mut selected = Vec::new();
    for batch in ids.chunks(LOOKUP_CONCURRENCY) {
        let lookups: Vec<_> = batch.iter().map(|id| services.devices.get(id)).collect();
        let records = join_all(lookups).await;
        for (id, record) in batch.iter().zip(records) {
            if record?.is_none() {
                selected.push(id.clone());
            }
        }
    }
    Ok(selected)
}

/// The fields of an ID without a record. `None` stands for any such ID.
struct Unregistered<'a>(Option<&'a str>);

impl FieldValues for Unregistered<'_> {
    fn any(&self, field: &Field, passes: &mut dyn FnMut(Value<'_>) -> bool) -> Option<bool> {
        let id = match self.0 {
            Some(id) => id,
            None if matches!(field, Field::Id | Field::Any) => return None,
            None => "",
        };
        let record = &DeviceRecord::new(Kind::Device, Timestamp::default());
        let device = QueryableDevice {
            id,
            record,
            flapping: false,
        };
        device.any(field, passes)
    }
}
