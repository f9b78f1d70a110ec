//! The cache of users, API tokens and sessions: everybody there is and what proves who they are, in memory: a copy of the catalog that can be asked by the hash of a secret.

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
    access::Rights,
    catalog::{Catalog, Kind, Resource},
    ids::Name,
    shared_map::SharedMap,
    time::Timestamp,
    users::{Session, Token, User},
};

use crate::access::{Principal, Proof};

/// How long a change that was just made may take to be known here.
const KNOWN_WITHIN: Duration = Duration::from_secs(1);

/// SHA-256 of a secret.
pub(super) type Digest = [u8; 32];

/// The hash under which a secret is kept.
pub(super) fn hashed(secret: &str) -> Digest {
    let mut hash = Digest::default();
    hash.copy_from_slice(digest(&SHA256, secret.as_bytes()).as_ref());
    hash
}

fn of_hex(text: &str) -> Option<Digest> {
    hex::FromHex::from_hex(text).ok()
}

/// A person.
#[derive(Clone, Debug)]
pub(super) struct Person {
    pub(super) rights: Arc<Rights>,
    /// The hash of their password. Somebody who is kept out has none.
    pub(super) password: Option<Arc<str>>,
    /// Whether an identity provider says who they are.
    pub(super) is_signed_on: bool,
}

/// A token that counts.
#[derive(Clone, Debug)]
pub(super) struct Pass {
    pub(super) principal: Principal,
    pub(super) expires_at: Option<Timestamp>,
    pub(super) used: Used,
    /// What it signs requests of AWS clients with, sealed.
    pub(super) signing_key: Option<Box<str>>,
}

/// When a token was used last on this node. The copies of a token share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Used(Arc<AtomicU64>);

impl Used {
    pub(super) fn at(&self, now: Timestamp) {
        self.0.store(now.millis(), Ordering::Relaxed);
    }

    pub(super) fn last(&self) -> Option<Timestamp> {
        let millis = self.0.load(Ordering::Relaxed);
        (millis > 0).then_some(Timestamp::from_millis(millis))
    }
}

/// A session that counts.
#[derive(Clone, Debug)]
pub(super) struct Visit {
    pub(super) principal: Principal,
    pub(super) session: Session,
    /// When its secret was made.
    pub(super) since: Timestamp,
    pub(super) revision: u64,
}

/// What a secret is worth.
#[derive(Clone, Debug)]
pub(super) enum Proven {
    Pass(Arc<Pass>),
    Visit {
        visit: Arc<Visit>,
        /// Whether the session has another secret by now.
        is_old: bool,
    },
}

/// Everything, as of one revision of the catalog.
#[derive(Clone, Debug, Default)]
pub(super) struct Known {
    /// The catalog that it was read from.
    source: Catalog,
    /// Roles, and the groups that these may name.
    roles: Catalog,
    pub(super) people: SharedMap<Name, Person>,
    pub(super) passes: SharedMap<Name, Arc<Pass>>,
    pub(super) visits: SharedMap<Name, Arc<Visit>>,
    proofs: SharedMap<Digest, Proven>,
    /// Users by who they are to an identity provider, and whether they are kept out.
    pub(super) identities: SharedMap<(String, String), (Name, bool)>,
}

impl Known {
    pub(super) fn proven(&self, secret: &str) -> Option<&Proven> {
        self.proofs.get(&hashed(secret))
    }
}

