//! Policies attached to certificates. A device whose certificate has policies gets exactly their
//! union.
//!
//! The attachments are stored in the certificate record, which can be on any shard. Reading it
//! costs an RPC per connect and per HTTPS request, and most fleets attach nothing. Records are
//! therefore read only if the catalog allows attachments
//! ([`umbel_core::catalog::may_attach_policies`]), which it does before the first policy is
//! attached.
//!
//! The attachments of local connections are cached, because reauthorization after a catalog change
//! cannot wait for other nodes. The node that changes a certificate notifies all nodes.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, atomic::Ordering},
};

use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use umbel_actors::Refused;
use umbel_core::{
    certificates::{Certificate, CertificateId, Status},
    ids::Name,
    policy::{NO_PERMISSIONS_POLICY, Policy, matches_pattern},
    time::Timestamp,
};
use umbel_mqtt::broker::Broker;
use umbel_pki::CertificateIdentity;

use super::AccessControl;

/// Number of sweeps that an unused cache entry survives. Connects in progress have finished by the
/// second sweep.
pub(super) const SWEEPS_BEFORE_EVICTION: u8 = 2;

/// The policies attached to a certificate, as broadcast between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    pub id: CertificateId,
    /// Revision of the certificate record. `changed_at` also comes from that record.
    pub revision: u64,
    pub changed_at: Timestamp,
    /// The catalog policies.
    pub policies: Vec<Name>,
    /// The inline policies. They have their own request, because the bytes of this type are released.
    #[serde(skip)]
    pub documents: Vec<Arc<str>>,
}

impl From<&Certificate> for Attachment {
    fn from(certificate: &Certificate) -> Self {
        let mut policies = certificate.catalog_policies();
        // Inline policies replace the default policy too.
        if policies.is_empty() && !certificate.policies.is_empty() {
            policies.push(Name::parse(NO_PERMISSIONS_POLICY).expect("a valid name"));
        }

        Self {
            id: certificate.id,
            revision: certificate.revision,
            changed_at: certificate.changed_at,
            policies,
            documents: certificate.inline_policies.values().cloned().collect(),
        }
    }
}

/// The policies of one certificate. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AttachedPolicies {
    pub(super) names: Arc<[Name]>,
    /// Not parsed, because a connection needs only the compiled union.
    documents: Option<Arc<[Arc<str>]>>,
}

impl From<Attachment> for AttachedPolicies {
    fn from(attachment: Attachment) -> Self {
        let documents = attachment.documents;
        Self {
            names: attachment.policies.into(),
            documents: (!documents.is_empty()).then(|| Arc::from(documents)),
        }
    }
}

impl AttachedPolicies {
    /// Adds the inline policies. The result allows nothing if one is unreadable, because that one could deny.
    pub(super) fn add_inline(&self, shared: Policy) -> Policy {
        let Some(documents) = &self.documents else {
            return shared;
        };
        let inline = documents.iter().map(|document| Policy::parse(document));
        let policies: Result<Vec<_>, _> = inline.chain([Ok(shared)]).collect();
        Policy::merge(policies.unwrap_or_default())
    }
}

/// Cache of the policies attached to each certificate.
#[derive(Debug, Default)]
pub(super) struct AttachedPolicyCache(RwLock<HashMap<CertificateId, CachedAttachment>>);

#[derive(Debug)]
struct CachedAttachment {
    revision: u64,
    changed_at: Timestamp,
    policies: AttachedPolicies,
    /// Set if the entry came from a change notification.
    is_notified: bool,
    sweeps_left: u8,
}

impl CachedAttachment {
    /// Returns `true` if `other` is newer. Also compares times, because a recreated record restarts
    /// its revisions.
    const fn is_older_than(&self, other: &Attachment) -> bool {
        self.revision < other.revision || self.changed_at.millis() < other.changed_at.millis()
    }
}

impl AttachedPolicyCache {
    /// Returns the cached policies of a certificate.
    pub(super) fn get(&self, id: &CertificateId) -> Option<AttachedPolicies> {
        let cache = self.0.read();
        cache.get(id).map(|entry| entry.policies.clone())
    }

