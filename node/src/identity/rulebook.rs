//! The policies in force, and the apps they are for: what the configuration says, and where it says nothing, the catalog.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use parking_lot::{Mutex, RwLock};
use umbel_core::{
    catalog::{Catalog, Kind, Name, User, may_attach, policy_of_role},
    policy::{OF_DEVICES, Policy, Subject},
};

use crate::config::{Config, UserPolicy};

/// The policy of the catalog that holds for all apps that have none of their own.
const APP: &str = "app";
/// Different sets of policies that certificates have and that are at hand; others are put together for each connect.
const UNIONS_MAX: usize = 1_000;

/// Somebody who comes with a name and a password.
#[derive(Clone, Debug)]
pub(super) struct Account {
    /// The hash of the password.
    pub(super) password: Option<Arc<str>>,
    /// What it may do; nobody who has none comes in.
    pub(super) policy: Option<Policy>,
}

/// See the module.
pub(super) struct Rulebook {
    device: Option<Policy>,
    app: Option<Policy>,
    users: BTreeMap<String, (Arc<str>, UserPolicy)>,
    catalogued: RwLock<Arc<Catalogued>>,
    /// Users whose password was replaced, until their connections are closed.
    replaced: Mutex<BTreeSet<String>>,
}

/// What the catalog says.
#[derive(Debug, Default)]
struct Catalogued {
    /// Tells this state from the next: how many there are of each kind, and the sum of their revisions.
    mark: [(usize, u64); 5],
    device: Option<Policy>,
    /// As apps may have them.
    policies: BTreeMap<Name, Policy>,
    /// As devices may have them; none while no certificate can have any.
    attachable: Option<BTreeMap<Name, Policy>>,
    /// The policies that groups have or inherit.
    of_groups: BTreeMap<Name, Vec<Name>>,
    /// What several policies of a certificate allow together.
    unions: Mutex<HashMap<Box<[Name]>, Policy>>,
    users: BTreeMap<Name, Account>,
}

impl Rulebook {
    pub(super) fn new(config: &Config) -> Self {
        let users = config.users.iter().map(|user| {
            let hash = Arc::from(user.password_hash.as_str());
            (user.name.clone(), (hash, user.policy.clone()))
        });
        Self {
            device: config.policies.device.clone(),
            app: config.policies.app.clone(),
            users: users.collect(),
            catalogued: RwLock::default(),
            replaced: Mutex::default(),
        }
    }

    /// What devices may do.
    pub(super) fn device(&self) -> Policy {
        let own = self.device.clone();
        let catalogued = || self.catalogued.read().device.clone();
        own.or_else(catalogued)
            .unwrap_or_else(Policy::device_default)
    }

    /// Whether certificates can have policies at all.
    pub(super) fn may_attach(&self) -> bool {
        self.catalogued.read().attachable.is_some()
    }

    /// Whether it matters which groups a device is in.
    pub(super) fn has_groups(&self) -> bool {
        !self.catalogued.read().of_groups.is_empty()
    }

    /// What a device in these groups may do whose certificate has these policies.
    pub(super) fn of_member(&self, attached: &[Name], groups: &[Name]) -> Policy {
        if groups.is_empty() {
            return self.of(attached);
        }
        let catalogued = Arc::clone(&self.catalogued.read());
        let inherited = groups
            .iter()
            .filter_map(|group| catalogued.of_groups.get(group));
        let all: BTreeSet<_> = inherited.flatten().chain(attached).cloned().collect();
        self.of(&Vec::from_iter(all))
    }

    /// What a device may do whose certificate has these policies. One that is not there allows nothing.
    pub(super) fn of(&self, attached: &[Name]) -> Policy {
        if attached.is_empty() {
            return self.device();
        }
        let catalogued = Arc::clone(&self.catalogued.read());
        let named = |name: &Name| {
            if name.as_str() == OF_DEVICES {
                return Some(self.device());
            }
            catalogued.attachable.as_ref()?.get(name).cloned()
        };
        if let [only] = attached {
            return named(only).unwrap_or_else(Policy::deny_all);
        }
        let known = catalogued.unions.lock().get(attached).cloned();
        if let Some(known) = known {
            return known;
        }
        let union = Policy::merge(attached.iter().filter_map(named));
        let mut unions = catalogued.unions.lock();
        if unions.len() < UNIONS_MAX {
            unions.insert(attached.into(), union.clone());
        }
        drop(unions);
        union
    }