impl Known {
    /// The state for a later catalog, or `None` if nothing differs. Reads only what the changes affect.
    fn next(&self, catalog: &Catalog) -> Option<Self> {
        let changed = |kind| catalog.changed_since(&self.source, kind);
        let roles = changed(Kind::Role);
        let groups = catalog
            .dynamic_groups()
            .changed_since(self.source.dynamic_groups());
        let [mut users, mut tokens, mut sessions] =
            [Kind::User, Kind::Token, Kind::Session].map(changed);
        if [&roles, &groups, &users, &tokens, &sessions]
            .iter()
            .all(|names| names.is_empty())
        {
            return None;
        }
        let mut next = Self {
            source: catalog.clone(),
            ..self.clone()
        };
        for name in &roles {
            next.roles.put(
                Kind::Role,
                name,
                catalog
                    .get(Kind::Role, name)
                    .map(|one| one.as_ref().clone()),
            );
        }
        for name in &groups {
            next.roles.put(
                Kind::Group,
                name,
                catalog
                    .dynamic_groups()
                    .get(name)
                    .map(|one| one.as_ref().clone()),
            );
        }
        let holders = |kind, names: &BTreeSet<Name>, wanted| -> Vec<Name> {
            // Any scope may name a group.
            if !groups.is_empty() {
                return catalog
                    .list(wanted, None)
                    .map(|(name, _)| name.clone())
                    .collect();
            }
            let all = names.iter().flat_map(|name| catalog.users(kind, name));
            all.filter(|(kind, _)| *kind == wanted)
                .map(|(_, name)| name.clone())
                .collect()
        };
        users.extend(holders(Kind::Role, &roles, Kind::User));
        tokens.extend(holders(Kind::Role, &roles, Kind::Token));
        tokens.extend(holders(Kind::User, &users, Kind::Token));
        sessions.extend(holders(Kind::User, &users, Kind::Session));
        next.forget(&self.source, [&users, &tokens, &sessions]);
        let current = |kind, names: BTreeSet<Name>| {
            names
                .into_iter()
                .filter_map(move |name| Some((catalog.get(kind, &name)?, name)))
        };
        let mut of_roles = BTreeMap::new();
        for (user, name) in current(Kind::User, users) {
            next.add_user(&name, user, &mut of_roles);
        }
        for (token, name) in current(Kind::Token, tokens) {
            let used = self.passes.get(&name).map(|pass| pass.used.clone());
            next.add_token(&name, token, &next.roles.clone(), used.unwrap_or_default());
        }
        for (session, name) in current(Kind::Session, sessions) {
            next.add_session(&name, session);
        }
        Some(next)
    }

    /// Removes what these users, tokens and sessions of an earlier catalog have added.
    fn forget(&mut self, earlier: &Catalog, [users, tokens, sessions]: [&BTreeSet<Name>; 3]) {
        let mut secrets = Vec::new();
        for name in users {
            self.people.set(name, None);
            if let Some(identity) = earlier
                .get(Kind::User, name)
                .and_then(|user| User::of(user).identity)
                && self
                    .identities
                    .get(&identity)
                    .is_some_and(|(owner, _)| owner == name)
            {
                self.identities.set(&identity, None);
            }
        }
        for name in tokens {
            self.passes.set(name, None);
            secrets.extend(
                earlier
                    .get(Kind::Token, name)
                    .and_then(|token| Token::of(token)?.secret),
            );
        }
        for visit in sessions
            .iter()
            .filter_map(|name| self.visits.set(name, None))
        {
            secrets.extend(
                [&visit.session.previous, &visit.session.secret]
                    .into_iter()
                    .flatten()
                    .cloned(),
            );
        }
        for hash in secrets.iter().filter_map(|secret| of_hex(secret)) {
            self.proofs.set(&hash, None);
        }
    }

    /// Users with the same roles share their permissions through `of_roles`.
    fn add_user(
        &mut self,
        name: &Name,
        resource: &Resource,
        of_roles: &mut BTreeMap<Vec<Name>, Arc<Rights>>,
    ) {
        let user = User::of(resource);
        let rights = of_roles
            .entry(user.roles)
            .or_insert_with_key(|roles| Arc::new(Rights::of_roles(&self.roles, roles)));
        let person = Person {
            rights: Arc::clone(rights),
            password: user.password.map(Arc::from),
            is_signed_on: user.identity.is_some(),
        };
        if let Some(identity) = user.identity {
            self.identities
                .set(&identity, Some((name.clone(), user.is_disabled)));
        }
        self.people.set(name, (!user.is_disabled).then_some(person));
    }