    /// Returns the cached policies if they were refreshed in the last few minutes.
    fn get_fresh(&self, id: &CertificateId) -> Option<AttachedPolicies> {
        let cache = self.0.read();
        let entry = cache.get(id).filter(|entry| entry.sweeps_left > 0);
        entry.map(|entry| entry.policies.clone())
    }

    /// Caches an attachment unless a newer one is cached. Returns the effective policies.
    fn insert_if_newer(&self, attachment: Attachment, is_notified: bool) -> AttachedPolicies {
        let mut cache = self.0.write();
        if let Some(entry) = cache.get_mut(&attachment.id)
            && !entry.is_older_than(&attachment)
        {
            entry.sweeps_left = SWEEPS_BEFORE_EVICTION;
            return entry.policies.clone();
        }

        let id = attachment.id;
        let revision = attachment.revision;
        let changed_at = attachment.changed_at;
        let policies = AttachedPolicies::from(attachment);
        let entry = CachedAttachment {
            revision,
            changed_at,
            policies: policies.clone(),
            is_notified,
            sweeps_left: SWEEPS_BEFORE_EVICTION,
        };
        cache.insert(id, entry);
        policies
    }

    /// Returns `true` if the certificate's policies changed recently.
    fn is_recently_changed(&self, id: &CertificateId) -> bool {
        let cache = self.0.read();
        cache
            .get(id)
            .is_some_and(|entry| entry.is_notified && entry.sweeps_left > 0)
    }

    /// Evicts the entries that no connection uses. `for_each_principal` visits the principals of
    /// all connections.
    fn evict_unused(&self, for_each_principal: impl FnOnce(&dyn Fn(&str))) {
        if self.0.read().is_empty() {
            return;
        }

        let connected = Mutex::new(HashSet::new());
        for_each_principal(&|principal: &str| {
            if let Ok(id) = principal.parse::<CertificateId>()
                && self.0.read().contains_key(&id)
            {
                connected.lock().insert(id);
            }
        });
        let connected = connected.into_inner();

        self.0.write().retain(|id, entry| {
            let is_fresh = entry.sweeps_left > 0;
            entry.sweeps_left = entry.sweeps_left.saturating_sub(1);
            // An entry without policies is equivalent to no entry.
            is_fresh || !entry.policies.names.is_empty() && connected.contains(id)
        });
    }
}

impl AccessControl {
    /// Returns `true` if a `[[user]]` of this node names the catalog policy.
    pub(crate) fn is_policy_of_configured_app(&self, name: &Name) -> bool {
        self.policies.is_policy_of_configured_app(name)
    }

    /// Returns the policies of a certificate. `record` is its record, if already fetched.
    ///
    /// Each connect reads the record. HTTPS requests are far more frequent, so they rely on the
    /// cache and on change notifications.
    pub(super) async fn policies_of(
        &self,
        leaf_identity: &CertificateIdentity,
        record: Option<Certificate>,
        is_http_request: bool,
    ) -> Result<AttachedPolicies, Refused> {
        let Ok(id) = leaf_identity.certificate_id.parse::<CertificateId>() else {
            return Ok(AttachedPolicies::default());
        };

        let get_cached = || self.attached_policies.get(&id);
        if record.is_none() && !self.policies.may_attach() {
            // A change notification may arrive before the catalog update.
            return Ok(get_cached().unwrap_or_default());
        }
        let fresh_entry =
            (is_http_request && record.is_none()).then(|| self.attached_policies.get_fresh(&id));
        if let Some(policies) = fresh_entry.flatten() {
            return Ok(policies);
        }

        let record = if record.is_some() {
            Ok(record)
        } else {
            let registry = self.registry.get().ok_or(Refused::Stopping)?;
            registry.certificate(&id).await
        };

        let policies = match record {
            Ok(record) => {
                let record = record.unwrap_or_else(|| Certificate::from_id(id, Status::Active));
                // Do not cache an empty entry for each of a million connecting devices.
                if is_http_request || !record.policies.is_empty() || get_cached().is_some() {
                    self.attached_policies
                        .insert_if_newer((&record).into(), false)
                } else {
                    AttachedPolicies::default()
                }
            },
            // The shard has no owner. Fall back to the entry from an earlier connect.
            Err(error) => get_cached().ok_or(error)?,
        };
        Ok(policies)
    }

