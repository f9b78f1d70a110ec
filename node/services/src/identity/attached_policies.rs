//! Policies that are attached to certificates: a device whose certificate has some may do what these allow together, and no more.
//!
//! What a certificate has stands in its row, which lies in any shard. Reading it costs a question to another node for each connect
//! and each request over HTTPS, and most fleets attach nothing: so rows are read only while the catalog says that there can be
//! attached policies at all ([`may_attach`](umbel_core::catalog::may_attach)). It says so before the first certificate gets one.
//!
//! What connections of this node have is remembered, because they are judged again whenever the catalog changes, and cannot wait for
//! other nodes then. Whoever changes a certificate tells all nodes.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use umbel_actors::Refused;
use umbel_core::{
    certificates::{Certificate, CertificateId, Status},
    ids::Name,
    time::Timestamp,
};
use umbel_pki::Bearer;

use super::AccessControl;

/// How often what is remembered is looked through before it goes with nobody connected: connects that are under way now are over by
/// the second time.
pub(super) const LOOKS: u8 = 2;

/// What is attached to a certificate, as nodes tell each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    pub id: CertificateId,
    /// Of its row, as is the next.
    pub revision: u64,
    pub changed_at: Timestamp,
    pub policies: Vec<Name>,
}

impl From<&Certificate> for Attachment {
    fn from(row: &Certificate) -> Self {
        Self {
            id: row.id,
            revision: row.revision,
            changed_at: row.changed_at,
            policies: row.policies.clone(),
        }
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Attached(RwLock<HashMap<CertificateId, Remembered>>);

#[derive(Debug)]
struct Remembered {
    revision: u64,
    changed_at: Timestamp,
    policies: Arc<[Name]>,
    /// Somebody changed it a moment ago.
    is_told: bool,
    looks: u8,
}

impl Remembered {
    /// Whether this is what was said last. A row that was deleted and made again counts its revisions anew.
    const fn is_before(&self, other: &Attachment) -> bool {
        self.revision < other.revision || self.changed_at.millis() < other.changed_at.millis()
    }
}

impl Attached {
    /// What is remembered of a certificate.
    fn get(&self, id: &CertificateId) -> Option<Arc<[Name]>> {
        let all = self.0.read();
        all.get(id).map(|known| Arc::clone(&known.policies))
    }

    /// The same if it was read or told in the last minutes.
    fn fresh(&self, id: &CertificateId) -> Option<Arc<[Name]>> {
        let all = self.0.read();
        let known = all.get(id).filter(|known| known.looks > 0);
        known.map(|known| Arc::clone(&known.policies))
    }

    /// Remembers what was read or told, unless something later is known; what holds.
    fn keep(&self, attachment: Attachment, is_told: bool) -> Arc<[Name]> {
        let mut all = self.0.write();
        if let Some(known) = all.get_mut(&attachment.id)
            && !known.is_before(&attachment)
        {
            known.looks = LOOKS;
            return Arc::clone(&known.policies);
        }
        let policies: Arc<[Name]> = attachment.policies.into();
        let known = Remembered {
            revision: attachment.revision,
            changed_at: attachment.changed_at,
            policies: Arc::clone(&policies),
            is_told,
            looks: LOOKS,
        };
        all.insert(attachment.id, known);
        policies
    }

    /// Whether somebody changed what a certificate has a moment ago.
    fn is_new(&self, id: &CertificateId) -> bool {
        let all = self.0.read();
        all.get(id)
            .is_some_and(|known| known.is_told && known.looks > 0)
    }

    /// Forgets what nobody needs who is connected; `each` shows the principals of all connections.
    fn tidy(&self, each: impl FnOnce(&dyn Fn(&str))) {
        if self.0.read().is_empty() {
            return;
        }
        let connected = Mutex::new(HashSet::new());
        each(&|principal: &str| {
            if let Ok(id) = principal.parse::<CertificateId>()
                && self.0.read().contains_key(&id)
            {
                connected.lock().insert(id);
            }
        });
        let connected = connected.into_inner();
        self.0.write().retain(|id, known| {
            let is_fresh = known.looks > 0;
            known.looks = known.looks.saturating_sub(1);
            // Without policies it is as if nothing were known.
            is_fresh || !known.policies.is_empty() && connected.contains(id)
        });
    }
}

impl AccessControl {
    /// The policies of a certificate. `row` is what is known of it, if somebody has asked already. Whoever
    /// connects is asked for each time; requests come in great numbers, and nodes tell each other what changes.
    pub(super) async fn policies_of(
        &self,
        bearer: &Bearer,
        row: Option<Certificate>,
        is_request: bool,
    ) -> Result<Arc<[Name]>, Refused> {
        let Ok(id) = bearer.certificate_id.parse::<CertificateId>() else {
            return Ok(Arc::default());
        };
        let known = || self.attached.get(&id);
        if row.is_none() && !self.policies.may_attach() {
            // Another node may have told of it before this one heard what the catalog says.
            return Ok(known().unwrap_or_default());
        }
        let fresh = (is_request && row.is_none()).then(|| self.attached.fresh(&id));
        if let Some(attached) = fresh.flatten() {
            return Ok(attached);
        }
        let row = if row.is_some() {
            Ok(row)
        } else {
            let registry = self.registry.get().ok_or(Refused::Stopping)?;
            registry.certificate(&id).await
        };
        let attached = match row {
            Ok(row) => {
                let row = row.unwrap_or_else(|| Certificate::unseen(id, Status::Active));
                // A million devices that connect and have none need not be remembered.
                if is_request || !row.policies.is_empty() || known().is_some() {
                    self.attached.keep((&row).into(), false)
                } else {
                    Arc::default()
                }
            },
            // Nobody owns its shard at the moment; the device was here before.
            Err(refused) => known().ok_or(refused)?,
        };
        Ok(attached)
    }

    /// The same of a connection that is open, from what is remembered.
    pub(super) fn policies_now(&self, bearer: &Bearer) -> Arc<[Name]> {
        let id = bearer.certificate_id.parse::<CertificateId>().ok();
        let attached = id.and_then(|id| self.attached.get(&id));
        attached.unwrap_or_default()
    }

    /// Whether what a certificate has was changed a moment ago.
    pub(super) fn is_reattached(&self, principal: &str) -> bool {
        let id = principal.parse::<CertificateId>();
        id.is_ok_and(|id| self.attached.is_new(&id))
    }

    /// Another node says what is attached to a certificate now. Connections have to be judged after this.
    pub(crate) fn hear(&self, attachment: Attachment) {
        self.attached.keep(attachment, true);
    }

    /// Whether this node has heard of all these policies. One that was made a moment ago may still be on its way.
    pub(crate) fn knows(&self, policies: &[Name]) -> bool {
        self.policies.knows(policies)
    }

    /// Forgets certificates that nobody is connected with; `each` shows the principals of all connections.
    pub(crate) fn tidy(&self, each: impl Fn(&dyn Fn(&str))) {
        self.attached.tidy(&each);
        self.members.tidy(&each);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(revision: u64, changed_at: u64, policy: &str) -> Attachment {
        let policies = (!policy.is_empty()).then(|| Name::parse(policy).unwrap());
        Attachment {
            id: CertificateId::new([7; 32]),
            revision,
            changed_at: Timestamp::from_millis(changed_at),
            policies: policies.into_iter().collect(),
        }
    }

    fn holds(attached: &Attached) -> Option<String> {
        let known = attached.get(&CertificateId::new([7; 32]))?;
        Some(known.iter().map(Name::as_str).collect())
    }

    #[test]
    fn what_was_said_last_of_a_certificate_holds_in_whatever_order_it_comes() {
        let attached = Attached::default();
        attached.keep(told(3, 30, "b"), true);
        // Read before it was changed.
        assert_eq!(attached.keep(told(2, 20, "a"), false)[0].as_str(), "b");
        attached.keep(told(4, 40, ""), true);
        assert_eq!(holds(&attached).as_deref(), Some(""));
        attached.keep(told(1, 50, "anew"), true);
        assert_eq!(holds(&attached).as_deref(), Some("anew"));
    }

    #[test]
    fn a_certificate_is_remembered_while_somebody_is_connected_with_it() {
        let attached = Attached::default();
        let id = CertificateId::new([7; 32]);
        attached.keep(told(1, 10, "a"), true);
        assert!(attached.is_new(&id));
        let principal = id.to_string();
        for _ in 0..5 {
            attached.tidy(|see| see(&principal));
        }
        assert!(!attached.is_new(&id) && holds(&attached).is_some());
        attached.tidy(|_nobody| {});
        assert_eq!(holds(&attached), None);
        // Who is connecting meanwhile is not seen yet.
        attached.keep(told(1, 10, "a"), false);
        attached.tidy(|_nobody| {});
        assert!(holds(&attached).is_some());
    }
}
