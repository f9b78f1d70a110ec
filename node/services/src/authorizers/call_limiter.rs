//! Limits the concurrent calls of one authorizer, so that no client takes all of them.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use umbel_actors::{CongestionWindow, QueueOrder, WindowLimits, WindowPermit};

use crate::access::address_key;

const CALLS_MAX: u16 = 64;
/// High, because a whole site can share one address.
const CALLS_PER_ADDRESS_MAX: u16 = 48;
/// Applies to a user name at one address, so that other addresses cannot lock the user out.
const CALLS_PER_USER_MAX: u16 = 16;
/// Maximum wait for all limits together.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct CallLimiter {
    node_window: CongestionWindow,
    /// Has entries only for the addresses and users with a running or waiting call.
    shares: Mutex<BTreeMap<Arc<str>, Share>>,
}

struct Share {
    window: CongestionWindow,
    calls: usize,
}

/// Released on drop.
pub(super) struct CallPermit<'a> {
    limiter: &'a CallLimiter,
    share_keys: Vec<Arc<str>>,
    permits: Vec<WindowPermit>,
}

fn fixed_window(size: u16) -> CongestionWindow {
    CongestionWindow::new(WindowLimits::fixed(size, QueueOrder::AdaptiveLifo))
}

impl CallLimiter {
    pub(super) fn new() -> Self {
        Self {
            node_window: fixed_window(CALLS_MAX),
            shares: Mutex::default(),
        }
    }

    /// Takes the narrowest limit first, so that the excess of one client stays out of the shared queue.
    pub(super) async fn acquire(
        &self,
        address: IpAddr,
        user: &str,
    ) -> Result<CallPermit<'_>, String> {
        let mut permit = CallPermit {
            limiter: self,
            share_keys: Vec::new(),
            permits: Vec::new(),
        };

        let address = address_key(address);
        let mut limits = Vec::new();
        if !user.is_empty() {
            let key = format!("{address} as {user}");
            limits.push(("for this user name", permit.join(&key, CALLS_PER_USER_MAX)));
        }
        limits.push((
            "for this address",
            permit.join(&address, CALLS_PER_ADDRESS_MAX),
        ));
        limits.push(("on this node", self.node_window.clone()));

        let deadline = Instant::now() + QUEUE_TIMEOUT;
        for (scope, window) in limits {
            let timeout = deadline.saturating_duration_since(Instant::now());
            let acquired = window.acquire(timeout).await;
            let acquired = acquired.ok_or_else(|| format!("too many calls are running {scope}"))?;
            permit.permits.push(acquired);
        }
        Ok(permit)
    }
}

impl CallPermit<'_> {
    fn join(&mut self, key: &str, size: u16) -> CongestionWindow {
        let key = Arc::<str>::from(key);
        self.share_keys.push(Arc::clone(&key));
        let mut shares = self.limiter.shares.lock();
        let share = shares.entry(key).or_insert_with(|| Share {
            window: fixed_window(size),
            calls: 0,
        });
        share.calls += 1;
        share.window.clone()
    }
}

impl Drop for CallPermit<'_> {
    fn drop(&mut self) {
        let mut shares = self.limiter.shares.lock();
        for key in &self.share_keys {
            match shares.get_mut(key) {
                Some(share) if share.calls > 1 => share.calls -= 1,
                Some(_) | None => drop(shares.remove(key)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_user_or_address_leaves_calls_for_others() {
        let limiter = CallLimiter::new();
        let mut running = Vec::new();
        for (host, user, expected) in [
            (1, "ada", 16),
            (1, "", 32),
            (1, "bob", 0),
            (2, "ada", 16),
            (3, "eve", 0),
        ] {
            let address = IpAddr::from([127, 0, 0, host]);
            let results = join_all((0..150).map(|_| limiter.acquire(address, user))).await;
            let permits: Vec<_> = results.into_iter().flatten().collect();
            assert_eq!(permits.len(), expected, "{user} at {address}");
            running.extend(permits);
        }
        drop(running);
        assert!(limiter.shares.lock().is_empty());
    }
}
