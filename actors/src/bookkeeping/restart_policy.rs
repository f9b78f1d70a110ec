//! Restart policy for device actors, as a pure function of the failure times.

use std::{collections::VecDeque, time::Duration};

use umbel_core::time::Tick;

/// Backoff and quarantine limits for a failing device actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestartPolicy {
    /// Delay after the first failure. Doubles with each further failure in the window.
    pub backoff_min: Duration,
    /// Maximum delay.
    pub backoff_max: Duration,
    /// Failures older than this are forgotten.
    pub window: Duration,
    /// This many failures inside the window quarantine the device.
    pub failures_max: usize,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            backoff_min: Duration::from_millis(100),
            backoff_max: Duration::from_secs(10),
            window: Duration::from_mins(1),
            failures_max: 5,
        }
    }
}

/// The action after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Directive {
    /// Restart after this delay. Until then, requests fail with `Restarting`.
    RestartAfter(Duration),
    /// Keep the actor stopped until an operator releases it.
    Quarantine,
}

/// The failures of one device that still count. Bounded by the policy's `failures_max`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecentFailures(VecDeque<Tick>);

impl RecentFailures {
    /// Records a failure and returns the action to take. Deterministic.
    pub(crate) fn record_failure(&mut self, policy: &RestartPolicy, now: Tick) -> Directive {
        self.prune_expired(policy, now);
        self.0.push_back(now);
        if self.0.len() >= policy.failures_max.max(1) {
            return Directive::Quarantine;
        }
        let doublings = u32::try_from(self.0.len() - 1).unwrap_or(u32::MAX).min(20);
        let backoff = policy
            .backoff_min
            .saturating_mul(1 << doublings)
            .min(policy.backoff_max);
        Directive::RestartAfter(backoff)
    }

    /// Returns `true` if all failures have left the window.
    pub(crate) fn is_forgotten(&mut self, policy: &RestartPolicy, now: Tick) -> bool {
        self.prune_expired(policy, now);
        self.0.is_empty()
    }

    /// Number of failures in the window.
    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    fn prune_expired(&mut self, policy: &RestartPolicy, now: Tick) {
        while self
            .0
            .front()
            .is_some_and(|first| now - *first > policy.window)
        {
            self.0.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Tick {
        Tick::from_millis(seconds * 1000)
    }

    #[test]
    fn the_delay_doubles_and_five_failures_in_a_minute_quarantine() {
        let policy = RestartPolicy::default();
        let mut strikes = RecentFailures::default();
        let rests: Vec<_> = (0..4)
            .map(|second| strikes.record_failure(&policy, at(second)))
            .collect();
        let expected =
            [100, 200, 400, 800].map(|ms| Directive::RestartAfter(Duration::from_millis(ms)));
        assert_eq!(rests, expected);
        assert_eq!(
            strikes.record_failure(&policy, at(60)),
            Directive::Quarantine
        );
    }

    #[test]
    fn failures_that_are_rare_never_quarantine() {
        let policy = RestartPolicy::default();
        let mut strikes = RecentFailures::default();
        for hour in 0..100 {
            let directive = strikes.record_failure(&policy, at(hour * 3600));
            assert_eq!(directive, Directive::RestartAfter(policy.backoff_min));
            assert_eq!(strikes.count(), 1);
        }
        assert!(strikes.is_forgotten(&policy, at(1_000_000)));
    }

    #[test]
    fn the_delay_is_bounded() {
        let policy = RestartPolicy {
            failures_max: 100,
            ..RestartPolicy::default()
        };
        let mut strikes = RecentFailures::default();
        let last = (0..50)
            .map(|_| strikes.record_failure(&policy, at(1)))
            .last();
        assert_eq!(last, Some(Directive::RestartAfter(policy.backoff_max)));
    }
}
