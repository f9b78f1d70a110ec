//! Password verification for all listeners. Each failure increases the delay before the next
//! attempt.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use umbel_core::{
    time::Tick,
    users::{LoginKey, LoginThrottle},
};

use super::password_hashes::{Busy, HashPool};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PasswordError {
    /// Unknown user or wrong password. The two cases are indistinguishable, also by timing.
    Wrong,
    /// Too many checks are waiting.
    Busy,
    /// Too many failures for this account from this address. The password was not checked.
    Throttled(Duration),
}

impl From<Busy> for PasswordError {
    fn from(_: Busy) -> Self {
        Self::Busy
    }
}

/// Verifies and hashes all passwords on a node.
#[derive(Debug)]
pub struct PasswordChecker {
    hash_pool: HashPool,
    throttle: Mutex<LoginThrottle>,
    started_at: Instant,
}

impl Default for PasswordChecker {
    fn default() -> Self {
        Self {
            hash_pool: HashPool::new(),
            throttle: Mutex::default(),
            started_at: Instant::now(),
        }
    }
}

impl PasswordChecker {
    /// Verifies a password. `hash` is `None` for an unknown account. The response to a wrong
    /// password is delayed more after each failure.
    pub async fn check(
        &self,
        account: &str,
        hash: Option<&str>,
        password: Vec<u8>,
        address: IpAddr,
    ) -> Result<(), PasswordError> {
        let login_key = LoginKey::new(account, address);
        self.check_throttle(&login_key)?;
        // Recheck the throttle: other attempts may have failed while this one was queued.
        let is_correct = self
            .hash_pool
            .verify(hash, password, || self.check_throttle(&login_key));
        if is_correct.await? {
            self.throttle.lock().record_success(&login_key);
            return Ok(());
        }

        let delay = self.throttle.lock().record_failure(login_key, self.now());
        tokio::time::sleep(delay).await;
        Err(PasswordError::Wrong)
    }

    pub(crate) fn hashes(&self) -> &HashPool {
        &self.hash_pool
    }

    fn now(&self) -> Tick {
        Tick::from_millis(0) + self.started_at.elapsed()
    }

    fn check_throttle(&self, login_key: &LoginKey) -> Result<(), PasswordError> {
        let remaining_delay = self.throttle.lock().remaining_delay(login_key, self.now());
        if remaining_delay.is_zero() {
            return Ok(());
        }
        Err(PasswordError::Throttled(remaining_delay))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use umbel_pki::password::hash;

    #[tokio::test]
    async fn failed_attempts_are_throttled_per_address() {
        let (checker, correct) = (PasswordChecker::default(), hash(b"secret").unwrap());
        let guesser = IpAddr::from([10, 0, 0, 1]);
        let check = async |password: &[u8], from| {
            let presented = password.to_vec();
            checker.check("app", Some(&correct), presented, from).await
        };
        for _ in 0..4 {
            let result = check(b"wrong", guesser).await;
            assert_eq!(result, Err(PasswordError::Wrong));
        }
        // The next response is delayed, and further attempts are throttled meanwhile.
        let (delayed, refused) = tokio::join!(check(b"wrong", guesser), async {
            let key = LoginKey::new("app", guesser);
            while checker
                .throttle
                .lock()
                .remaining_delay(&key, checker.now())
                .is_zero()
            {
                tokio::task::yield_now().await;
            }
            let refused = check(b"wrong", guesser).await;
            let elsewhere = IpAddr::from([10, 0, 0, 2]);
            assert_eq!(check(b"secret", elsewhere).await, Ok(()));
            refused
        });
        assert_eq!(delayed, Err(PasswordError::Wrong));
        assert!(matches!(refused, Err(PasswordError::Throttled(_))));
        let correct = check(b"secret", guesser).await;
        assert_eq!(correct, Ok(()), "the lockout is temporary");
    }
}
