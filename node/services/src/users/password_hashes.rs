//! Hashes of passwords: argon2id, on threads of their own and only a few at a time.

use std::sync::Arc;

use argon2::password_hash;
use tokio::sync::Semaphore;
use umbel_pki::password::{hash, verify};

/// Hashes computed at once: each takes 19 MiB and tens of milliseconds.
const AT_ONCE: usize = 2;
/// Those that may wait for their turn; more are refused at once.
const WAITING_MAX: usize = 256;

/// Too many wait already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Busy;

/// The place where all hashes of a node are computed. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Hashes {
    turns: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
    /// Checked for users that do not exist, so that they take as long as those that do.
    decoy: Arc<str>,
}

impl Hashes {
    pub(crate) fn new() -> Result<Self, password_hash::Error> {
        Ok(Self {
            turns: Arc::new(Semaphore::new(AT_ONCE)),
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
            decoy: Arc::from(hash(b"nobody has this password")?),
        })
    }

    /// Whether a password is the one of a hash. Without a hash it never is, and takes as long. `is_late` is asked when its
    /// turn comes.
    pub(crate) async fn verify<E: From<Busy>>(
        &self,
        hash: Option<&str>,
        password: Vec<u8>,
        is_late: impl FnOnce() -> Result<(), E>,
    ) -> Result<bool, E> {
        let known = Arc::from(hash.unwrap_or(&self.decoy));
        let is_known = hash.is_some();
        let right = self.in_turn(is_late, move || verify(&known, &password));
        Ok(right.await? && is_known)
    }

    /// The hash of a new password, in PHC form.
    pub(crate) async fn hash(&self, password: Vec<u8>) -> Result<String, Busy> {
        let made = self.in_turn(|| Ok::<_, Busy>(()), move || hash(&password).ok());
        made.await?.ok_or(Busy)
    }

    async fn in_turn<T: Send + Default + 'static, E: From<Busy>>(
        &self,
        is_late: impl FnOnce() -> Result<(), E>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, E> {
        let place = Arc::clone(&self.waiting).try_acquire_owned();
        let place = place.map_err(|_full| Busy)?;
        let turn = Arc::clone(&self.turns).acquire_owned().await;
        let turn = turn.map_err(|_closed| Busy)?;
        is_late()?;
        // Whoever asked may be gone before the work is done: its turn ends with the work.
        let done = tokio::task::spawn_blocking(move || {
            let done = work();
            drop((turn, place));
            done
        });
        Ok(done.await.unwrap_or_default())
    }
}
