//! Effective policies and app accounts. The configuration file takes precedence over the catalog.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use parking_lot::{Mutex, RwLock};
use umbel_core::{
    access::{Permissions, policy_of_role},
    catalog::{Catalog, Kind, may_attach_policies},
    device::IdClaim,
    ids::Name,
    policy::{DEFAULT_DEVICE_POLICY, NO_PERMISSIONS_POLICY, Policy, Subject},
    shared_map::SharedMap,
    users::{Token, User},
};

use super::{
    deleted_users::{DeletedUsers, creation_revision},
    dependencies::{Dependency, Invalidations},
    settings::{IdentitySettings, UserPolicy},
    signed,
};

/// Name of the catalog policy for apps without a policy of their own.
const DEFAULT_APP_POLICY: &str = "app";
/// Maximum number of cached unions of attached policies. Others are merged on each connect.
const UNIONS_MAX: usize = 1_000;

/// An account that authenticates with a user name and a password.
#[derive(Clone, Debug)]
pub(super) struct Account {
    /// The hash of the password.
    pub(super) password_hash: Option<Arc<str>>,
    /// An account without a policy cannot connect.
    pub(super) policy: Option<Policy>,
    pub(super) claim: IdClaim,
    /// Replaces `policy`.
    pub(super) end_user: Option<Arc<Permissions>>,
}

/// Resolves policies and accounts from the configuration and the catalog.
pub(super) struct PolicyResolver {
    device_policy: Option<Policy>,
    app_policy: Option<Policy>,
    pub(super) inline_name_pattern: Option<String>,
    users: BTreeMap<String, (Arc<str>, UserPolicy)>,
    catalog_policies: RwLock<Arc<CatalogPolicies>>,
    /// The principals of changed users and tokens, and whether the password was replaced.
    account_changes: Mutex<BTreeMap<String, bool>>,
    pub(super) deleted_users: DeletedUsers,
    /// Their sessions remain for a rotation, but publish no will.
    pub(super) deleted_tokens: DeletedUsers,
}

/// Policies and accounts parsed from the catalog.
#[derive(Debug, Default)]
struct CatalogPolicies {
    /// The catalog that it was read from.
    source: Catalog,
    device_policy: Option<Policy>,
    /// Policies parsed for apps.
    app_policies: SharedMap<Name, Policy>,
    /// Policies parsed for devices. `None` while attachments are disabled.
    attachable_policies: Option<SharedMap<Name, Policy>>,
    /// The policies that groups have or inherit.
    group_policies: SharedMap<Name, Vec<Name>>,
    /// Cached unions, by policy names.
    unions: Mutex<HashMap<Box<[Name]>, Policy>>,
    /// Cached `Deny` statements, by group names.
    denials: Mutex<HashMap<Box<[Name]>, Option<Policy>>>,
    users: SharedMap<Name, Account>,
}

impl PolicyResolver {
    pub(super) fn new(settings: &IdentitySettings) -> Self {
        let users = settings.users.iter().map(|user| {
            let hash = Arc::from(user.password_hash.as_str());
            (user.name.clone(), (hash, user.policy.clone()))
        });
        Self {
            device_policy: settings.device_policy.clone(),
            app_policy: settings.app_policy.clone(),
            inline_name_pattern: settings.inline_name_pattern.clone(),
            users: users.collect(),
            catalog_policies: RwLock::default(),
            account_changes: Mutex::default(),
            deleted_users: DeletedUsers::default(),
            deleted_tokens: DeletedUsers::default(),
        }
    }

    /// Returns the default policy of devices.
    pub(super) fn default_device_policy(&self) -> Policy {
        let configured = self.device_policy.clone();
        let from_catalog = || self.catalog_policies.read().device_policy.clone();
        configured
            .or_else(from_catalog)
            .unwrap_or_else(Policy::device_default)
    }

