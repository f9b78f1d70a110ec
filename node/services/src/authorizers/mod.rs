//! Authentication by external services. A client whose authorizer does not decide must retry.

mod attempt;
mod endpoint;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;
use umbel_actors::{
    ports::Clock,
    tasks::{Next, Task, TaskHandle},
};
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    authorizers::{Authorizer, Dialect},
    catalog::{self, Catalog, Change, ChangeError, Kind, Resource},
    ids::{ClientId, Name},
    policy::Policy,
    time::Timestamp,
};
use umbel_mqtt::{authenticate::AuthError, broker::Broker};

pub(crate) use self::attempt::Attempt;
use self::endpoint::Endpoint;
use crate::{Services, catalog::secrets::decrypt_secrets};

const DECISIONS: &str = "umbel_authorizer_decisions_total";
const PRINCIPAL_PREFIX: &str = "authorizer:";
const REFRESH_PERIOD: Duration = Duration::from_secs(5);
const REFRESH_CONCURRENCY: usize = 16;
/// A connect takes less time, so an older lease without a connection is unused.
const CONNECT_TIME_MAX: Duration = Duration::from_mins(1);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// An accepted client.
#[derive(Clone)]
pub(crate) struct Grant {
    pub(crate) principal: String,
    pub(crate) policy: Option<Policy>,
    pub(crate) is_device: bool,
    pub(crate) until: Option<Timestamp>,
    authorizer: (Name, u64),
    refresh_after: Option<Duration>,
}

/// The grant of an open connection.
struct Lease {
    grant: Grant,
    since: Instant,
    /// Kept only if the grant has to be refreshed.
    attempt: Option<Arc<Attempt>>,
}

struct Entry {
    resource: Arc<Resource>,
    /// The later revision of the authorizer and its policy.
    revision: u64,
    policy: Option<Policy>,
    /// Created at first use, because the key of its secret can arrive after the resource.
    endpoint: OnceLock<Endpoint>,
    last_warning: Mutex<Option<Instant>>,
}

pub struct Authorizers {
    entries: RwLock<BTreeMap<Name, Arc<Entry>>>,
    /// By client ID and principal.
    leases: Mutex<HashMap<(ClientId, String), Lease>>,
    store: OnceLock<Arc<CatalogStore>>,
    clock: Arc<dyn Clock>,
}

