//! Logs expired client certificates. The handshake error that the listener logs cannot name them.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rustls_pki_types::{CertificateDer, UnixTime};

use crate::{ValidityPeriod, certificate_id, format_unix_time, subject};

const NAME_CHARS_MAX: usize = 128;

/// Writes at most one line per second, because a whole fleet can expire at once.
#[derive(Debug, Default)]
pub(crate) struct ExpiryLog {
    last_second: AtomicU64,
    suppressed: AtomicU64,
}

impl ExpiryLog {
    /// Logs a rejected certificate if it has expired. Its name is not verified.
    pub(crate) fn record(&self, client_certificate: &CertificateDer<'_>, now: UnixTime) {
        if let Ok(period) = ValidityPeriod::from_certificate(client_certificate)
            && period.not_after < now.as_secs().cast_signed()
            && let Some(suppressed) = self.admit(now.as_secs())
        {
            let device: String = subject(client_certificate)
                .chars()
                .take(NAME_CHARS_MAX)
                .collect();
            tracing::warn!(
                ?device,
                certificate = %certificate_id(client_certificate),
                expired_at = %format_unix_time(period.not_after),
                suppressed,
                "a client presented an expired certificate: install a new one on the device"
            );
        }
    }

    /// Returns the number of suppressed lines, or `None` to suppress this one.
    fn admit(&self, second: u64) -> Option<u64> {
        if self.last_second.swap(second, Relaxed) == second {
            self.suppressed.fetch_add(1, Relaxed);
            return None;
        }
        Some(self.suppressed.swap(0, Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suppressed_lines_are_counted() {
        let log = ExpiryLog::default();
        let admitted = [5, 5, 5, 6].map(|second| log.admit(second));
        assert_eq!(admitted, [Some(0), None, None, Some(2)]);
    }
}