    /// Whether all of these are there.
    pub(super) fn knows(&self, policies: &[Name]) -> bool {
        let catalogued = Arc::clone(&self.catalogued.read());
        let all = catalogued.attachable.as_ref();
        policies.iter().all(|name| {
            name.as_str() == OF_DEVICES || all.is_some_and(|all| all.contains_key(name))
        })
    }

    /// Who comes under this name. An app of the configuration is no other than that one.
    pub(super) fn account(&self, name: &str) -> Option<Account> {
        let catalogued = Arc::clone(&self.catalogued.read());
        let Some((password, policy)) = self.users.get(name) else {
            return catalogued.users.get(&Name::parse(name).ok()?).cloned();
        };
        let of_apps = || {
            let own = self.app.clone();
            own.or_else(|| catalogued.named(APP))
                .unwrap_or_else(Policy::app_default)
        };
        let policy = match policy {
            UserPolicy::Own(policy) => policy.clone(),
            // Until somebody defines it, it allows nothing.
            UserPolicy::Named(name) => catalogued
                .policies
                .get(name)
                .cloned()
                .unwrap_or_else(Policy::deny_all),
            UserPolicy::OfApps => of_apps(),
        };
        Some(Account {
            password: Some(Arc::clone(password)),
            policy: Some(policy),
        })
    }

    /// Takes in what the catalog says now; whether anything is different.
    pub(super) fn adopt(&self, catalog: &Catalog) -> bool {
        let kinds = [
            Kind::Policy,
            Kind::Role,
            Kind::User,
            Kind::Template,
            Kind::Group,
        ];
        let mark = kinds.map(|kind| {
            let matters = kind != Kind::Group || catalog.has_group_policies();
            let all = catalog.list(kind, None).take_while(|_| matters);
            all.fold((0, 0), |(count, sum), (_, one)| {
                (count + 1, sum + one.revision)
            })
        });
        if mark == self.catalogued.read().mark {
            return false;
        }
        let adopted = Arc::new(Catalogued::read(catalog, mark));
        let before = std::mem::replace(&mut *self.catalogued.write(), Arc::clone(&adopted));
        let replaced = before.users.iter().filter(|(name, old)| {
            let new = adopted.users.get(*name);
            new.is_some_and(|new| new.password != old.password)
                && !self.users.contains_key(name.as_str())
        });
        let replaced = replaced.map(|(name, _)| name.as_str().to_owned());
        self.replaced.lock().extend(replaced);
        true
    }

    pub(super) fn take_replaced(&self) -> BTreeSet<String> {
        std::mem::take(&mut *self.replaced.lock())
    }
}

impl Catalogued {
    fn read(catalog: &Catalog, mark: [(usize, u64); 5]) -> Self {
        // One for devices only is none for apps.
        let all_for = |subject| {
            let policies = catalog.list(Kind::Policy, None);
            policies.filter_map(move |(name, policy)| {
                let document = Kind::Policy.shown(&policy.spec);
                let policy = Policy::parse_for(&document, subject).ok()?;
                Some((name.clone(), policy))
            })
        };
        let device = Name::parse(OF_DEVICES).ok();
        let device = device.and_then(|name| catalog.get(Kind::Policy, &name).cloned());
        let device = device.map(|device| Kind::Policy.shown(&device.spec).into_owned());
        let groups = catalog
            .list(Kind::Group, None)
            .take_while(|_| catalog.has_group_policies());
        let of_groups = groups.map(|(name, _)| (name.clone(), catalog.policies_of_group(name)));
        let mut known = Self {
            of_groups: of_groups
                .filter(|(_, policies)| !policies.is_empty())
                .collect(),
            mark,
            device: device.and_then(|document| Policy::parse(&document).ok()),
            policies: all_for(Subject::App).collect(),
            attachable: may_attach(catalog).then(|| all_for(Subject::Device).collect()),
            unions: Mutex::default(),
            users: BTreeMap::new(),
        };
        let users = catalog.list(Kind::User, None);
        let users = users.map(|(name, user)| (name, User::of(user)));
        let users = users.filter(|(_, user)| !user.is_disabled);
        let users = users.map(|(name, user)| {
            let roles = user.roles.iter();
            let roles = roles.filter_map(|role| catalog.get(Kind::Role, role));
            let policies = roles.filter_map(|role| known.policies.get(&policy_of_role(role)?));
            let policies: Vec<_> = policies.cloned().collect();
            let account = Account {
                password: user.password.map(Arc::from),
                policy: (!policies.is_empty()).then(|| Policy::merge(policies)),
            };
            (name.clone(), account)
        });
        known.users = users.collect();
        known
    }

