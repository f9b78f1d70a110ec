//! Authentication by external services. A client whose authorizer does not decide must retry.

mod attempt;
mod call_limiter;
mod decision_cache;
mod end_users;
mod endpoint;
mod key_cache;
mod leases;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::{Mutex, RwLock};
use ring::digest::{SHA256, digest};
use serde_json::Value;
use tokio::time::Instant;
use umbel_actors::{
    ports::Clock,
    tasks::{Next, Task, TaskHandle},
};
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    access::{EndUserRole, Permissions},
    authorizers::{Authorizer, Decision, Dialect},
    catalog::{self, Catalog, Change, ChangeError, Kind, Resource},
    ids::Name,
    json::truncate_for_display,
    policy::Policy,
    time::Timestamp,
};
use umbel_mqtt::{authenticate::AuthError, broker::Broker};

pub(crate) use self::attempt::Attempt;
pub use self::end_users::VerifiedJwt;
use self::{
    decision_cache::{CACHE_BYTES, CACHE_EVICTIONS, DecisionCache, RequestHash},
    endpoint::{DOWNLOAD_FAILURES, Endpoint},
    leases::{Lease, LeaseKey},
};
use crate::{Services, catalog::secrets::decrypt_secrets};

const DECISIONS: &str = "umbel_authorizer_decisions_total";
const PRINCIPAL_PREFIX: &str = "authorizer:";
const REFRESH_PERIOD: Duration = Duration::from_secs(5);
const REJECTION_CACHE_TIME: Duration = Duration::from_secs(5);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// An accepted client.
#[derive(Clone)]
pub(crate) struct Grant {
    pub(crate) principal: String,
    /// See [`Decision::subject`].
    pub(crate) subject: Option<String>,
    pub(crate) policy: Option<Policy>,
    /// Replaces `policy`.
    pub(crate) end_user: Option<Arc<Permissions>>,
    pub(crate) is_device: bool,
    pub(crate) has_group_allows: bool,
    pub(crate) is_aws: bool,
    pub(crate) expires_at: Option<Timestamp>,
    authorizer: Name,
    revision: u64,
    decision: Arc<Decision>,
}

/// Why a client is not accepted. The text is for operators, and contains no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Refusal {
    Rejected(String),
    /// The credentials were not checked, so the client must retry.
    Undecided(String),
}

type Outcome = Result<Arc<Decision>, Refusal>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Authenticate,
    Refresh,
}

struct Entry {
    name: Name,
    resource: Arc<Resource>,
    /// Its secret is still encrypted.
    definition: Authorizer,
    /// Increases with each change of the authorizer, its role or its policy document. Local to this node.
    revision: u64,
    policy: Option<Policy>,
    /// The source of `policy`.
    policy_document: Option<String>,
    role: Option<EndUserRole>,
    /// The revision of the source of `role`.
    role_revision: Option<u64>,
    /// Created at first use, because the key of its secret can arrive after the resource.
    /// A change of the policy keeps it, with its downloaded keys.
    endpoint: Arc<OnceLock<Endpoint>>,
    /// The time of the last log line, by outcome.
    last_logged_at: Mutex<BTreeMap<&'static str, Instant>>,
}

impl Entry {
    fn grant(&self, decision: Arc<Decision>) -> Grant {
        Grant {
            principal: format!("{PRINCIPAL_PREFIX}{}/{}", self.name, decision.principal),
            subject: decision.subject.clone(),
            policy: decision.policy().or_else(|| self.policy.clone()),
            end_user: self
                .end_user_permissions(&decision)
                .ok()
                .flatten()
                .map(Arc::new),
            is_device: self.definition.is_for_devices,
            has_group_allows: self.definition.has_group_allows,
            is_aws: self.is_aws(),
            expires_at: decision.expires_at,
            authorizer: self.name.clone(),
            revision: self.revision,
            decision,
        }
    }

    fn is_aws(&self) -> bool {
        self.definition.dialect == Dialect::Aws
    }

