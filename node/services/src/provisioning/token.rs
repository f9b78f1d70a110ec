//! What a device shows to have the certificate be its own that it was given. Any node can read it, and none keeps it.

use std::time::Duration;

use umbel_core::{certificates::CertificateId, time::Timestamp};

use crate::catalog::Sealer;

/// How long a device may take between its certificate and its name.
const LIFE: Duration = Duration::from_hours(1);
/// Where these texts are sealed for: no other sealed text opens there.
const PLACE: &str = "provisioning/token";

pub(super) fn make(sealer: &Sealer, id: CertificateId, now: Timestamp) -> Option<String> {
    let until = (now + LIFE).millis();
    sealer.seal(PLACE, &format!("{id} {until}"))
}

/// The certificate that a token came with, unless it is no token, or over.
pub(super) fn open(sealer: &Sealer, token: &str, now: Timestamp) -> Option<CertificateId> {
    let text = sealer.open(PLACE, token)?;
    let (id, until) = text.split_once(' ')?;
    let until = Timestamp::from_millis(until.parse().ok()?);
    (now < until).then(|| id.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use umbel_core::cluster::Secret;

    use super::*;

    #[test]
    fn a_token_is_good_for_an_hour_in_its_cluster() {
        let sealer = |byte| Sealer::new(&Secret::new(vec![byte; 32])).unwrap();
        let (id, now) = (
            CertificateId::new([7; 32]),
            Timestamp::from_millis(1_000_000),
        );
        let token = make(&sealer(1), id, now).unwrap();
        assert!(token.len() <= 512, "the buffers of small clients");
        assert_eq!(open(&sealer(1), &token, now), Some(id));
        assert_eq!(open(&sealer(1), &token, now + LIFE), None);
        assert_eq!(open(&sealer(2), &token, now), None);
        assert_eq!(open(&sealer(1), "", now), None);
    }
}
