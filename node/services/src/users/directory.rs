//! In-memory cache of the catalog's users, API tokens and sessions, indexed by the hash of each
//! secret.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::RwLock;
use ring::digest::{SHA256, digest};
use tokio::{sync::watch, time::timeout};
use umbel_core::{
    access::Permissions,
    catalog::{Catalog, Kind, Resource},
    ids::Name,
    shared_map::SharedMap,
    time::Timestamp,
    users::{Session, Token, User},
};

use crate::access::{AuthMethod, Principal};

/// Maximum wait for a committed change to reach the cache.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// SHA-256 of a secret.
pub(super) type Digest = [u8; 32];

/// Returns the hash under which a secret is stored.
pub(super) fn hash_secret(secret: &str) -> Digest {
    let mut hash = Digest::default();
    hash.copy_from_slice(digest(&SHA256, secret.as_bytes()).as_ref());
    hash
}

fn parse_hex_digest(text: &str) -> Option<Digest> {
    hex::FromHex::from_hex(text).ok()
}

#[derive(Clone, Debug)]
pub(super) struct CachedUser {
    pub(super) permissions: Arc<Permissions>,
    /// Password hash. `None` if the user cannot log in with a password.
    pub(super) password_hash: Option<Arc<str>>,
    /// Set if the user logs in through an identity provider.
    pub(super) uses_sso: bool,
}

/// An API token of an enabled user.
#[derive(Clone, Debug)]
pub(super) struct CachedToken {
    pub(super) principal: Principal,
    pub(super) expires_at: Option<Timestamp>,
    pub(super) last_use: LastUse,
    /// Encrypted key for signing AWS requests.
    pub(super) signing_key: Option<Box<str>>,
}

/// Time of a token's last use on this node, shared by all cached versions of the token.
#[derive(Clone, Debug, Default)]
pub(super) struct LastUse(Arc<AtomicU64>);

impl LastUse {
    pub(super) fn record(&self, now: Timestamp) {
        self.0.store(now.millis(), Ordering::Relaxed);
    }

    pub(super) fn last(&self) -> Option<Timestamp> {
        let millis = self.0.load(Ordering::Relaxed);
        (millis > 0).then_some(Timestamp::from_millis(millis))
    }
}

/// A login session of an enabled user.
#[derive(Clone, Debug)]
pub(super) struct CachedSession {
    pub(super) principal: Principal,
    pub(super) session: Session,
    /// Creation time of the current secret.
    pub(super) secret_created_at: Timestamp,
    pub(super) revision: u64,
}

/// The token or session that a secret authenticates.
#[derive(Clone, Debug)]
pub(super) enum CachedCredential {
    Token(Arc<CachedToken>),
    Session {
        session: Arc<CachedSession>,
        /// Set if this secret has been replaced by rotation.
        is_old: bool,
    },
}

/// Cache contents at one catalog revision.
#[derive(Clone, Debug, Default)]
pub(super) struct DirectorySnapshot {
    /// The catalog that it was read from.
    source: Catalog,
    /// Roles, and the groups that they may reference.
    role_catalog: Catalog,
    pub(super) users: SharedMap<Name, CachedUser>,
    pub(super) tokens: SharedMap<Name, Arc<CachedToken>>,
    pub(super) sessions: SharedMap<Name, Arc<CachedSession>>,
    credentials: SharedMap<Digest, CachedCredential>,
    /// Maps an OIDC issuer and subject to the user name and the disabled flag.
    pub(super) identities: SharedMap<(String, String), (Name, bool)>,
}

impl DirectorySnapshot {
    pub(super) fn find_by_secret(&self, secret: &str) -> Option<&CachedCredential> {
        self.credentials.get(&hash_secret(secret))
    }
}