    fn request_hash(&self, body: &Value) -> RequestHash {
        let request = format!("{} {} {body}", self.name, self.revision);
        let hash = digest(&SHA256, request.as_bytes());
        hash.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// Counts and logs an outcome. The listener logs the rejection of an MQTT connect.
    fn report(&self, outcome: &Outcome, attempt: &Attempt, purpose: Purpose) {
        let is_connect = purpose == Purpose::Authenticate && attempt.client_id.is_some();
        let (label, cause) = match outcome {
            Ok(decision) => ("allowed", decision.warning.as_ref()),
            Err(Refusal::Rejected(cause)) => ("denied", (!is_connect).then_some(cause)),
            Err(Refusal::Undecided(cause)) => ("failed", Some(cause)),
        };
        let authorizer = self.name.as_str();
        metrics::counter!(DECISIONS, "authorizer" => authorizer.to_owned(), "outcome" => label)
            .increment(1);

        let Some(cause) = cause.filter(|_| self.may_log(label)) else {
            return;
        };
        if matches!(outcome, Err(Refusal::Undecided(_))) {
            tracing::warn!(
                authorizer,
                error = cause,
                "the authorizer did not decide, so its clients must retry"
            );
        } else {
            let client = attempt.client_id.as_deref();
            let address = attempt.address;
            tracing::info!(authorizer, outcome = label, client, %address, cause, "authorizer decision");
        }
    }

    fn may_log(&self, outcome: &'static str) -> bool {
        let mut last_logged = self.last_logged_at.lock();
        let is_due = last_logged
            .get(outcome)
            .is_none_or(|at| at.elapsed() > LOG_INTERVAL);
        if is_due {
            last_logged.insert(outcome, Instant::now());
        }
        is_due
    }
}

pub struct Authorizers {
    entries: RwLock<BTreeMap<Name, Arc<Entry>>>,
    cache: Mutex<DecisionCache>,
    leases: Mutex<BTreeMap<LeaseKey, Lease>>,
    catalog: RwLock<Catalog>,
    store: OnceLock<Arc<CatalogStore>>,
    clock: Arc<dyn Clock>,
}

impl Authorizers {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            entries: RwLock::default(),
            cache: Mutex::default(),
            leases: Mutex::default(),
            catalog: RwLock::default(),
            store: OnceLock::new(),
            clock,
        }
    }

    /// Returns the changed and deleted authorizers. Their clients must authenticate again.
    pub(crate) fn apply_catalog(&self, catalog: &Catalog) -> Vec<Name> {
        *self.catalog.write() = catalog.clone();
        let mut entries = self.entries.write();
        let mut old_entries = std::mem::take(&mut *entries);
        for (name, resource) in catalog.list(Kind::Authorizer, None) {
            let Some(definition) = Authorizer::from_resource(resource) else {
                continue;
            };

            let policy = definition
                .policy
                .as_ref()
                .and_then(|name| catalog.get(Kind::Policy, name));
            // Attaching a policy changes its resource, but not its document.
            let policy_document = policy.map(|policy| Kind::Policy.redact(&policy.spec));
            let role = definition
                .role
                .as_ref()
                .and_then(|name| catalog.get(Kind::Role, name));
            let role_revision = role.map(|role| role.revision);
            let previous = old_entries.get(name);
            let same_spec = previous.filter(|entry| entry.resource.revision == resource.revision);
            if same_spec.is_some_and(|entry| {
                entry.policy_document.as_deref() == policy_document.as_deref()
                    && entry.role_revision == role_revision
            }) {
                entries.extend(old_entries.remove_entry(name));
                continue;
            }

            let entry = Entry {
                name: name.clone(),
                resource: Arc::clone(resource),
                revision: previous
                    .map_or(0, |entry| entry.revision + 1)
                    .max(resource.revision),
                // A missing policy allows nothing.
                policy: definition.policy.is_some().then(|| {
                    policy_document
                        .as_deref()
                        .and_then(|text| Policy::parse(text).ok())
                        .unwrap_or_else(Policy::deny_all)
                }),
                policy_document: policy_document.map(String::from),
                role: role.and_then(|role| EndUserRole::from_resource(role)),
                role_revision,
                definition,
                endpoint: same_spec.map_or_else(Arc::default, |entry| Arc::clone(&entry.endpoint)),
                last_logged_at: Mutex::default(),
            };
            entries.insert(name.clone(), Arc::new(entry));
        }

        old_entries.into_keys().collect()
    }

    /// Returns an enabled authorizer.
    fn entry(&self, name: &Name) -> Option<Arc<Entry>> {
        let entries = self.entries.read();
        entries
            .get(name)
            .filter(|entry| !entry.definition.is_disabled)
            .cloned()
    }

    fn endpoint<'a>(&self, entry: &'a Entry) -> Result<&'a Endpoint, String> {
        if let Some(endpoint) = entry.endpoint.get() {
            return Ok(endpoint);
        }

        let store = self.store.get().ok_or("the node is starting")?;
        let resource = decrypt_secrets(
            store.as_ref(),
            Kind::Authorizer,
            &entry.name,
            &entry.resource,
        )
        .map_err(|error| error.to_string())?;
        let endpoint =
            Endpoint::new(Authorizer::from_resource(&resource).ok_or("the spec is invalid")?)
                .map_err(|error| error.detail)?;
        Ok(entry.endpoint.get_or_init(|| endpoint))
    }

    /// Calls the AWS-style authorizer that the client names, or else the listener's `default_authorizer`.
    pub(crate) async fn authorize(
        &self,
        attempt: &Attempt,
        default_authorizer: Option<&Name>,
    ) -> Result<Grant, AuthError> {
        let entry = self
            .select(attempt, default_authorizer)
            .map_err(|cause| AuthError::NotAuthorized.with_cause(cause))?;
        let (error, cause) = match self.decide(&entry, attempt, Purpose::Authenticate).await {
            Ok(decision) => return Ok(entry.grant(decision)),
            Err(Refusal::Rejected(cause)) => (AuthError::BadCredentials, cause),
            Err(Refusal::Undecided(cause)) => (AuthError::Busy, cause),
        };
        Err(error.with_cause(format!("authorizer `{}`: {cause}", entry.name)))
    }

    fn select(
        &self,
        attempt: &Attempt,
        default_authorizer: Option<&Name>,
    ) -> Result<Arc<Entry>, String> {
        let Some(requested) = attempt.parameter("x-amz-customauthorizer-name") else {
            let name = default_authorizer
                .ok_or("neither the client nor the listener names an authorizer")?;
            return self
                .entry(name)
                .ok_or_else(|| format!("the authorizer `{name}` does not exist or is disabled"));
        };

        let entry = Name::parse(&requested)
            .ok()
            .and_then(|name| self.entry(&name));
        let entry = entry.filter(|entry| entry.is_aws()).ok_or_else(|| {
            let requested = truncate_for_display(&requested);
            format!(
                "the client names {requested:?}, which is not an enabled authorizer of the type `aws`"
            )
        })?;

        // Disabling the listener's authorizer must not open the listener to others.
        let entries = self.entries.read();
        if let Some(default_entry) = default_authorizer.and_then(|name| entries.get(name))
            && !default_entry.is_aws()
            && !entry.definition.is_on_all_listeners
        {
            return Err(format!(
                "the listener uses the authorizer `{}`; to accept `{requested}` too, set its `all_listeners`",
                default_entry.name
            ));
        }
        Ok(entry)
    }

    async fn decide(&self, entry: &Entry, attempt: &Attempt, purpose: Purpose) -> Outcome {
        let mut outcome = self.check_credentials(entry, attempt, purpose).await;
        if let Some(expires_at) = outcome
            .as_ref()
            .ok()
            .and_then(|decision| decision.expires_at)
            && expires_at <= self.clock.wall()
        {
            outcome = Err(Refusal::Rejected(format!(
                "the credential expired at {}",
                expires_at.rfc3339()
            )));
        }
        if let Ok(decision) = &outcome
            && let Err(cause) = self.check_end_user(entry, decision)
        {
            outcome = Err(Refusal::Rejected(cause));
        }
        entry.report(&outcome, attempt, purpose);
        outcome
    }

    async fn check_credentials(
        &self,
        entry: &Entry,
        attempt: &Attempt,
        purpose: Purpose,
    ) -> Outcome {
        let endpoint = self.endpoint(entry).map_err(Refusal::Undecided)?;
        let now = self.clock.wall();
        let body = match entry.definition.dialect {
            Dialect::Jwt => return endpoint.verify_token(&entry.name, attempt, now).await,
            Dialect::Aws => endpoint.aws_event(attempt),
            Dialect::Http => attempt.http_body().ok_or("the password is not UTF-8"),
        };
        let body = body.map_err(|cause| Refusal::Rejected(cause.to_owned()))?;

        let request_hash = entry.request_hash(&body);
        let cached = self.cache.lock().get(&request_hash);
        if let Some(outcome) = cached {
            return outcome;
        }

        let started_at = Instant::now();
        let outcome = endpoint.call(body, attempt, purpose, now).await;

        let lifetime_limits = match &outcome {
            Ok(decision) => [
                decision.refresh_after,
                decision.expires_at.map(|expires_at| expires_at.since(now)),
            ],
            Err(Refusal::Rejected(_)) => [Some(REJECTION_CACHE_TIME), None],
            Err(Refusal::Undecided(_)) => return outcome,
        };
        let lifetime = lifetime_limits
            .into_iter()
            .flatten()
            .fold(entry.definition.cache_for, Duration::min);
        self.cache
            .lock()
            .insert(request_hash, outcome.clone(), started_at + lifetime);
        outcome
    }

    async fn maintain(&self, broker: &Broker) {
        self.cache.lock().prune();

        let is_connected = |key: &LeaseKey| {
            let connection = broker
                .client(&key.client)
                .and_then(|client| client.connection);
            connection.is_some_and(|connection| *connection.principal == *key.principal)
        };
        let renewed = self.refresh(is_connected).await;
        let principals: BTreeSet<_> = renewed.into_iter().map(|key| key.principal).collect();
        for principal in principals {
            broker.reauthorize_principal(&principal).await;
        }
    }
}