    /// Returns the cached policies for an open connection.
    pub(super) fn cached_policies(&self, leaf_identity: &CertificateIdentity) -> AttachedPolicies {
        let id = leaf_identity.certificate_id.parse::<CertificateId>().ok();
        let attached = id.and_then(|id| self.attached_policies.get(&id));
        attached.unwrap_or_default()
    }

    /// Returns `true` if the certificate's policies changed recently.
    pub(super) fn has_changed_policies(&self, principal: &str) -> bool {
        let id = principal.parse::<CertificateId>();
        id.is_ok_and(|id| self.attached_policies.is_recently_changed(&id))
    }

    /// Applies a change notification from another node. The caller must then reauthorize
    /// connections.
    pub(crate) fn apply_attachment(&self, attachment: Attachment) {
        self.attached_policies.insert_if_newer(attachment, true);
        self.rechecks
            .attachment_count
            .fetch_add(1, Ordering::SeqCst);
    }

    /// Returns a number that grows when the policies of any certificate change.
    pub(crate) fn attachment_count(&self) -> u64 {
        self.rechecks.attachment_count.load(Ordering::SeqCst)
    }

    pub(crate) fn default_device_policy(&self) -> Policy {
        self.policies.default_device_policy()
    }

    /// Returns `true` if this node has all these policies. A new policy may not have replicated
    /// yet.
    pub(crate) fn has_policies(&self, policies: &[Name]) -> bool {
        self.policies.has_policies(policies)
    }

    /// Whether `policy.inline` matches a name.
    pub(crate) fn is_inline_name(&self, policy: &Name) -> bool {
        let pattern = self.policies.inline_name_pattern.as_deref();
        pattern.is_some_and(|pattern| matches_pattern(pattern, policy.as_str()))
    }

    /// Evicts the cached records that no connection uses.
    pub(crate) fn evict_unused(&self, broker: &Broker) {
        self.attached_policies.evict_unused(|visit| {
            broker.for_each_connection(|connection| visit(&connection.principal));
        });
        self.memberships
            .evict_unused(|device| !broker.connections_of_device(device).is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn make_attachment(revision: u64, changed_at: u64, policy: &str) -> Attachment {
        let policies = (!policy.is_empty()).then(|| Name::parse(policy).unwrap());
        Attachment {
            id: CertificateId::new([7; 32]),
            revision,
            changed_at: Timestamp::from_millis(changed_at),
            policies: policies.into_iter().collect(),
            documents: Vec::new(),
        }
    }

    fn cached_names(cache: &AttachedPolicyCache) -> Option<String> {
        let entry = cache.get(&CertificateId::new([7; 32]))?;
        Some(entry.names.iter().map(Name::as_str).collect())
    }

    #[test]
    fn newest_attachment_wins_in_any_order() {
        let attached = AttachedPolicyCache::default();
        attached.insert_if_newer(make_attachment(3, 30, "b"), true);
        // A stale read from before the change.
        assert_eq!(
            attached
                .insert_if_newer(make_attachment(2, 20, "a"), false)
                .names[0]
                .as_str(),
            "b"
        );
        attached.insert_if_newer(make_attachment(4, 40, ""), true);
        assert_eq!(cached_names(&attached).as_deref(), Some(""));
        attached.insert_if_newer(make_attachment(1, 50, "anew"), true);
        assert_eq!(cached_names(&attached).as_deref(), Some("anew"));
    }

    #[test]
    fn attachment_stays_cached_while_a_connection_uses_it() {
        let attached = AttachedPolicyCache::default();
        let id = CertificateId::new([7; 32]);
        attached.insert_if_newer(make_attachment(1, 10, "a"), true);
        assert!(attached.is_recently_changed(&id));
        let principal = id.to_string();
        for _ in 0..5 {
            attached.evict_unused(|see| see(&principal));
        }
        assert!(!attached.is_recently_changed(&id) && cached_names(&attached).is_some());
        attached.evict_unused(|_nobody| {});
        assert_eq!(cached_names(&attached), None);
        // A client that is still connecting is not visited yet.
        attached.insert_if_newer(make_attachment(1, 10, "a"), false);
        attached.evict_unused(|_nobody| {});
        assert!(cached_names(&attached).is_some());
    }
}
