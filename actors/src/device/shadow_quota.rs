//! The quota on the named shadows of one device.

use std::collections::BTreeMap;

use umbel_core::{
    device::Reply,
    quota::{Quota, TRUSTED_FACTOR},
    shadow::{self, Origin, Request, Shadow, ShadowError, ShadowKind, Verb},
};
use umbel_storage::table::Table;

use super::{cache::DeviceCache, decide::CommandContext, publish::PendingPublishes};
use crate::{metrics::quota_exceeded, model::Refused, records};

/// A deleted shadow keeps a row for 48 hours. A device may have this many rows for each shadow of its quota, so that creating
/// and deleting shadows cannot fill the disk either.
const ROWS_PER_SHADOW: usize = 10;
/// Rows that are read at once. Each holds a document.
const PAGE: usize = 128;

/// The rows of the named shadows of a device, and whether each holds a document. Cached, because counting reads every document.
#[derive(Default)]
pub(super) struct NamedShadows(BTreeMap<ShadowKind, bool>);

impl NamedShadows {
    /// Applies a committed change.
    pub(super) fn update(&mut self, kind: &ShadowKind, shadow: &Shadow) {
        if shadow.version() > 0 && kind.name().is_some() {
            self.0.insert(kind.clone(), shadow.exists());
        } else {
            self.0.remove(kind);
        }
    }

    fn has_room_for(&self, kind: &ShadowKind, limit: usize) -> bool {
        let existing_count = self.0.values().filter(|exists| **exists).count();
        let has_row = self.0.contains_key(kind);
        existing_count < limit && (has_row || self.0.len() < limit.saturating_mul(ROWS_PER_SHADOW))
    }
}

impl CommandContext<'_> {
    /// Rejects a request that would create a named shadow beyond the quota, and returns the rejection. The configuration shadow
    /// is exempt, so that an operator can still reconfigure the device.
    pub(super) async fn check_shadow_quota(
        &self,
        request: &Request,
        current: &Shadow,
        cache: &mut DeviceCache,
    ) -> Result<Option<Reply>, Refused> {
        let common = &self.shard.common;
        let kind = &request.shadow;
        let is_new_named_shadow =
            request.verb == Verb::Update && kind.name().is_some() && !current.exists();
        if !is_new_named_shadow || common.config.rules.configuration.is_config_shadow(kind) {
            return Ok(None);
        }

        let raised_limit = common
            .config
            .named_shadows_max
            .saturating_mul(TRUSTED_FACTOR);
        let limit = if self.has_raised_quota(&request.origin) {
            raised_limit
        } else {
            common.config.named_shadows_max
        };
        let named_shadows = match &mut cache.named_shadows {
            Some(named_shadows) => named_shadows,
            unread @ None => unread.insert(self.read_named_shadows(raised_limit)?),
        };
        let has_room = named_shadows.has_room_for(kind, limit);
        let Some(device) = self.slot.id().as_device().filter(|_| !has_room) else {
            return Ok(None);
        };

        self.shard.ensure_term_for(self.slot.id(), self.term)?;
        quota_exceeded(Quota::NamedShadows);
        let error = ShadowError::too_many_shadows(limit);
        let (reply, message) = shadow::reject(&device, request, error, common.clock.wall());

        let mut publishes = PendingPublishes::default();
        if let Some(message) = message {
            publishes.publish(common, message);
        }
        publishes.wait_delivered(self.shard, self.slot.id()).await;
        Ok(Some(Reply::Shadow(reply)))
    }

    fn has_raised_quota(&self, origin: &Origin) -> bool {
        let trusted_clients = &self.shard.common.config.trusted_clients;
        self.is_trusted
            || origin
                .client()
                .is_some_and(|client| trusted_clients.contains(client.as_str()))
    }

    fn read_named_shadows(&self, limit: usize) -> Result<NamedShadows, Refused> {
        let rows = self.shard.rows();
        let prefix = records::client_prefix(self.slot.id());
        // The key of the classic shadow is the prefix itself.
        let mut named_shadows = NamedShadows::default();
        let mut after = prefix.clone();

        while named_shadows.0.len() < limit.saturating_mul(ROWS_PER_SHADOW) {
            let page = rows.scan(Table::Shadow, &prefix, Some(&after), PAGE)?;
            let is_last = page.len() < PAGE;
            for (key, value) in page {
                if let Some((_, kind)) = records::parse_shadow_key(&key) {
                    let exists = rows.decode_shadow(&value)?.document.is_some();
                    named_shadows.0.insert(kind, exists);
                }
                after = key;
            }
            if is_last {
                break;
            }
        }
        Ok(named_shadows)
    }
}