impl DirectorySnapshot {
    /// The state for a later catalog, or `None` if nothing differs. Reads only what the changes affect.
    fn updated(&self, catalog: &Catalog) -> Option<Self> {
        let changed_names = |kind| catalog.changed_since(&self.source, kind);
        let roles = changed_names(Kind::Role);
        let groups = catalog
            .dynamic_groups()
            .changed_since(self.source.dynamic_groups());
        let gps_of = |catalog: &Catalog, site: &Name| {
            let spec: serde_json::Value =
                serde_json::from_str(&catalog.get(Kind::Site, site)?.spec).ok()?;
            spec.get("gps").cloned()
        };
        let mut sites = changed_names(Kind::Site);
        sites.retain(|site| gps_of(catalog, site) != gps_of(&self.source, site));

        let [mut users, mut tokens, mut sessions] =
            [Kind::User, Kind::Token, Kind::Session].map(changed_names);
        if [&roles, &groups, &sites, &users, &tokens, &sessions]
            .iter()
            .all(|names| names.is_empty())
        {
            return None;
        }

        let mut next = Self {
            source: catalog.clone(),
            ..self.clone()
        };
        next.copy_definitions(&roles, &groups, &sites);

        let dependents = |kind, names: &BTreeSet<Name>, dependent_kind| -> Vec<Name> {
            // Any scope may name a group, or have a polygon around a site.
            if !groups.is_empty() || !sites.is_empty() {
                return catalog
                    .list(dependent_kind, None)
                    .map(|(name, _)| name.clone())
                    .collect();
            }
            let references = names
                .iter()
                .flat_map(|name| catalog.required_by(kind, name));
            references
                .filter(|(kind, _)| *kind == dependent_kind)
                .map(|(_, name)| name.clone())
                .collect()
        };

        users.extend(dependents(Kind::Role, &roles, Kind::User));
        tokens.extend(dependents(Kind::Role, &roles, Kind::Token));
        tokens.extend(dependents(Kind::User, &users, Kind::Token));
        sessions.extend(dependents(Kind::User, &users, Kind::Session));
        next.remove_entries(&self.source, [&users, &tokens, &sessions]);

        let current_resources = |kind, names: BTreeSet<Name>| {
            names
                .into_iter()
                .filter_map(move |name| Some((catalog.get(kind, &name)?, name)))
        };
        let mut permissions_by_roles = BTreeMap::new();
        for (user, name) in current_resources(Kind::User, users) {
            next.add_user(&name, user, &mut permissions_by_roles);
        }
        for (token, name) in current_resources(Kind::Token, tokens) {
            let last_use = self.tokens.get(&name).map(|cached| cached.last_use.clone());
            next.add_token(
                &name,
                token,
                &next.role_catalog.clone(),
                last_use.unwrap_or_default(),
            );
        }
        for (session, name) in current_resources(Kind::Session, sessions) {
            next.add_session(&name, session);
        }
        Some(next)
    }

    /// Copies the changed resources that permissions depend on.
    fn copy_definitions(
        &mut self,
        roles: &BTreeSet<Name>,
        groups: &BTreeSet<Name>,
        sites: &BTreeSet<Name>,
    ) {
        for (kind, names) in [(Kind::Role, roles), (Kind::Site, sites)] {
            for name in names {
                let resource = self.source.get(kind, name);
                self.role_catalog.put(
                    kind,
                    name,
                    resource.map(|resource| resource.as_ref().clone()),
                );
            }
        }
        for name in groups {
            let resource = self.source.dynamic_groups().get(name);
            self.role_catalog.put(
                Kind::Group,
                name,
                resource.map(|resource| resource.as_ref().clone()),
            );
        }
    }

    /// Removes what these users, tokens and sessions of an earlier catalog have added.
    fn remove_entries(
        &mut self,
        previous: &Catalog,
        [users, tokens, sessions]: [&BTreeSet<Name>; 3],
    ) {
        let mut secret_hashes = Vec::new();
        for name in users {
            self.users.set(name, None);
            if let Some(identity) = previous
                .get(Kind::User, name)
                .and_then(|user| User::from_resource(user).identity)
                && self
                    .identities
                    .get(&identity)
                    .is_some_and(|(owner, _)| owner == name)
            {
                self.identities.set(&identity, None);
            }
        }

        for name in tokens {
            self.tokens.set(name, None);
            secret_hashes.extend(
                previous
                    .get(Kind::Token, name)
                    .and_then(|token| Token::from_resource(token)?.secret_hash),
            );
        }

        for cached in sessions
            .iter()
            .filter_map(|name| self.sessions.set(name, None))
        {
            secret_hashes.extend(
                [&cached.session.previous_hash, &cached.session.secret_hash]
                    .into_iter()
                    .flatten()
                    .cloned(),
            );
        }

        for hash in secret_hashes
            .iter()
            .filter_map(|hex_hash| parse_hex_digest(hex_hash))
        {
            self.credentials.set(&hash, None);
        }
    }