    /// Returns whether the user with this creation revision is gone, or replaced by a newer one. For
    /// a token, returns whether it is gone or has another user.
    pub(super) fn is_deleted(&self, principal: &str, revision: u64) -> bool {
        if let Some(token) = signed::token_name(principal) {
            return signed::user_revision(&self.catalog(), token) != Some(revision);
        }

        !self.users.contains_key(principal)
            && User::parse_name(principal).is_some_and(|name| {
                creation_revision(&self.catalog_policies.read().source, &name)
                    .is_none_or(|current| current > revision)
            })
    }

    pub(super) fn catalog(&self) -> Catalog {
        self.catalog_policies.read().source.clone()
    }

    /// Returns the union of catalog policies for an app. It allows nothing if one is missing, because that one could deny.
    pub(super) fn for_app(&self, names: &[Name]) -> Policy {
        let catalog_policies = Arc::clone(&self.catalog_policies.read());
        let policies: Option<Vec<_>> = names
            .iter()
            .map(|name| catalog_policies.app_policies.get(name).cloned())
            .collect();
        match policies.as_deref() {
            Some([single_policy]) => single_policy.clone(),
            _ => Policy::merge(policies.unwrap_or_default()),
        }
    }

    /// Returns `true` if certificates can have attached policies.
    pub(super) fn may_attach(&self) -> bool {
        self.catalog_policies.read().attachable_policies.is_some()
    }

    /// Returns `true` if any group has a policy.
    pub(super) fn has_group_policies(&self) -> bool {
        !self.catalog_policies.read().group_policies.is_empty()
    }

    /// Returns the union of the attached policies and the policies of `groups`.
    pub(super) fn for_group_member(&self, attached: &[Name], groups: &[Name]) -> Policy {
        if groups.is_empty() {
            return self.for_attachments(attached);
        }
        let catalog_policies = Arc::clone(&self.catalog_policies.read());
        let inherited = groups
            .iter()
            .filter_map(|group| catalog_policies.group_policies.get(group));
        let names: BTreeSet<_> = inherited.flatten().chain(attached).cloned().collect();
        self.for_attachments(&Vec::from_iter(names))
    }

    /// Returns the union of the policies of `groups`, if they have any.
    pub(super) fn policy_of_groups(&self, groups: &[Name]) -> Option<Policy> {
        let has_group_policy = groups.iter().any(|group| {
            self.catalog_policies
                .read()
                .group_policies
                .get(group)
                .is_some()
        });
        has_group_policy.then(|| self.for_group_member(&[], groups))
    }

    pub(super) fn denials_of_groups(&self, groups: &[Name]) -> Option<Policy> {
        let catalog_policies = Arc::clone(&self.catalog_policies.read());
        let group_policy = self.policy_of_groups(groups)?;
        let mut denials = catalog_policies.denials.lock();
        if denials.len() >= UNIONS_MAX {
            denials.clear();
        }
        denials
            .entry(groups.into())
            .or_insert_with(|| group_policy.denials())
            .clone()
    }

    /// Returns the effective policy for a certificate with these attachments. A missing policy
    /// allows nothing.
    pub(super) fn for_attachments(&self, policy_names: &[Name]) -> Policy {
        if policy_names.is_empty() {
            return self.default_device_policy();
        }

        let catalog_policies = Arc::clone(&self.catalog_policies.read());
        let lookup = |name: &Name| {
            if name.as_str() == DEFAULT_DEVICE_POLICY {
                return Some(self.default_device_policy());
            }
            catalog_policies
                .attachable_policies
                .as_ref()?
                .get(name)
                .cloned()
        };
        if let [single_name] = policy_names {
            return lookup(single_name).unwrap_or_else(Policy::deny_all);
        }

        let cached = catalog_policies.unions.lock().get(policy_names).cloned();
        if let Some(cached) = cached {
            return cached;
        }

        let union = Policy::merge(policy_names.iter().filter_map(lookup));
        let mut unions = catalog_policies.unions.lock();
        if unions.len() < UNIONS_MAX {
            unions.insert(policy_names.into(), union.clone());
        }
        drop(unions);
        union
    }

