//! Per-caller quotas on what the callers of one listener share: request slots, streams, buffers and write rates.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};
use umbel_actors::{caller, metrics::quota_exceeded};
use umbel_core::{
    access::{AccessScope, Area, Verb},
    catalog,
    quota::{Quota, TRUSTED_FACTOR, TrustedNames},
};

use super::{
    principal::{AuthMethod, Principal},
    rate_limit::RateLimiter,
};
use crate::error::{Kind, ServiceError};

/// Maximum wait for one of the caller's own slots. A burst above the quota is delayed instead of
/// rejected.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of entries at which a pool drops the callers that hold nothing.
const PRUNE_AT: usize = 4096;
/// Anyone can become a customer, so each gets only a part of a caller's request slots.
const END_USERS_PER_QUOTA: usize = 4;

/// The reserve that a caller may use when a pool is exhausted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reserve {
    None,
    Administrators,
    /// Separate from that of administrators, because it needs no credential.
    Logins,
}

/// The caller whose quota a request uses.
#[derive(Clone, Debug)]
pub struct Requester {
    /// `None` for the node's own machine, which has no quota.
    pub name: Option<Arc<str>>,
    pub reserve: Reserve,
    pub is_end_user: bool,
}

impl Requester {
    /// An authenticated caller. An administrator is a caller who may change all users.
    pub fn for_principal(principal: &Principal) -> Self {
        let users_area = Area::Catalog(catalog::Kind::User);
        let is_named = !matches!(
            principal.auth_method,
            AuthMethod::Local | AuthMethod::Anonymous
        );
        let is_administrator = principal.auth_method != AuthMethod::Anonymous
            && principal.permissions.scope(users_area, Verb::Write) == AccessScope::Everything;

        Self {
            name: is_named.then(|| Arc::clone(&principal.name)),
            is_end_user: principal.customer().is_some(),
            reserve: if is_administrator {
                Reserve::Administrators
            } else {
                Reserve::None
            },
        }
    }

    pub fn is_administrator(&self) -> bool {
        self.reserve == Reserve::Administrators
    }

    /// Whether the caller has raised quotas. The operator names an unauthenticated caller by its address.
    pub fn is_trusted(&self, trusted: &TrustedNames) -> bool {
        let is_listed = |name: &str| trusted.contains(name.strip_prefix("client ").unwrap_or(name));
        self.is_administrator() || self.name.as_deref().is_some_and(is_listed)
    }
}

/// Counts a rejection, and returns its error.
fn quota_exceeded_error(quota: Quota, caller: &str, limit: u64) -> ServiceError {
    quota_exceeded(quota);
    ServiceError::new(Kind::TooManyRequests).with_detail(quota.message(caller, limit))
}

/// One semaphore for each caller.
#[derive(Debug)]
pub struct Shares {
    quota: Quota,
    limit: usize,
    trusted_names: TrustedNames,
    trusted_limit: usize,
    /// Permits keep a semaphore alive.
    semaphores: Mutex<HashMap<Arc<str>, Weak<Semaphore>>>,
}

/// A part of one caller's quota. It returns when the last clone is dropped.
#[derive(Clone, Debug, Default)]
pub struct Share {
    _permit: Option<Arc<OwnedSemaphorePermit>>,
}

impl Shares {
    pub fn new(quota: Quota, limit: usize) -> Self {
        Self {
            quota,
            limit: limit.min(Semaphore::MAX_PERMITS),
            trusted_names: TrustedNames::default(),
            trusted_limit: 0,
            semaphores: Mutex::default(),
        }
    }

    /// Raises the limit for administrators and the named callers.
    #[must_use]
    pub fn with_trusted(self, names: &TrustedNames, limit: usize) -> Self {
        Self {
            trusted_names: names.clone(),
            trusted_limit: limit.min(Semaphore::MAX_PERMITS),
            ..self
        }
    }

    /// Takes `amount` of a caller's quota, or fails at once.
    pub fn take(&self, caller: &Requester, amount: u32) -> Result<Share, ServiceError> {
        let Some(name) = &caller.name else {
            return Ok(Share::default());
        };
        let limit = self.limit_of(caller);
        let permit = self.semaphore(name, limit).try_acquire_many_owned(amount);
        self.share_from_permit(name, limit, permit.ok())
    }

    /// Takes one unit, and waits for it for a few seconds.
    pub async fn wait(&self, caller: &Requester) -> Result<Share, ServiceError> {
        let Some(name) = &caller.name else {
            return Ok(Share::default());
        };
        let limit = self.limit_of(caller);
        let permit = timeout(QUEUE_TIMEOUT, self.semaphore(name, limit).acquire_owned()).await;
        self.share_from_permit(name, limit, permit.ok().and_then(Result::ok))
    }

    fn limit_of(&self, caller: &Requester) -> usize {
        if caller.is_trusted(&self.trusted_names) {
            self.limit.max(self.trusted_limit)
        } else if caller.is_end_user && self.quota == Quota::Requests {
            self.limit.div_ceil(END_USERS_PER_QUOTA)
        } else {
            self.limit
        }
    }

