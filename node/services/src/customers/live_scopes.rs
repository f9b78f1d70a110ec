//! The devices of the end users who have a connection or an event stream on this node.
//!
//! A query lists an end user's devices once. After that, [`recheck`](mod@super::recheck) applies each
//! announced change of a record, so that no message needs a lookup.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use thiserror::Error;
use tokio::{sync::mpsc, time::Instant};
use umbel_actors::{AccessChange, DeviceView, Filter, FleetRouter, Refused};
use umbel_core::{
    access::{Area, Permissions, Verb},
    device::CustomerId,
    ids::DeviceId,
    policy::{DeviceGrant, EndUserPolicy},
    query::QueryableDevice,
};

use umbel_mqtt::{authenticate::Authenticator as _, broker::CatalogLease as _};

use crate::{access::query_subject, feed::FeedItem, identity::AccessControl};

/// Each device costs memory and up to four routes for each filter.
const DEVICES_MAX: usize = 1_000;
/// Longer than a connect, and spares an app that reconnects the query.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);
/// The key of the scopes that a device can enter without naming the customer.
const ANY_DEVICE: &str = "";

#[derive(Debug, Error)]
pub(crate) enum LoadError {
    #[error(transparent)]
    Unavailable(#[from] Refused),
    #[error("live updates are limited to end users with at most {DEVICES_MAX} devices")]
    TooManyDevices,
}

/// A customer can have several, with different roles.
pub(super) type ScopeId = (CustomerId, u64);

pub(super) struct LiveScope {
    permissions: Arc<Permissions>,
    pub(super) policy: Arc<EndUserPolicy>,
    is_loaded: bool,
    used_at: Instant,
    /// Of its MQTT connections.
    principals: BTreeSet<String>,
    pub(super) streams: Vec<mpsc::Sender<FeedItem>>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) scopes: BTreeMap<ScopeId, LiveScope>,
    /// Scopes by each of their device IDs.
    holders: Postings,
    /// Scopes by the text that a device must have to enter them.
    candidates: Postings,
    /// The latest read of each device that is being rechecked. An earlier read may be outdated.
    reads: BTreeMap<DeviceId, u64>,
    next_number: u64,
    /// A task passes the node's events on to the streams.
    pub(super) is_dispatching: bool,
}

#[derive(Default)]
struct Postings(BTreeMap<Box<str>, BTreeSet<ScopeId>>);

#[derive(Default)]
pub(crate) struct LiveScopes {
    pub(super) state: Mutex<State>,
}

impl LiveScopes {
    /// Returns `None` unless these permissions are loaded.
    pub(crate) fn policy(&self, permissions: &Permissions) -> Option<Arc<EndUserPolicy>> {
        let state = self.state.lock();
        let scope = state.scopes.get(&state.find(permissions)?)?;
        scope.is_loaded.then(|| Arc::clone(&scope.policy))
    }

    /// `principal` names the MQTT connections to reauthorize after a change.
    pub(crate) async fn load(
        &self,
        access: &AccessControl,
        permissions: &Arc<Permissions>,
        principal: Option<&str>,
    ) -> Result<ScopeId, LoadError> {
        let router = access.router()?;
        let period = access.period().ok_or(Refused::Unavailable)?;

        // Register first, so that a device that enters the scope during the query is not missed.
        let (id, is_loaded) = self
            .state
            .lock()
            .register(&router, permissions, principal, period)
            .ok_or(Refused::Unavailable)?;
        if is_loaded {
            return Ok(id);
        }

        let change_count = access.change_count();
        let devices = list_devices(&router, permissions).await?;

        let mut state = self.state.lock();
        for device in &devices {
            if let Some(device_id) = device.id.as_device() {
                state.update(&id, &device_id, Some(device));
            }
        }
        let scope = state.scopes.get_mut(&id).ok_or(Refused::Unavailable)?;
        scope.is_loaded = true;
        let is_outdated = access.period() != Some(scope.policy.lease_period);
        drop(state);

        if is_outdated {
            access.lapse_signal().notify_one();
        }
        if access.change_count() != change_count {
            // One of them may have left the scope since the query.
            for device in devices.iter().filter_map(|device| device.id.as_device()) {
                access.recheck_later(AccessChange::Device(device));
            }
        }
        Ok(id)
    }
}