    /// Returns `true` if all these policies exist.
    pub(super) fn has_policies(&self, policies: &[Name]) -> bool {
        let catalog_policies = Arc::clone(&self.catalog_policies.read());
        let attachable = catalog_policies.attachable_policies.as_ref();
        policies.iter().all(|name| {
            [DEFAULT_DEVICE_POLICY, NO_PERMISSIONS_POLICY].contains(&name.as_str())
                || attachable.is_some_and(|attachable| attachable.get(name).is_some())
        })
    }

    pub(super) fn is_policy_of_configured_app(&self, name: &Name) -> bool {
        let mut users = self.users.values();
        users.any(|(_, policy)| matches!(policy, UserPolicy::Named(named) if named == name))
    }

    /// Looks up an account. An app in the configuration hides a catalog user of the same name.
    pub(super) fn account(&self, name: &str) -> Option<Account> {
        let catalog_policies = Arc::clone(&self.catalog_policies.read());
        let Some((password_hash, policy)) = self.users.get(name) else {
            return catalog_policies
                .users
                .get(&Name::parse(name).ok()?)
                .cloned();
        };

        let app_default = || {
            let configured = self.app_policy.clone();
            configured
                .or_else(|| catalog_policies.policy_by_name(DEFAULT_APP_POLICY))
                .unwrap_or_else(Policy::app_default)
        };
        let policy = match policy {
            UserPolicy::File(policy) => policy.clone(),
            // An undefined policy allows nothing.
            UserPolicy::Named(name) => catalog_policies
                .app_policies
                .get(name)
                .cloned()
                .unwrap_or_else(Policy::deny_all),
            UserPolicy::AppDefault => app_default(),
        };

        Some(Account {
            password_hash: Some(Arc::clone(password_hash)),
            policy: Some(policy),
            claim: IdClaim::StaticUser,
            end_user: None,
        })
    }