    /// Users with the same roles share their permissions through `permissions_by_roles`.
    fn add_user(
        &mut self,
        name: &Name,
        resource: &Resource,
        permissions_by_roles: &mut BTreeMap<Vec<Name>, Arc<Permissions>>,
    ) {
        let user = User::from_resource(resource);
        let end_user = Permissions::of_end_user(&self.role_catalog, name.as_str(), &user.roles);
        let permissions = permissions_by_roles
            .entry(user.roles)
            .or_insert_with_key(|roles| {
                Arc::new(Permissions::from_roles(&self.role_catalog, roles))
            });
        let cached = CachedUser {
            permissions: end_user.map_or_else(|| Arc::clone(permissions), Arc::new),
            password_hash: user.password_hash.map(Arc::from),
            uses_sso: user.identity.is_some(),
        };

        if let Some(identity) = user.identity {
            self.identities
                .set(&identity, Some((name.clone(), user.is_disabled)));
        }
        self.users.set(name, (!user.is_disabled).then_some(cached));
    }

    fn add_token(
        &mut self,
        name: &Name,
        resource: &Resource,
        role_catalog: &Catalog,
        last_use: LastUse,
    ) {
        let Some(token) = Token::from_resource(resource) else {
            return;
        };
        let Some(owner) = self.users.get(&token.user) else {
            return;
        };

        let permissions = Permissions::for_token(
            role_catalog,
            &owner.permissions,
            &token.roles,
            token.devices.as_deref(),
        );
        let principal = Principal {
            name: Arc::from(format!("token:{name}")),
            auth_method: AuthMethod::Token(name.clone()),
            permissions,
        };
        let cached = Arc::new(CachedToken {
            principal,
            expires_at: token.expires_at,
            last_use,
            signing_key: token
                .signing_key
                .filter(|_| token.is_for_aws)
                .map(String::into_boxed_str),
        });

        if let Some(hash) = token.secret_hash.as_deref().and_then(parse_hex_digest) {
            self.credentials
                .set(&hash, Some(CachedCredential::Token(Arc::clone(&cached))));
        }
        self.tokens.set(name, Some(cached));
    }

    fn add_session(&mut self, name: &Name, resource: &Resource) {
        let Some(session) = Session::from_resource(resource) else {
            return;
        };
        let Some(user) = self.users.get(&session.user) else {
            return;
        };

        let secret_hashes = [
            (&session.previous_hash, true),
            (&session.secret_hash, false),
        ];
        let secret_hashes = secret_hashes
            .map(|(text, is_old)| (text.as_deref().and_then(parse_hex_digest), is_old));
        let cached = Arc::new(CachedSession {
            principal: Principal {
                name: Arc::from(session.user.as_str()),
                auth_method: AuthMethod::Session(name.clone()),
                permissions: Arc::clone(&user.permissions),
            },
            session,
            secret_created_at: resource.changed_at,
            revision: resource.revision,
        });

        for (hash, is_old) in secret_hashes {
            if let Some(hash) = hash {
                let cached = Arc::clone(&cached);
                self.credentials.set(
                    &hash,
                    Some(CachedCredential::Session {
                        session: cached,
                        is_old,
                    }),
                );
            }
        }
        self.sessions.set(name, Some(cached));
    }
}

/// Holds the current cache snapshot.
pub(super) struct Directory {
    snapshot: RwLock<Arc<DirectorySnapshot>>,
    /// The catalog revision that the cache reflects.
    revision: watch::Sender<u64>,
    /// Incremented whenever permissions may have changed.
    changes: watch::Sender<u64>,
}

impl Default for Directory {
    fn default() -> Self {
        Self {
            snapshot: RwLock::default(),
            revision: watch::Sender::new(0),
            changes: watch::Sender::new(0),
        }
    }
}

impl Directory {
    pub(super) fn snapshot(&self) -> Arc<DirectorySnapshot> {
        Arc::clone(&self.snapshot.read())
    }

    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// The revision of the catalog that the cache reflects.
    pub(super) fn revision(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    /// Updates the cache from the catalog, which is at `revision` or later.
    pub(super) fn refresh(&self, revision: u64, read_catalog: impl Fn(&mut dyn FnMut(&Catalog))) {
        let mut snapshot = Catalog::default();
        read_catalog(&mut |catalog| snapshot = catalog.clone());
        if let Some(updated) = self.snapshot().updated(&snapshot) {
            *self.snapshot.write() = Arc::new(updated);
            self.changes.send_modify(|changes| *changes += 1);
        }
        self.revision.send_replace(revision);
    }

    /// Waits, with a timeout, until the cache reflects `revision`.
    pub(super) async fn wait_for_revision(&self, revision: u64) {
        let mut current = self.revision.subscribe();
        let caught_up = current.wait_for(|current| *current >= revision);
        drop(timeout(REFRESH_TIMEOUT, caught_up).await);
    }
}