    fn share_from_permit(
        &self,
        name: &str,
        limit: usize,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<Share, ServiceError> {
        let permit = permit.ok_or_else(|| quota_exceeded_error(self.quota, name, limit as u64))?;
        Ok(Share {
            _permit: Some(Arc::new(permit)),
        })
    }

    fn semaphore(&self, name: &Arc<str>, limit: usize) -> Arc<Semaphore> {
        let mut semaphores = self.semaphores.lock();
        if let Some(semaphore) = semaphores.get(name).and_then(Weak::upgrade) {
            return semaphore;
        }
        if semaphores.len() >= PRUNE_AT.max(semaphores.capacity()) {
            semaphores.retain(|_, semaphore| semaphore.strong_count() > 0);
            // Open streams stay, and must not cause a scan for each new caller.
            let kept = semaphores.len();
            semaphores.reserve(kept);
        }
        let semaphore = Arc::new(Semaphore::new(limit));
        semaphores.insert(Arc::clone(name), Arc::downgrade(&semaphore));
        semaphore
    }
}

/// A shared resource with a quota for each caller, and with reserves.
#[derive(Debug)]
pub struct Pool {
    pub shares: Shares,
    general_permits: Arc<Semaphore>,
    admin_permits: Arc<Semaphore>,
    login_permits: Arc<Semaphore>,
    /// The error message when the whole pool is in use.
    exhausted_message: &'static str,
}

/// A part of a pool. It returns when it is dropped.
#[derive(Debug)]
pub struct Permit {
    _share: Share,
    _pool: OwnedSemaphorePermit,
}

impl Pool {
    /// Each reserve has `reserved` units in addition to `size`.
    pub fn new(
        shares: Shares,
        size: usize,
        reserved: usize,
        exhausted_message: &'static str,
    ) -> Self {
        let semaphore = |size: usize| Arc::new(Semaphore::new(size.min(Semaphore::MAX_PERMITS)));
        Self {
            shares,
            general_permits: semaphore(size),
            admin_permits: semaphore(reserved),
            login_permits: semaphore(reserved),
            exhausted_message,
        }
    }

    /// Takes `amount`, or fails at once: with 429 for the caller's quota, and with 503 for the pool.
    pub fn take(&self, caller: &Requester, amount: u32) -> Result<Permit, ServiceError> {
        self.take_with(self.shares.take(caller, amount)?, caller, amount)
    }

    /// Like [`Self::take`], for a caller that has its share already.
    pub fn take_with(
        &self,
        share: Share,
        caller: &Requester,
        amount: u32,
    ) -> Result<Permit, ServiceError> {
        let reserve = match caller.reserve {
            Reserve::None => None,
            Reserve::Administrators => Some(&self.admin_permits),
            Reserve::Logins => Some(&self.login_permits),
        };

        let mut semaphores = std::iter::once(&self.general_permits).chain(reserve);
        let permit = semaphores
            .find_map(|semaphore| Arc::clone(semaphore).try_acquire_many_owned(amount).ok());
        let overloaded = || ServiceError::new(Kind::Overloaded).with_detail(self.exhausted_message);
        Ok(Permit {
            _share: share,
            _pool: permit.ok_or_else(overloaded)?,
        })
    }
}

/// A number of bytes for each holder and period. The size of a write is charged afterwards, so the last one may overdraw.
pub struct ByteRate {
    quota: Quota,
    limit: u32,
    limiter: RateLimiter,
}

impl ByteRate {
    pub fn new(quota: Quota, limit: u32, period: Duration) -> Self {
        let limiter = RateLimiter::with_window(period, limit);
        Self {
            quota,
            limit,
            limiter,
        }
    }

    /// Fails with 429 while the holder is overdrawn.
    pub fn check(&self, caller: &str) -> Result<(), ServiceError> {
        match self.limiter.retry_after(caller, Instant::now()) {
            Some(retry_after) => Err(quota_exceeded_error(self.quota, caller, self.limit.into())
                .retry_after(retry_after)),
            None => Ok(()),
        }
    }

    /// Charges a write of the current request. That of a trusted caller counts only in part.
    pub fn charge(&self, caller_name: &str, bytes: usize) {
        let bytes = if caller::is_trusted() {
            bytes.div_ceil(TRUSTED_FACTOR)
        } else {
            bytes
        };
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.limiter.charge(caller_name, bytes, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(name: &str, reserve: Reserve) -> Requester {
        let name = Some(name.into());
        Requester {
            is_end_user: false,
            name,
            reserve,
        }
    }

    #[test]
    fn administrators_and_logins_keep_their_reserves_when_the_pool_is_exhausted() {
        let pool = Pool::new(Shares::new(Quota::Requests, 2), 3, 1, "full");
        let take = |name, reserve| pool.take(&caller(name, reserve), 1).map_err(|e| e.kind);
        let permits = ["a", "a", "b"].map(|name| take(name, Reserve::None).unwrap());
        assert_eq!(take("a", Reserve::None).err(), Some(Kind::TooManyRequests));
        assert_eq!(take("b", Reserve::None).err(), Some(Kind::Overloaded));
        let _login = take("login", Reserve::Logins).unwrap();
        assert_eq!(take("login", Reserve::Logins).err(), Some(Kind::Overloaded));
        let _administrator = take("admin", Reserve::Administrators).unwrap();
        drop(permits);
        assert!(take("a", Reserve::None).is_ok());
    }

    #[test]
    fn an_end_user_gets_a_quarter_of_the_requests_of_a_caller() {
        let shares = Shares::new(Quota::Requests, 64);
        let end_user = |name| Requester {
            is_end_user: true,
            ..caller(name, Reserve::None)
        };
        let _requests = shares.take(&end_user("anna"), 16).unwrap();

        let rejection = shares.take(&end_user("anna"), 1).unwrap_err();
        assert_eq!(rejection.kind, Kind::TooManyRequests);
        shares.take(&end_user("ben"), 16).unwrap();
        shares.take(&caller("staff", Reserve::None), 64).unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn an_overdrawn_byte_rate_recovers_with_time() {
        let rate = ByteRate::new(Quota::EventRate, 600, Duration::from_mins(1));
        rate.charge("a", 700);
        assert!(rate.check("a").is_err() && rate.check("b").is_ok());
        tokio::time::advance(Duration::from_secs(11)).await;
        assert!(rate.check("a").is_ok());
    }
}