/// Returns the name of the authorizer that accepted a principal.
pub(crate) fn authorizer_name_of(principal: &str) -> Option<&str> {
    Some(principal.strip_prefix(PRINCIPAL_PREFIX)?.split_once('/')?.0)
}

/// Starts the task that frees expired decisions and refreshes those of open connections.
pub fn start(services: &Services) -> TaskHandle {
    metrics::describe_counter!(
        DECISIONS,
        "Clients checked by an authorizer, by authorizer and outcome (allowed, denied, failed)"
    );
    metrics::describe_counter!(
        DOWNLOAD_FAILURES,
        "Failed downloads of a key set, by authorizer"
    );
    metrics::describe_gauge!(
        CACHE_BYTES,
        "Size of the cached decisions of all authorizers"
    );
    metrics::describe_counter!(
        CACHE_EVICTIONS,
        "Decisions evicted from the full authorizer cache before they expired"
    );

    let authorizers = services.identity.authorizers();
    authorizers
        .store
        .get_or_init(|| Arc::clone(&services.catalog.store));

    let state = (Arc::clone(&services.identity), Arc::clone(&services.broker));
    Task::new("authorizer_refresh")
        .every(REFRESH_PERIOD)
        .spawn(state, |(identity, broker)| {
            Box::pin(async {
                identity.authorizers().maintain(broker).await;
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
        end_users::check_role(catalog, &change.name, &definition).map_err(ChangeError::Invalid)?;
        Endpoint::new(definition).map_err(ChangeError::Invalid)?;
    }
    Ok(())
}