impl Authorizers {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            entries: RwLock::default(),
            leases: Mutex::default(),
            store: OnceLock::new(),
            clock,
        }
    }

    /// Returns `true` if an authorizer changed. Its clients must then authenticate again.
    pub(crate) fn apply_catalog(&self, catalog: &Catalog) -> bool {
        let mut entries = self.entries.write();
        let mut before = std::mem::take(&mut *entries);
        for (name, resource) in catalog.list(Kind::Authorizer, None) {
            let Some(definition) =
                Authorizer::from_resource(resource).filter(|one| !one.is_disabled)
            else {
                continue;
            };
            let policy = definition
                .policy
                .and_then(|name| catalog.get(Kind::Policy, &name));
            let revision = policy
                .map_or(0, |policy| policy.revision)
                .max(resource.revision);
            let is_same = before
                .get(name)
                .is_some_and(|entry| entry.revision == revision);
            let entry = is_same
                .then(|| before.remove(name))
                .flatten()
                .unwrap_or_else(|| {
                    Arc::new(Entry {
                        resource: Arc::clone(resource),
                        revision,
                        policy: policy.map(|policy| {
                            Policy::parse(&Kind::Policy.redact(&policy.spec))
                                .unwrap_or_else(|_invalid| Policy::deny_all())
                        }),
                        endpoint: OnceLock::new(),
                        last_warning: Mutex::default(),
                    })
                });
            entries.insert(name.clone(), entry);
        }
        !before.is_empty()
    }

    fn endpoint<'a>(&self, name: &Name, entry: &'a Entry) -> Result<&'a Endpoint, String> {
        if let Some(endpoint) = entry.endpoint.get() {
            return Ok(endpoint);
        }
        let store = self.store.get().ok_or("the node is starting")?;
        let resource = decrypt_secrets(store.as_ref(), Kind::Authorizer, name, &entry.resource)
            .map_err(|error| error.to_string())?;
        let endpoint =
            Endpoint::new(Authorizer::from_resource(&resource).ok_or("the spec is invalid")?)
                .map_err(|error| error.detail)?;
        Ok(entry.endpoint.get_or_init(|| endpoint))
    }

    /// Calls the AWS-style authorizer that the client names, or else `default`.
    pub(crate) async fn authorize(
        &self,
        attempt: &Attempt,
        default: Option<&Name>,
    ) -> Result<Grant, AuthError> {
        let chosen = attempt.parameter("x-amz-customauthorizer-name");
        let name = chosen
            .as_ref()
            .map_or_else(|| default.cloned(), |name| Name::parse(name).ok())
            .ok_or(AuthError::NotAuthorized)?;
        let entry = self
            .entries
            .read()
            .get(&name)
            .cloned()
            .ok_or(AuthError::NotAuthorized)?;
        let count = |outcome| {
            metrics::counter!(DECISIONS, "authorizer" => name.to_string(), "outcome" => outcome)
                .increment(1);
        };
        let failed = |error: String| {
            count("failed");
            let mut last = entry.last_warning.lock();
            if last.is_none_or(|at| at.elapsed() > LOG_INTERVAL) {
                *last = Some(Instant::now());
                tracing::warn!(authorizer = %name, error, "the authorizer did not decide, so its clients must retry");
            }
            AuthError::Busy
        };
        let endpoint = self.endpoint(&name, &entry).map_err(failed)?;
        if chosen.is_some() && endpoint.definition.dialect != Dialect::Aws {
            return Err(AuthError::NotAuthorized);
        }
        let now = self.clock.wall();
        let decision = endpoint.decide(attempt, now).await.map_err(failed)?;
        let decision = decision.filter(|one| one.until.is_none_or(|until| now < until));
        count(if decision.is_some() {
            "allowed"
        } else {
            "denied"
        });
        let decision = decision.ok_or(AuthError::BadCredentials)?;
        Ok(Grant {
            principal: format!("{PRINCIPAL_PREFIX}{name}/{}", decision.principal),
            policy: decision.policy.or_else(|| entry.policy.clone()),
            is_device: endpoint.definition.is_for_devices,
            until: decision.until,
            authorizer: (name, entry.revision),
            refresh_after: decision.refresh_after,
        })
    }

    pub(crate) fn remember(&self, client: &ClientId, grant: Grant, attempt: Attempt) {
        let (key, attempt) = (
            (client.clone(), grant.principal.clone()),
            grant.refresh_after.map(|_| Arc::new(attempt)),
        );
        self.leases.lock().insert(
            key,
            Lease {
                grant,
                since: Instant::now(),
                attempt,
            },
        );
    }

    /// Returns the grant of an open connection, unless a refresh or a change of the authorizer has ended it.
    pub(crate) fn current(&self, client: &ClientId, principal: &str) -> Option<Grant> {
        let grant = self
            .leases
            .lock()
            .get(&(client.clone(), principal.to_owned()))?
            .grant
            .clone();
        let (name, revision) = &grant.authorizer;
        (self.entries.read().get(name)?.revision == *revision).then_some(grant)
    }

    async fn refresh(&self, broker: &Broker) {
        if self.leases.lock().is_empty() {
            return;
        }
        let connected: HashSet<_> = broker
            .clients_of_principals(&|principal| principal.starts_with(PRINCIPAL_PREFIX))
            .into_iter()
            .collect();
        let mut due = Vec::new();
        self.leases.lock().retain(|key, lease| {
            let (is_connected, age) = (connected.contains(&key.0), lease.since.elapsed());
            if let Some(attempt) = &lease.attempt
                && is_connected
                && lease.grant.refresh_after <= Some(age)
            {
                due.push(self.renew(
                    key.clone(),
                    lease.grant.authorizer.0.clone(),
                    Arc::clone(attempt),
                ));
            }
            is_connected || age < CONNECT_TIME_MAX
        });
        // The rest stays due for the next round, so that a slow authorizer does not delay the finished renewals.
        let deadline = tokio::time::sleep(REFRESH_PERIOD);
        let renewed: HashSet<_> = stream::iter(due)
            .take_until(deadline)
            .buffer_unordered(REFRESH_CONCURRENCY)
            .collect()
            .await;
        if !renewed.is_empty() {
            broker.reauthorize(&|principal| renewed.contains(principal));
        }
    }

    /// Returns the principal whose connections must be reauthorized.
    async fn renew(
        &self,
        key: (ClientId, String),
        authorizer: Name,
        attempt: Arc<Attempt>,
    ) -> String {
        let renewed = self.authorize(&attempt, Some(&authorizer)).await;
        let mut leases = self.leases.lock();
        // The client may have reconnected meanwhile.
        if let Some(lease) = leases.get_mut(&key)
            && lease
                .attempt
                .as_ref()
                .is_some_and(|own| Arc::ptr_eq(own, &attempt))
        {
            match renewed {
                Ok(grant) => (lease.grant, lease.since) = (grant, Instant::now()),
                Err(_) => drop(leases.remove(&key)),
            }
        }
        key.1
    }
}

/// Starts the task that refreshes the grants of open connections.
pub fn start(services: &Services) -> TaskHandle {
    metrics::describe_counter!(
        DECISIONS,
        "Clients checked by an authorizer, by authorizer and outcome (allowed, denied, failed)"
    );
    services
        .identity
        .authorizers()
        .store
        .get_or_init(|| Arc::clone(&services.catalog.store));
    let state = (Arc::clone(&services.identity), Arc::clone(&services.broker));
    Task::new("authorizer_refresh")
        .every(REFRESH_PERIOD)
        .spawn(state, |(identity, broker)| {
            Box::pin(async {
                identity.authorizers().refresh(broker).await;
                Ok(Next::Scheduled)
            })
        })
}

/// Validates the URL, the CA and the keys of an authorizer.
pub(crate) fn check(catalog: &Catalog, change: &Change) -> Result<(), ChangeError> {
    if let catalog::Decision::Put(resource) =
        catalog::decide(catalog, change, 0, Timestamp::default())?
        && let Some(definition) = Authorizer::from_resource(&resource)
    {
        Endpoint::new(definition).map_err(ChangeError::Invalid)?;
    }
    Ok(())
}