    fn named(&self, name: &str) -> Option<Policy> {
        self.policies.get(&Name::parse(name).ok()?).cloned()
    }
}

#[cfg(test)]
mod tests {
    use umbel_core::{catalog::Resource, time::Timestamp};

    use super::*;

    fn put(catalog: &mut Catalog, kind: Kind, name: &str, spec: &str, revision: u64) {
        let resource = Resource {
            spec: spec.to_owned(),
            revision,
            changed_at: Timestamp::default(),
            changed_by: "test".to_owned(),
        };
        catalog.put(kind, &Name::parse(name).unwrap(), Some(resource));
    }

    fn allowing(topic: &str) -> String {
        format!(
            r#"{{"Version":"2012-10-17","Statement":[{{"Effect":"Allow","Action":"iot:Publish","Resource":"topic/{topic}"}}]}}"#
        )
    }

    fn may(policy: &Policy, topic: &str) -> bool {
        use umbel_core::{ids::ClientId, policy::Context};

        let client = ClientId::parse("c").unwrap();
        policy
            .compile(&Context::new(client))
            .may_publish(topic, false)
    }

    fn rulebook(users: &[(&str, UserPolicy)]) -> Rulebook {
        let users = users
            .iter()
            .map(|(name, policy)| ((*name).to_owned(), (Arc::from("hash"), policy.clone())));
        Rulebook {
            device: None,
            app: None,
            users: users.collect(),
            catalogued: RwLock::default(),
        }
    }

    #[test]
    fn somebody_of_the_catalog_may_do_what_the_policies_of_the_roles_say() {
        let (rules, mut catalog) = (rulebook(&[]), Catalog::default());
        put(&mut catalog, Kind::Policy, "a", &allowing("a"), 1);
        put(&mut catalog, Kind::Policy, "b", &allowing("b"), 2);
        for (revision, role) in [(3, "a"), (4, "b")] {
            let spec = format!(r#"{{"policy":"{role}"}}"#);
            put(&mut catalog, Kind::Role, role, &spec, revision);
        }
        let anna = r#"{"password":"set","roles":["a","b","viewer"]}"#;
        put(&mut catalog, Kind::User, "anna", anna, 5);
        put(
            &mut catalog,
            Kind::User,
            "otto",
            r#"{"roles":["viewer"]}"#,
            6,
        );
        assert!(rules.adopt(&catalog));
        assert!(!rules.adopt(&catalog), "nothing is new");
        let anna = rules.account("anna").unwrap().policy.unwrap();
        let may = ["a", "b", "c"].map(|topic| may(&anna, topic));
        assert_eq!(may, [true, true, false]);
        assert!(rules.account("otto").unwrap().policy.is_none());
        assert!(rules.account("eva").is_none());
        put(&mut catalog, Kind::User, "anna", r#"{"disabled":true}"#, 7);
        assert!(rules.adopt(&catalog));
        assert!(rules.account("anna").is_none());
    }

    #[test]
    fn what_stands_in_the_configuration_wins() {
        let own = Policy::parse_for(&allowing("own"), Subject::App).unwrap();
        let named = |name: &str| UserPolicy::Named(Name::parse(name).unwrap());
        let mut rules = rulebook(&[
            ("own", UserPolicy::Own(own.clone())),
            ("named", named("shop")),
            ("other", named("missing")),
            ("app", UserPolicy::OfApps),
        ]);
        let mut catalog = Catalog::default();
        for (revision, name) in [(1, "shop"), (2, "app"), (3, "device")] {
            put(&mut catalog, Kind::Policy, name, &allowing(name), revision);
        }
        put(&mut catalog, Kind::User, "own", r#"{"roles":["admin"]}"#, 4);
        rules.adopt(&catalog);
        let may_of = |rules: &Rulebook, user: &str, topic| {
            may(&rules.account(user).unwrap().policy.unwrap(), topic)
        };
        assert!(may_of(&rules, "own", "own") && !may_of(&rules, "own", "app"));
        assert!(may_of(&rules, "named", "shop") && !may_of(&rules, "named", "app"));
        assert!(!may_of(&rules, "other", "app"));
        assert!(may_of(&rules, "app", "app") && !may_of(&rules, "app", "shop"));
        assert!(may(&rules.device(), "device"));
        (rules.device, rules.app) = (Some(own.clone()), Some(own));
        assert!(may(&rules.device(), "own") && !may(&rules.device(), "device"));
        assert!(may_of(&rules, "app", "own") && !may_of(&rules, "app", "app"));
    }
}
