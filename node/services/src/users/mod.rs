//! Users and API tokens: identities, credentials and permissions.
//!
//! The catalog stores the users. [`UserService`] watches the catalog and authenticates requests for
//! the API listeners from memory ([`Gatekeeper`]). Changes to users, sessions and tokens go through
//! the catalog, so they apply on every node. This module also verifies the passwords of MQTT apps
//! ([`PasswordChecker`]).

mod aws_keys;
mod bootstrap;
mod directory;
mod gatekeeper;
mod login_link;
mod oidc;
mod password_checks;
mod password_hashes;
mod prepare;
mod sessions;
mod settings;
mod sso;
#[cfg(test)]
mod tests;
mod token_usage;

use std::{path::PathBuf, sync::Arc};

use rand::{RngExt as _, distr::Alphanumeric};
use tokio::sync::watch;
use umbel_actors::{
    ports::{BoxFuture, Clock},
    tasks::{Next, Task, TaskHandle},
};
use umbel_cluster::meta::{Freshness, Source};
use umbel_core::{
    access::Permissions,
    catalog::{Catalog, Change, Kind, Outcome},
    ids::Name,
    time::Timestamp,
    users::secret::{self, Purpose, RANDOM_LEN},
};

use self::{
    bootstrap::create_local_admin_token,
    directory::{Digest, Directory, hash_secret},
    login_link::UsedLinks,
    oidc::Oidc,
};
use crate::{
    access::{AuthMethod, Principal},
    catalog::{CatalogService, Refused},
    certificates::Vault,
};

pub use self::{
    aws_keys::with_signing_key,
    bootstrap::bootstrap,
    gatekeeper::{
        AuthenticationError, Callback, Gatekeeper, LinkLogin, Login, NewSession, PasswordChange,
        Secret, Session, SessionView,
    },
    login_link::login_code,
    password_checks::{PasswordChecker, PasswordError},
    prepare::prepare_change,
    settings::{OidcSettings, UserSettings},
};
pub(crate) use prepare::{is_current_password, split_password};

/// Principal name of local callers.
const LOCAL_PRINCIPAL: &str = "local";

/// Catalog operations that user management needs.
pub trait CatalogAccess: Send + Sync + 'static {
    /// Calls `read` with the current catalog.
    fn read(&self, read: &mut dyn FnMut(&Catalog));
    /// Subscribes to the latest known catalog revision.
    fn watch(&self) -> watch::Receiver<u64>;
    fn change(&self, change: Change) -> BoxFuture<'_, Result<Outcome, Refused>>;
    /// Waits until this node has every change committed before the call, and returns the revision.
    fn catch_up(&self) -> BoxFuture<'_, Result<u64, Refused>>;
    /// Returns the last recorded use of a token.
    fn last_use(&self, token: &Name) -> Option<Timestamp>;
    /// Records the last use of tokens.
    fn record_uses(&self, uses: Vec<(Name, Timestamp)>) -> BoxFuture<'_, Result<(), Refused>>;
}

/// Authenticates users, login sessions and API tokens.
pub struct UserService {
    catalog: Arc<dyn CatalogAccess>,
    passwords: Arc<PasswordChecker>,
    clock: Arc<dyn Clock>,
    directory: Arc<Directory>,
    local_anonymous: Principal,
    /// Principal of the local admin token.
    local_admin: Principal,
    machine_key_hash: Digest,
    machine_key_file: PathBuf,
    used_links: UsedLinks,
    /// The identity provider, if configured.
    oidc: Option<Oidc>,
    /// Provides the key that decrypts stored secrets.
    vault: Option<Arc<dyn Vault>>,
    freshness: Arc<Freshness>,
    _tasks: [TaskHandle; 2],
}

impl UserService {
    /// Writes the machine key, and starts to follow the users and tokens in the catalog.
    pub fn new(
        settings: &UserSettings,
        catalog: &CatalogService,
        freshness: &Arc<Freshness>,
    ) -> Self {
        let (machine_key, machine_key_file) = create_local_admin_token(&settings.data_dir);
        let catalog_access = Arc::clone(&catalog.store) as Arc<dyn CatalogAccess>;
        let passwords = Arc::clone(&catalog.password_checker);
        let clock = Arc::clone(&catalog.clock);
        Self::start(
            catalog_access,
            passwords,
            clock,
            &machine_key,
            machine_key_file,
        )
        .with_vault(Arc::clone(&catalog.store) as Arc<dyn Vault>)
        .with_freshness(freshness)
        .with_provider(settings.oidc.clone().map(Oidc::new))
    }

    /// Starts watching the catalog. `machine_key` is the local admin token, which has all permissions and
    /// is stored in `machine_key_file`.
    pub fn start(
        catalog: Arc<dyn CatalogAccess>,
        passwords: Arc<PasswordChecker>,
        clock: Arc<dyn Clock>,
        machine_key: &str,
        machine_key_file: PathBuf,
    ) -> Self {
        let directory = Arc::new(Directory::default());
        let mut revision_watch = catalog.watch();
        let refresh = {
            let catalog = Arc::clone(&catalog);
            let directory = Arc::clone(&directory);
            move |revision| directory.refresh(revision, |read| catalog.read(read))
        };
        refresh(*revision_watch.borrow_and_update());

        let task = Task::new("user_reload")
            .on(revision_watch.clone())
            .delayed();
        let reload = task.spawn((revision_watch, refresh), |(revision_watch, refresh)| {
            let revision = *revision_watch.borrow();
            let refresh = refresh.clone();
            Box::pin(async move {
                // A refresh can be slow with thousands of users.
                tokio::task::spawn_blocking(move || refresh(revision)).await?;
                Ok(Next::Scheduled)
            })
        });
        let tasks = [reload, token_usage::spawn(&catalog, &directory)];

        let local_principal = |permissions| Principal {
            name: Arc::from(LOCAL_PRINCIPAL),
            auth_method: AuthMethod::Local,
            permissions: Arc::new(permissions),
        };
        Self {
            catalog,
            passwords,
            clock,
            directory,
            local_anonymous: local_principal(Permissions::local_anonymous()),
            local_admin: local_principal(Permissions::all()),
            machine_key_hash: hash_secret(machine_key),
            machine_key_file,
            used_links: UsedLinks::default(),
            oidc: None,
            vault: None,
            freshness: Freshness::standalone(),
            _tasks: tasks,
        }
    }

    /// Returns `true` if any user exists. A new cluster has none.
    pub(crate) fn has_users(&self) -> bool {
        let mut has_users = false;
        self.catalog.read(&mut |catalog| {
            has_users = catalog.list(Kind::User, None).next().is_some();
        });
        has_users
    }

    /// Accepts tokens and sessions only while the catalog is current.
    pub(crate) fn with_freshness(mut self, freshness: &Arc<Freshness>) -> Self {
        freshness.track_revision(Source::Catalog, self.directory.revision());
        self.freshness = Arc::clone(freshness);
        self
    }

    /// Enables login through an identity provider.
    pub(crate) fn with_provider(mut self, oidc: Option<Oidc>) -> Self {
        self.oidc = oidc;
        self
    }

    /// Commits a change and waits until the local cache reflects it.
    async fn change(&self, change: Change) -> Result<Outcome, Refused> {
        let outcome = self.catalog.change(change).await?;
        self.directory.wait_for_revision(outcome.revision()).await;
        Ok(outcome)
    }
}

/// Generates a random secret.
fn new_secret(purpose: Purpose) -> String {
    let mut random = [0; RANDOM_LEN];
    random.fill_with(|| rand::rng().sample(Alphanumeric));
    secret::compose(purpose, &random)
}