async fn list_devices(
    router: &FleetRouter,
    permissions: &Permissions,
) -> Result<Vec<DeviceView>, LoadError> {
    let mut devices = Vec::new();
    let Some(query) = permissions.end_user_devices() else {
        return Ok(devices);
    };
    let filter = Filter::default().within_scope(&query);

    let mut after = None;
    loop {
        let page = router.devices(filter.clone(), after, DEVICES_MAX).await?;
        devices.extend(page.devices);
        if devices.len() > DEVICES_MAX {
            return Err(LoadError::TooManyDevices);
        }
        after = page.next;
        if after.is_none() {
            return Ok(devices);
        }
    }
}

impl State {
    fn find(&self, permissions: &Permissions) -> Option<ScopeId> {
        let customer = &permissions.end_user()?.id;
        let mut scopes = self
            .scopes
            .range((customer.clone(), 0)..=(customer.clone(), u64::MAX));
        let (id, _) = scopes.find(|(_, scope)| *scope.permissions == *permissions)?;
        Some(id.clone())
    }

    /// Returns the scope, and whether it is loaded.
    fn register(
        &mut self,
        router: &FleetRouter,
        permissions: &Arc<Permissions>,
        principal: Option<&str>,
        lease_period: u64,
    ) -> Option<(ScopeId, bool)> {
        let customer = &permissions.end_user()?.id;
        self.next_number += 1;
        let id = self
            .find(permissions)
            .unwrap_or_else(|| (customer.clone(), self.next_number));

        let scope = self.scopes.entry(id.clone()).or_insert_with(|| {
            self.candidates.insert(entry_key(permissions), &id);
            let configurations = router.local().configurations();
            LiveScope {
                permissions: Arc::clone(permissions),
                policy: Arc::new(EndUserPolicy {
                    customer: customer.clone(),
                    config_shadow: configurations.delivery().shadow.clone(),
                    devices: BTreeMap::new(),
                    lease_period,
                }),
                is_loaded: false,
                used_at: Instant::now(),
                principals: BTreeSet::new(),
                streams: Vec::new(),
            }
        });
        scope.used_at = Instant::now();
        scope.principals.extend(principal.map(str::to_owned));
        Some((id, scope.is_loaded))
    }

    pub(super) fn holders_of(&self, device: &str) -> Vec<ScopeId> {
        self.holders.get(device).cloned().collect()
    }

    /// Returns the number of this read, or `None` if no scope needs it.
    pub(super) fn begin_read(&mut self, device: &DeviceId) -> Option<u64> {
        if self.scopes.is_empty() {
            return None;
        }
        self.next_number += 1;
        self.reads.insert(device.clone(), self.next_number);
        Some(self.next_number)
    }

    /// Returns the principals whose permissions have changed.
    pub(super) fn finish_read(
        &mut self,
        id: &DeviceId,
        read: u64,
        device: Option<&DeviceView>,
    ) -> BTreeSet<String> {
        let mut principals = BTreeSet::new();
        match self.reads.get(id) {
            Some(latest) if *latest == read => drop(self.reads.remove(id)),
            // The later read is still running, and will correct this one.
            Some(_) => {},
            None => return principals,
        }

        let subject = device.map(query_subject);
        let texts = subject
            .iter()
            .flat_map(QueryableDevice::texts)
            .chain([ANY_DEVICE]);
        let entering = texts.flat_map(|text| self.candidates.get(text));
        let scopes: BTreeSet<_> = entering
            .chain(self.holders.get(id.as_str()))
            .cloned()
            .collect();

        for scope_id in scopes {
            if self.update(&scope_id, id, device)
                && let Some(scope) = self.scopes.get_mut(&scope_id)
            {
                principals.extend(scope.principals.iter().cloned());
                // The notice makes the app list its devices again.
                scope.send(&FeedItem::Lagged { next: 0 });
                if scope.policy.devices.len() > DEVICES_MAX {
                    self.remove(&scope_id);
                }
            }
        }
        principals
    }

