//! Certificates that wait for somebody to say that they are good: for how long, and who hears of it.

use std::{net::IpAddr, time::Duration};

use super::{Certificate, CertificateId, Status};
use crate::{
    json::{write_display, write_string},
    message::{Message, Qos},
    time::Timestamp,
};

/// How a device got a certificate that waits for its name: [`Certificate::origin`].
pub const BY_CLAIM: &str = "claim";
/// How a certificate came that nobody knew: its device connected with it.
pub const BY_FIRST_CONNECT: &str = "first-connect";

/// Its token is good for an hour: nobody can use such a certificate any more.
const CLAIM_WAITS: Duration = Duration::from_hours(2);
/// People look at newcomers, and may be on holiday.
const NEWCOMER_WAITS: Duration = Duration::from_hours(24 * 30);

impl Certificate {
    /// Whether it waits since so long ago that nobody is going to activate it. What somebody registered by hand waits until its
    /// end.
    pub fn has_waited_in_vain(&self, now: Timestamp) -> bool {
        let most = match self.origin.as_str() {
            BY_CLAIM => CLAIM_WAITS,
            BY_FIRST_CONNECT => NEWCOMER_WAITS,
            _ => return false,
        };
        self.status == Status::PendingActivation && self.made_at + most <= now
    }
}

/// What watchers are told of a certificate that waits for them, as AWS says it.
pub fn registered(
    certificate: &Certificate,
    authority: CertificateId,
    address: IpAddr,
    now: Timestamp,
) -> Message {
    let authority = authority.to_string();
    let mut body = r#"{"certificateId":"#.to_owned();
    write_string(&mut body, &certificate.id.to_string());
    body.push_str(r#","caCertificateId":"#);
    write_string(&mut body, &authority);
    body.push_str(r#","timestamp":"#);
    write_display(&mut body, now.millis());
    body.push_str(r#","certificateStatus":"#);
    write_string(&mut body, &certificate.status.word().to_uppercase());
    // There are no accounts here, and listeners expect twelve digits.
    body.push_str(r#","awsAccountId":"000000000000","certificateRegistrationTimestamp":"#);
    write_string(&mut body, &certificate.made_at.millis().to_string());
    body.push_str(r#","sourceIp":"#);
    write_string(&mut body, &address.to_canonical().to_string());
    body.push('}');
    let topic = format!("$aws/events/certificates/registered/{authority}");
    Message::from_cluster(topic, body.into(), Qos::AtLeastOnce, now)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    fn waits(origin: &str, status: Status) -> Certificate {
        Certificate {
            origin: origin.to_owned(),
            made_at: NOW,
            ..Certificate::unseen(CertificateId::new([7; 32]), status)
        }
    }

    #[test]
    fn a_newcomer_waits_for_people_longer_than_a_claim_for_its_device() {
        let hour = Duration::from_hours(1);
        let is_over = |origin: &str, status, hours: u32| {
            let certificate = waits(origin, status);
            assert_eq!(
                certificate.is_over(NOW + hour * hours),
                certificate.has_waited_in_vain(NOW + hour * hours)
            );
            certificate.is_over(NOW + hour * hours)
        };
        let pending = Status::PendingActivation;
        assert!(!is_over(BY_CLAIM, pending, 1) && is_over(BY_CLAIM, pending, 2));
        let month = 30 * 24;
        assert!(!is_over(BY_FIRST_CONNECT, pending, month - 1));
        assert!(is_over(BY_FIRST_CONNECT, pending, month));
        assert!(!is_over("api", pending, month * 12), "somebody wants it");
        for status in [Status::Active, Status::Inactive, Status::Revoked] {
            assert!(!is_over(BY_FIRST_CONNECT, status, month * 12));
        }
    }

    #[test]
    fn listeners_hear_of_a_newcomer_what_aws_tells_them() {
        let certificate = waits(BY_FIRST_CONNECT, Status::PendingActivation);
        let address = "::ffff:10.0.0.7".parse().unwrap();
        let event = registered(&certificate, CertificateId::new([8; 32]), address, NOW);
        let authority = "08".repeat(32);
        let topic = format!("$aws/events/certificates/registered/{authority}");
        assert_eq!(event.topic, topic);
        let body: serde_json::Value = serde_json::from_slice(&event.payload).unwrap();
        let wanted = serde_json::json!({
            "certificateId": "07".repeat(32),
            "caCertificateId": authority,
            "timestamp": NOW.millis(),
            "certificateStatus": "PENDING_ACTIVATION",
            "awsAccountId": "000000000000",
            "certificateRegistrationTimestamp": NOW.millis().to_string(),
            "sourceIp": "10.0.0.7",
        });
        assert_eq!(body, wanted);
    }
}