    fn add_token(&mut self, name: &Name, resource: &Resource, roles: &Catalog, used: Used) {
        let Some(token) = Token::of(resource) else {
            return;
        };
        let Some(owner) = self.people.get(&token.user) else {
            return;
        };
        let mut rights = Arc::clone(&owner.rights);
        if !token.roles.is_empty() {
            let scope = Rights::of_roles(roles, &token.roles);
            rights = Arc::new(rights.as_ref().clone().only(scope));
        }
        if let Some(devices) = &token.devices {
            // A query that cannot be read any more must not open what it closed.
            let scope = roles.selector(devices);
            let scope =
                scope.map_or_else(|_| Rights::none(), |only| Rights::everything().among(&only));
            rights = Arc::new(rights.as_ref().clone().only(scope));
        }
        let principal = Principal {
            name: Arc::from(format!("token:{name}")),
            by: Proof::Token(name.clone()),
            rights,
        };
        let pass = Arc::new(Pass {
            principal,
            expires_at: token.expires_at,
            used,
            signing_key: token
                .signing_key
                .filter(|_| token.is_for_aws)
                .map(String::into_boxed_str),
        });
        if let Some(hash) = token.secret.as_deref().and_then(of_hex) {
            self.proofs
                .set(&hash, Some(Proven::Pass(Arc::clone(&pass))));
        }
        self.passes.set(name, Some(pass));
    }

    fn add_session(&mut self, name: &Name, resource: &Resource) {
        let Some(session) = Session::of(resource) else {
            return;
        };
        let Some(person) = self.people.get(&session.user) else {
            return;
        };
        let secrets = [(&session.previous, true), (&session.secret, false)];
        let secrets = secrets.map(|(text, is_old)| (text.as_deref().and_then(of_hex), is_old));
        let visit = Arc::new(Visit {
            principal: Principal {
                name: Arc::from(session.user.as_str()),
                by: Proof::Session(name.clone()),
                rights: Arc::clone(&person.rights),
            },
            session,
            since: resource.changed_at,
            revision: resource.revision,
        });
        for (hash, is_old) in secrets {
            if let Some(hash) = hash {
                let visit = Arc::clone(&visit);
                self.proofs
                    .set(&hash, Some(Proven::Visit { visit, is_old }));
            }
        }
        self.visits.set(name, Some(visit));
    }
}

/// The copy, as of now.
pub(super) struct Directory {
    known: RwLock<Arc<Known>>,
    /// The revision of the catalog that it has.
    revision: watch::Sender<u64>,
    /// Counts up when anybody's rights may have changed.
    changes: watch::Sender<u64>,
}

impl Default for Directory {
    fn default() -> Self {
        Self {
            known: RwLock::default(),
            revision: watch::Sender::new(0),
            changes: watch::Sender::new(0),
        }
    }
}

impl Directory {
    pub(super) fn known(&self) -> Arc<Known> {
        Arc::clone(&self.known.read())
    }

    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// The revision of the catalog that the cache reflects.
    pub(super) fn revision(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    /// Takes in what the catalog says now, as of this revision or a later one.
    pub(super) fn refresh(&self, revision: u64, read: impl Fn(&mut dyn FnMut(&Catalog))) {
        let mut snapshot = Catalog::default();
        read(&mut |catalog| snapshot = catalog.clone());
        if let Some(known) = self.known().next(&snapshot) {
            *self.known.write() = Arc::new(known);
            self.changes.send_modify(|changes| *changes += 1);
        }
        self.revision.send_replace(revision);
    }

    /// Waits until a change of the catalog is known.
    pub(super) async fn knows(&self, revision: u64) {
        let mut known = self.revision.subscribe();
        let is_known = known.wait_for(|known| *known >= revision);
        drop(timeout(KNOWN_WITHIN, is_known).await);
    }
}
