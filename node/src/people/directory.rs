//! The cache of users, API tokens and sessions: everybody there is and what proves who they are, in memory: a copy of the catalog that can be asked by the hash of a secret.

use std::{
    collections::{BTreeMap, HashMap},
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
    catalog::{Catalog, Kind, Name, Resource, Session, Token, User},
    time::Timestamp,
};
use umbel_http::guard::{Principal, Proof};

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

/// The same as texts have it.
pub(super) fn hex(hash: &Digest) -> String {
    hash.iter()
        .fold(String::new(), |text, byte| text + &format!("{byte:02x}"))
}

fn of_hex(text: &str) -> Option<Digest> {
    let mut hash = Digest::default();
    for (at, byte) in hash.iter_mut().enumerate() {
        *byte = u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok()?;
    }
    Some(hash)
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
#[derive(Debug, Default)]
pub(super) struct Known {
    mark: Mark,
    pub(super) people: BTreeMap<Name, Person>,
    pub(super) passes: BTreeMap<Name, Arc<Pass>>,
    pub(super) visits: BTreeMap<Name, Arc<Visit>>,
    proofs: HashMap<Digest, Proven>,
    /// Users by who they are to an identity provider, and whether they are kept out.
    pub(super) identities: HashMap<(String, String), (Name, bool)>,
}

impl Known {
    pub(super) fn proven(&self, secret: &str) -> Option<&Proven> {
        self.proofs.get(&hashed(secret))
    }
}

/// Tells one state of the kinds that matter here from the next: how many there are, and the sum of their revisions, none of
/// which is used twice. The last one is for groups with a query: rights may name them.
type Mark = [(usize, u64); 5];

fn mark(catalog: &Catalog) -> Mark {
    let all = |kind| sum(catalog.list(kind, None));
    [
        all(Kind::Role),
        all(Kind::User),
        all(Kind::Token),
        all(Kind::Session),
        sum(catalog.groups_with_query()),
    ]
}

fn sum<'a>(all: impl Iterator<Item = (&'a Name, &'a Arc<Resource>)>) -> (usize, u64) {
    all.fold((0, 0), |(count, sum), (_, one)| {
        (count + 1, sum + one.revision)
    })
}

/// What is read of the catalog, so that nobody waits while it is made sense of.
struct Extract {
    mark: Mark,
    /// Roles, and the groups that these may name.
    roles: Catalog,
    users: Vec<(Name, Arc<Resource>)>,
    tokens: Vec<(Name, Arc<Resource>)>,
    sessions: Vec<(Name, Arc<Resource>)>,
}

impl Extract {
    fn of(catalog: &Catalog) -> Self {
        let all = |kind| {
            let all = catalog.list(kind, None);
            let all = all.map(|(name, one)| (name.clone(), Arc::clone(one)));
            all.collect()
        };
        let mut roles = Catalog::default();
        for (name, role) in catalog.list(Kind::Role, None) {
            roles.put(Kind::Role, name, Some(role.as_ref().clone()));
        }
        for (name, group) in catalog.groups_with_query() {
            roles.put(Kind::Group, name, Some(group.as_ref().clone()));
        }
        Self {
            mark: mark(catalog),
            roles,
            users: all(Kind::User),
            tokens: all(Kind::Token),
            sessions: all(Kind::Session),
        }
    }

    fn read(self, before: &Known) -> Known {
        let mut known = Known {
            mark: self.mark,
            ..Known::default()
        };
        let mut of_roles = BTreeMap::<Vec<Name>, Arc<Rights>>::new();
        for (name, user) in &self.users {
            let user = User::of(user);
            let rights = of_roles.entry(user.roles).or_insert_with_key(|roles| {
                let rights = Rights::of_roles(&self.roles, roles);
                Arc::new(rights)
            });
            let person = Person {
                rights: Arc::clone(rights),
                password: user.password.map(Arc::from),
                is_signed_on: user.identity.is_some(),
            };
            if let Some(identity) = user.identity {
                let user = (name.clone(), user.is_disabled);
                known.identities.insert(identity, user);
            }
            if !user.is_disabled {
                known.people.insert(name.clone(), person);
            }
        }
        for (name, token) in &self.tokens {
            let used = before.passes.get(name).map(|pass| pass.used.clone());
            known.add_token(name, token, &self.roles, used.unwrap_or_default());
        }
        for (name, session) in &self.sessions {
            known.add_session(name, session);
        }
        known
    }
}

impl Known {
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
            self.proofs.insert(hash, Proven::Pass(Arc::clone(&pass)));
        }
        self.passes.insert(name.clone(), pass);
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
                self.proofs.insert(hash, Proven::Visit { visit, is_old });
            }
        }
        self.visits.insert(name.clone(), visit);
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
        let before = self.known();
        let mut extract = None;
        read(&mut |catalog| {
            extract = (mark(catalog) != before.mark).then(|| Extract::of(catalog));
        });
        if let Some(extract) = extract {
            let known = Arc::new(extract.read(&before));
            *self.known.write() = known;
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
