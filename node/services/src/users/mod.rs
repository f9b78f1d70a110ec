//! People and programs: who there is, what proves it, and what they may do.
//!
//! The catalog says who there is. [`UserService`] follows it and answers for the doors of the API ([`Gatekeeper`]) from memory;
//! what changes people, their sessions and their tokens goes through the catalog and so holds on every node. Passwords of MQTT
//! apps are checked in the same place ([`PasswordChecks`]).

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

use rand::{Rng as _, distr::Alphanumeric};
use tokio::sync::watch;
use umbel_actors::{
    ports::{BoxFuture, Clock},
    tasks::{Next, Task, TaskHandle},
};
use umbel_cluster::meta::{Freshness, Source};
use umbel_core::{
    access::Rights,
    catalog::{Catalog, Change, Kind, Outcome},
    ids::Name,
    time::Timestamp,
    users::secret::{self, Purpose, RANDOM},
};

use self::{
    bootstrap::new_key,
    directory::{Digest, Directory, hashed},
    login_link::UsedLinks,
    oidc::Oidc,
};
use crate::{
    access::{Principal, Proof},
    catalog::{CatalogService, Refused},
    certificates::Vault,
};

pub use self::{
    aws_keys::with_signing_key,
    bootstrap::bootstrap,
    gatekeeper::{
        Callback, Denied, Gatekeeper, LinkLogin, Login, NewSession, PasswordChange, Secret,
        Session, SessionView,
    },
    login_link::login_code,
    password_checks::{PasswordChecks, PasswordError},
    prepare::prepared,
    settings::{OidcSettings, UserSettings},
};

/// Who asks on this machine.
const LOCAL: &str = "local";

/// What people need of the catalog.
pub trait Records: Send + Sync + 'static {
    /// Shows all resources.
    fn read(&self, read: &mut dyn FnMut(&Catalog));
    /// The number of the last change that is known, and word of later ones.
    fn watch(&self) -> watch::Receiver<u64>;
    /// Has a change made.
    fn change(&self, change: Change) -> BoxFuture<'_, Result<Outcome, Refused>>;
    /// Returns when all is known here that the cluster knew when this was asked, with the number of the last change.
    fn catch_up(&self) -> BoxFuture<'_, Result<u64, Refused>>;
    /// When a token was used last, as far as it was noted.
    fn last_use(&self, token: &Name) -> Option<Timestamp>;
    /// Notes when tokens were used last.
    fn note_uses(&self, uses: Vec<(Name, Timestamp)>) -> BoxFuture<'_, Result<(), Refused>>;
}

/// See the module.
pub struct UserService {
    records: Arc<dyn Records>,
    checks: Arc<PasswordChecks>,
    clock: Arc<dyn Clock>,
    directory: Arc<Directory>,
    local: Principal,
    /// Whoever can read the data folder.
    owner: Principal,
    key: Digest,
    key_file: PathBuf,
    used_links: UsedLinks,
    /// Who else says who people are.
    oidc: Option<Oidc>,
    /// What opens secrets that are sealed.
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
        let (key, key_file) = new_key(&settings.data_dir);
        let records = Arc::clone(&catalog.store) as Arc<dyn Records>;
        let (checks, clock) = (Arc::clone(&catalog.checks), Arc::clone(&catalog.clock));
        Self::start(records, checks, clock, (&key, key_file))
            .with_vault(Arc::clone(&catalog.store) as Arc<dyn Vault>)
            .with_freshness(freshness)
            .with_provider(settings.oidc.clone().map(Oidc::new))
    }

    /// Follows the catalog from now on. The key is the machine's own, and in this file: whoever shows it may do everything.
    pub fn start(
        records: Arc<dyn Records>,
        checks: Arc<PasswordChecks>,
        clock: Arc<dyn Clock>,
        (key, key_file): (&str, PathBuf),
    ) -> Self {
        let directory = Arc::new(Directory::default());
        let mut heard = records.watch();
        let refresh = {
            let (records, directory) = (Arc::clone(&records), Arc::clone(&directory));
            move |revision| directory.refresh(revision, |read| records.read(read))
        };
        refresh(*heard.borrow_and_update());
        let task = Task::new("user_reload").on(heard.clone()).delayed();
        let reload = task.spawn((heard, refresh), |(heard, refresh)| {
            let (revision, refresh) = (*heard.borrow(), refresh.clone());
            Box::pin(async move {
                // With thousands of people it takes a while.
                tokio::task::spawn_blocking(move || refresh(revision)).await?;
                Ok(Next::Scheduled)
            })
        });
        let tasks = [reload, token_usage::spawn(&records, &directory)];
        let of_here = |rights| Principal {
            name: Arc::from(LOCAL),
            by: Proof::Local,
            rights: Arc::new(rights),
        };
        Self {
            records,
            checks,
            clock,
            directory,
            local: of_here(Rights::of_strangers()),
            owner: of_here(Rights::everything()),
            key: hashed(key),
            key_file,
            used_links: UsedLinks::default(),
            oidc: None,
            vault: None,
            freshness: Freshness::alone(),
            _tasks: tasks,
        }
    }

    /// Whether anybody may log in: not in a cluster that was just made.
    pub(crate) fn has_users(&self) -> bool {
        let mut has_users = false;
        self.records.read(&mut |catalog| {
            has_users = catalog.list(Kind::User, None).next().is_some();
        });
        has_users
    }

    /// Accepts tokens and sessions only while the catalog is current.
    pub(crate) fn with_freshness(mut self, freshness: &Arc<Freshness>) -> Self {
        freshness.include(Source::Catalog, self.directory.revision());
        self.freshness = Arc::clone(freshness);
        self
    }

    /// Lets in whom an identity provider knows, too.
    pub(crate) fn with_provider(mut self, oidc: Option<Oidc>) -> Self {
        self.oidc = oidc;
        self
    }

    /// Has a change made, and waits until it holds here.
    async fn change(&self, change: Change) -> Result<Outcome, Refused> {
        let outcome = self.records.change(change).await?;
        self.directory.knows(outcome.revision()).await;
        Ok(outcome)
    }
}

/// A secret that nobody can guess.
fn new_secret(purpose: Purpose) -> String {
    let mut random = [0; RANDOM];
    random.fill_with(|| rand::rng().sample(Alphanumeric));
    secret::compose(purpose, &random)
}