    pub(super) fn device_dependencies(
        &self,
        attached: &[Name],
        groups: &[Name],
        add_dependency: &mut impl FnMut(Dependency<'_>),
    ) {
        for group in groups {
            add_dependency(Dependency::Resource(Kind::Group, group.as_str()));
        }

        let catalog_policies = self.catalog_policies.read();
        let inherited = groups
            .iter()
            .filter_map(|group| catalog_policies.group_policies.get(group));
        let mut policies = inherited.flatten().chain(attached).peekable();
        add_dependency(match policies.peek() {
            Some(_) => Dependency::Attachments,
            None => Dependency::Resource(Kind::Policy, DEFAULT_DEVICE_POLICY),
        });
        for policy in policies {
            add_dependency(Dependency::Resource(Kind::Policy, policy.as_str()));
        }
    }

    pub(super) fn account_dependencies(
        &self,
        user: &str,
        add_dependency: &mut impl FnMut(Dependency<'_>),
    ) {
        match self.users.get(user).map(|(_, policy)| policy) {
            Some(UserPolicy::File(_)) => {},
            Some(UserPolicy::Named(name)) => {
                add_dependency(Dependency::Resource(Kind::Policy, name.as_str()));
            },
            Some(UserPolicy::AppDefault) => {
                add_dependency(Dependency::Resource(Kind::Policy, DEFAULT_APP_POLICY));
            },
            None => {
                if let Ok(user) = Name::parse(user) {
                    self.catalog_policies
                        .read()
                        .user_dependencies(&user, add_dependency);
                }
            },
        }
    }

    pub(super) fn token_dependencies(
        &self,
        name: &str,
        add_dependency: &mut impl FnMut(Dependency<'_>),
    ) {
        let catalog_policies = self.catalog_policies.read();
        let token = Name::parse(name).ok().and_then(|name| {
            Token::from_resource(catalog_policies.source.get(Kind::Token, &name)?)
        });
        if let Some(token) = token {
            catalog_policies.user_dependencies(&token.user, add_dependency);
            for role in &token.roles {
                add_dependency(Dependency::Resource(Kind::Role, role.as_str()));
            }
        }
    }

    pub(super) fn apply_catalog(&self, catalog: &Catalog, invalidations: &Invalidations) {
        let previous = Arc::clone(&self.catalog_policies.read());
        let Some(updated) = previous.updated(catalog).map(Arc::new) else {
            return;
        };
        *self.catalog_policies.write() = Arc::clone(&updated);

        let changed_names = |kind| catalog.changed_since(&previous.source, kind);
        let changed_users = changed_names(Kind::User);
        let mut changed_tokens = changed_names(Kind::Token);
        if !changed_users.is_empty() {
            let user_tokens = catalog.list(Kind::Token, None).filter(|(_, token)| {
                Token::from_resource(token).is_some_and(|token| changed_users.contains(&token.user))
            });
            changed_tokens.extend(user_tokens.map(|(name, _)| name.clone()));
        }

        let mut account_changes = self.account_changes.lock();
        for name in changed_users
            .iter()
            .filter(|name| !self.users.contains_key(name.as_str()))
        {
            self.deleted_users
                .record_change(name.as_str(), catalog.get(Kind::User, name));
            let versions = previous.users.get(name).zip(updated.users.get(name));
            *account_changes.entry(name.to_string()).or_default() |=
                versions.is_some_and(|(old, new)| {
                    new.password_hash != old.password_hash || new.claim != old.claim
                });
        }
        for name in changed_tokens {
            self.deleted_tokens.record_change(
                &signed::principal(name.as_str()),
                catalog.get(Kind::Token, &name),
            );
            self.deleted_users
                .record_token_change(&name, &previous.source, catalog);
            // An open connection holds its client ID, session and will for the previous user.
            let [old_user, new_user] = [&previous.source, catalog]
                .map(|version| signed::user_revision(version, name.as_str()));
            *account_changes
                .entry(signed::principal(name.as_str()))
                .or_default() |= old_user.zip(new_user).is_some_and(|(old, new)| old != new);
        }

        drop(account_changes);
        updated.invalidate_since(&previous, invalidations);
    }

    pub(super) fn take_account_changes(&self) -> BTreeMap<String, bool> {
        std::mem::take(&mut *self.account_changes.lock())
    }
}

impl CatalogPolicies {
    fn user_dependencies(&self, user: &Name, add_dependency: &mut impl FnMut(Dependency<'_>)) {
        let Some(user) = self.source.get(Kind::User, user) else {
            return;
        };
        for name in &User::from_resource(user).roles {
            add_dependency(Dependency::Resource(Kind::Role, name.as_str()));
            if let Some(role) = self.source.get(Kind::Role, name)
                && let Some(policy) = policy_of_role(role)
            {
                add_dependency(Dependency::Resource(Kind::Policy, policy.as_str()));
            }
        }
    }

    fn invalidate_since(&self, previous: &Self, invalidations: &Invalidations) {
        for kind in [Kind::Policy, Kind::Role] {
            for name in self.source.changed_since(&previous.source, kind) {
                // Attaching a policy changes its resource, but not its document.
                let [old, new] = [previous, self]
                    .map(|version| Some(kind.redact(&version.source.get(kind, &name)?.spec)));
                if old != new {
                    invalidations.add(Dependency::Resource(kind, name.as_str()));
                }
            }
        }

        for group in self.group_policies.changed_since(&previous.group_policies) {
            invalidations.add(Dependency::Resource(Kind::Group, group.as_str()));
        }
        if self.attachable_policies.is_some() != previous.attachable_policies.is_some() {
            invalidations.add(Dependency::Attachments);
        }
    }

    /// The state for a later catalog, or `None` if nothing differs. Reads only the resources that changed.
    fn updated(&self, catalog: &Catalog) -> Option<Self> {
        let changed_names = |kind| catalog.changed_since(&self.source, kind);
        let changed_policies = changed_names(Kind::Policy);
        let mut changed_roles = changed_names(Kind::Role);
        let mut changed_users = changed_names(Kind::User);
        let has_groups = catalog.has_group_policies() || !self.group_policies.is_empty();
        let changed_groups = if has_groups {
            changed_names(Kind::Group)
        } else {
            BTreeSet::new()
        };
        let may_attach = may_attach_policies(catalog);

        if may_attach == self.attachable_policies.is_some()
            && !self.signing_tokens_differ(catalog)
            && [
                &changed_policies,
                &changed_roles,
                &changed_users,
                &changed_groups,
            ]
            .iter()
            .all(|names| names.is_empty())
        {
            return None;
        }

        let parse = |name: &Name, subject| {
            let document = Kind::Policy.redact(&catalog.get(Kind::Policy, name)?.spec);
            Policy::parse_for(&document, subject).ok()
        };
        let parse_all_for_devices = || {
            let resources = catalog.list(Kind::Policy, None);
            resources
                .filter_map(|(name, _)| Some((name.clone(), parse(name, Subject::Device)?)))
                .collect()
        };
        let mut next = Self {
            source: catalog.clone(),
            device_policy: self.device_policy.clone(),
            app_policies: self.app_policies.clone(),
            attachable_policies: may_attach.then(|| {
                self.attachable_policies
                    .clone()
                    .unwrap_or_else(parse_all_for_devices)
            }),
            group_policies: self.group_policies.clone(),
            unions: Mutex::default(),
            denials: Mutex::default(),
            users: self.users.clone(),
        };

        let dependents = |kind, name: &Name, dependent_kind| {
            let resources = catalog
                .required_by(kind, name)
                .filter(|(kind, _)| *kind == dependent_kind);
            resources.map(|(_, name)| name.clone()).collect::<Vec<_>>()
        };
        for name in &changed_policies {
            // A device-only policy does not parse for apps.
            next.app_policies.set(name, parse(name, Subject::App));
            if let Some(attachable) = &mut next.attachable_policies {
                attachable.set(name, parse(name, Subject::Device));
            }
            if name.as_str() == DEFAULT_DEVICE_POLICY {
                next.device_policy = parse(name, Subject::Device);
            }
            changed_roles.extend(dependents(Kind::Policy, name, Kind::Role));
        }

        changed_users.extend(
            changed_roles
                .iter()
                .flat_map(|role| dependents(Kind::Role, role, Kind::User)),
        );
        for name in &changed_users {
            let account = next.account(name);
            next.users.set(name, account);
        }
        for group in &changed_groups {
            next.update_group(group);
        }
        Some(next)
    }

    /// Only signing tokens can have MQTT connections.
    fn signing_tokens_differ(&self, catalog: &Catalog) -> bool {
        let changed = catalog.changed_since(&self.source, Kind::Token);
        let versions = changed
            .iter()
            .flat_map(|name| [catalog, &self.source].map(|version| version.get(Kind::Token, name)));
        versions
            .filter_map(|token| Token::from_resource(token?))
            .any(|token| token.is_for_aws)
    }

    fn account(&self, name: &Name) -> Option<Account> {
        let resource = self.source.get(Kind::User, name)?;
        let user = User::from_resource(resource);
        let roles = user
            .roles
            .iter()
            .filter_map(|role| self.source.get(Kind::Role, role));
        let policies = roles.filter_map(|role| self.app_policies.get(&policy_of_role(role)?));
        let policies: Vec<_> = policies.cloned().collect();
        (!user.is_disabled).then(|| Account {
            password_hash: user.password_hash.map(Arc::from),
            policy: (!policies.is_empty()).then(|| Policy::merge(policies)),
            claim: IdClaim::User(User::creation_revision(resource)),
            end_user: Permissions::of_end_user(&self.source, name.as_str(), &user.roles)
                .map(Arc::new),
        })
    }

    /// Updates the policies of a group and of the groups below it.
    fn update_group(&mut self, group: &Name) {
        for name in self
            .source
            .group_descendants(group, true)
            .iter()
            .chain([group])
        {
            let policies = self.source.policies_of_group(name);
            self.group_policies
                .set(name, (!policies.is_empty()).then_some(policies));
        }
    }

    fn policy_by_name(&self, name: &str) -> Option<Policy> {
        self.app_policies.get(&Name::parse(name).ok()?).cloned()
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

    fn make_resolver(users: &[(&str, UserPolicy)]) -> PolicyResolver {
        let users = users
            .iter()
            .map(|(name, policy)| ((*name).to_owned(), (Arc::from("hash"), policy.clone())));
        PolicyResolver {
            device_policy: None,
            app_policy: None,
            inline_name_pattern: None,
            users: users.collect(),
            catalog_policies: RwLock::default(),
            account_changes: Mutex::default(),
            deleted_users: DeletedUsers::default(),
            deleted_tokens: DeletedUsers::default(),
        }
    }

    #[test]
    fn catalog_user_gets_the_policies_of_its_roles() {
        let (resolver, mut catalog) = (make_resolver(&[]), Catalog::default());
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
        let affects_anna = |catalog: &Catalog| {
            let mut keys = BTreeSet::new();
            resolver.account_dependencies("anna", &mut |dependency| {
                keys.insert(dependency.key());
            });
            let invalidations = Invalidations::default();
            resolver.apply_catalog(catalog, &invalidations);
            !invalidations.take().is_disjoint(&keys)
        };
        affects_anna(&catalog);
        for (kind, name, spec, is_used) in [
            (Kind::Policy, "c", allowing("c"), false),
            (Kind::Policy, "b", allowing("b*"), true),
            (Kind::Role, "c", "{}".to_owned(), false),
            (
                Kind::Role,
                "a",
                r#"{"description":"","policy":"a"}"#.to_owned(),
                true,
            ),
        ] {
            put(&mut catalog, kind, name, &spec, 7);
            assert_eq!(affects_anna(&catalog), is_used, "{kind} {name}");
        }
        let anna = resolver.account("anna").unwrap().policy.unwrap();
        let allowed = ["a", "b", "c"].map(|topic| may(&anna, topic));
        assert_eq!(allowed, [true, true, false]);
        assert!(resolver.account("otto").unwrap().policy.is_none());
        assert!(resolver.account("eva").is_none());
        put(&mut catalog, Kind::User, "anna", r#"{"disabled":true}"#, 7);
        resolver.take_account_changes();
        assert!(
            !affects_anna(&catalog),
            "her principal finds her connections"
        );
        assert_eq!(
            resolver.take_account_changes(),
            [("anna".to_owned(), false)].into()
        );
        assert!(resolver.account("anna").is_none());
    }

    #[test]
    fn configuration_overrides_the_catalog() {
        let file_policy = Policy::parse_for(&allowing("own"), Subject::App).unwrap();
        let catalog_policy = |name: &str| UserPolicy::Named(Name::parse(name).unwrap());
        let mut resolver = make_resolver(&[
            ("own", UserPolicy::File(file_policy.clone())),
            ("named", catalog_policy("shop")),
            ("other", catalog_policy("missing")),
            ("app", UserPolicy::AppDefault),
        ]);
        let mut catalog = Catalog::default();
        for (revision, name) in [(1, "shop"), (2, "app"), (3, "device")] {
            put(&mut catalog, Kind::Policy, name, &allowing(name), revision);
        }
        put(&mut catalog, Kind::User, "own", r#"{"roles":["admin"]}"#, 4);
        resolver.apply_catalog(&catalog, &Invalidations::default());
        let user_may = |resolver: &PolicyResolver, user: &str, topic| {
            may(&resolver.account(user).unwrap().policy.unwrap(), topic)
        };
        assert!(user_may(&resolver, "own", "own") && !user_may(&resolver, "own", "app"));
        assert!(user_may(&resolver, "named", "shop") && !user_may(&resolver, "named", "app"));
        assert!(!user_may(&resolver, "other", "app"));
        assert!(user_may(&resolver, "app", "app") && !user_may(&resolver, "app", "shop"));
        assert!(may(&resolver.default_device_policy(), "device"));
        (resolver.device_policy, resolver.app_policy) =
            (Some(file_policy.clone()), Some(file_policy));
        assert!(
            may(&resolver.default_device_policy(), "own")
                && !may(&resolver.default_device_policy(), "device")
        );
        assert!(user_may(&resolver, "app", "own") && !user_may(&resolver, "app", "app"));
    }
}