    /// Lists the loaded scopes of earlier lease periods, with their devices.
    pub(super) fn outdated(&self, period: u64) -> Vec<(ScopeId, Arc<EndUserPolicy>)> {
        let scopes = self
            .scopes
            .iter()
            .filter(|(_, scope)| scope.is_loaded && scope.policy.lease_period != period);
        scopes
            .map(|(id, scope)| (id.clone(), Arc::clone(&scope.policy)))
            .collect()
    }

    /// Resumes a scope whose devices were all read in this period. Returns its principals.
    pub(super) fn confirm(&mut self, id: &ScopeId, period: u64) -> BTreeSet<String> {
        let Some(scope) = self.scopes.get_mut(id) else {
            return BTreeSet::new();
        };
        Arc::make_mut(&mut scope.policy).lease_period = period;
        scope.send(&FeedItem::Lagged { next: 0 });
        scope.principals.clone()
    }

    /// Returns whether the grant has changed.
    fn update(&mut self, scope_id: &ScopeId, id: &DeviceId, device: Option<&DeviceView>) -> bool {
        let Some(scope) = self.scopes.get_mut(scope_id) else {
            return false;
        };
        let grant = device.and_then(|device| grant(&scope.permissions, device));
        if scope.policy.devices.get(id) == grant.as_ref() {
            return false;
        }

        let devices = &mut Arc::make_mut(&mut scope.policy).devices;
        if let Some(grant) = grant {
            devices.insert(id.clone(), grant);
            self.holders.insert(id.as_str(), scope_id);
        } else {
            devices.remove(id);
            self.holders.remove(id.as_str(), scope_id);
        }
        true
    }

    /// Ends the scope's streams. Returns the principals of its connections, which close when they are reauthorized.
    pub(super) fn remove(&mut self, id: &ScopeId) -> BTreeSet<String> {
        let Some(scope) = self.scopes.remove(id) else {
            return BTreeSet::new();
        };
        self.candidates.remove(entry_key(&scope.permissions), id);
        for device in scope.policy.devices.keys() {
            self.holders.remove(device.as_str(), id);
        }
        scope.principals
    }

    pub(super) fn remove_if_unused(&mut self, id: &ScopeId, is_connected: impl Fn(&str) -> bool) {
        let Some(scope) = self.scopes.get_mut(id) else {
            return;
        };
        scope.streams.retain(|stream| !stream.is_closed());
        if scope.streams.is_empty()
            && scope.used_at.elapsed() >= IDLE_TIMEOUT
            && !scope
                .principals
                .iter()
                .any(|principal| is_connected(principal))
        {
            self.remove(id);
        }
    }
}

impl LiveScope {
    /// Ends a stream whose reader is too slow. It learns of the gap when it reconnects.
    pub(super) fn send(&mut self, item: &FeedItem) {
        self.streams
            .retain(|stream| stream.try_send(item.clone()).is_ok());
    }
}

fn entry_key(permissions: &Permissions) -> &str {
    let customer = permissions.end_user().map(|end_user| end_user.id.as_str());
    let is_required = |text: &&str| {
        permissions
            .end_user_devices()
            .is_none_or(|query| query.requires_text(text))
    };
    customer.filter(is_required).unwrap_or(ANY_DEVICE)
}

fn grant(permissions: &Permissions, device: &DeviceView) -> Option<DeviceGrant> {
    let held_since = |area, verb| permissions.held_since(area, verb, query_subject(device));
    let status_since = held_since(Area::Devices, Verb::Read);
    let shadows_since = held_since(Area::Shadows, Verb::Read);
    let writes_since = held_since(Area::Shadows, Verb::Write);
    Some(DeviceGrant {
        reads_status: status_since.is_some(),
        reads_shadows: shadows_since.is_some(),
        writes_shadows: writes_since.is_some(),
        since: status_since.max(shadows_since).or(writes_since)?,
    })
}

impl Postings {
    fn get(&self, key: &str) -> impl Iterator<Item = &ScopeId> + use<'_> {
        self.0.get(key).into_iter().flatten()
    }

    fn insert(&mut self, key: &str, id: &ScopeId) {
        self.0.entry(key.into()).or_default().insert(id.clone());
    }

    fn remove(&mut self, key: &str, id: &ScopeId) {
        if let Some(ids) = self.0.get_mut(key) {
            ids.remove(id);
            if ids.is_empty() {
                self.0.remove(key);
            }
        }
    }
}
