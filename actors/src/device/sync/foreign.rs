//! Handles, in the cloud, a site's changes to a device that does not belong to that site.

use umbel_core::{
    ids::DeviceId,
    sites::{
        ConflictReason, ConflictingWrite, Content, FieldConflict, SyncItem, SyncSide, content,
        reconcile_moved,
    },
};
use umbel_storage::table::Write;

use crate::{
    device::{cache::DeviceCache, decide::CommandContext},
    model::Refused,
    sites::{
        rows::SiteWrites,
        rpc::{Incoming, LinkedSite},
    },
};

impl CommandContext<'_> {
    /// Accepts a revocation that a site made before it learned of the device's move. Newer
    /// certificates have no replica there, so the site cannot revoke them. A ban is not accepted
    /// because it would cover them too.
    pub(super) fn late_revocation(
        &self,
        device: &DeviceId,
        party: &LinkedSite,
        incoming: &Incoming,
    ) -> Result<Option<Content>, Refused> {
        if !matches!(incoming.item, SyncItem::Certificate(..)) {
            return Ok(None);
        }
        let changes = SiteWrites::new(self.shard.rows(), party, self.now());
        let may = changes.is_leaving(device)? && changes.load(&incoming.item)?.replica.exists();
        let said = incoming.replica.content();
        Ok(said.filter(|said| may && content::is_revoked(said)))
    }

    /// Returns the writes that reject such a change and log the conflict.
    pub(super) fn refusal(
        &self,
        device: &DeviceId,
        party: &LinkedSite,
        incoming: &Incoming,
        hot: &DeviceCache,
    ) -> Result<Vec<Write>, Refused> {
        let (item, theirs, now) = (&incoming.item, &incoming.replica, self.now());
        let mut changes = SiteWrites::new(self.shard.rows(), party, now);
        let (mut stored, is_leaving) = (changes.load(item)?, changes.is_leaving(device)?);
        stored.replica.observe(None, party.end, now);
        let is_unaware =
            !theirs.has_seen(&stored.replica) || theirs.survived_deletion(&stored.replica);
        let was_moved = (stored.queued > 0 || is_leaving) && is_unaware;
        let is_record = matches!(item, SyncItem::Device(_));
        if was_moved && (is_record || matches!(item, SyncItem::Shadow(..))) {
            let retracted = reconcile_moved(&stored.replica, theirs, now);
            stored.replica = retracted.replica;
            changes.log_conflicts(item, retracted.clashes)?;
            if is_record && is_leaving {
                changes.store_moved(stored)?;
            } else {
                changes.store(stored, true)?;
            }
            return Ok(changes.writes);
        }
        let (why, at) = if is_record {
            (
                ConflictReason::NameTaken,
                hot.record().map_or(now, |record| record.created_at),
            )
        } else if matches!(item, SyncItem::Certificate(..) | SyncItem::Ban(_))
            && !stored.replica.has_seen(theirs)
            && changes.load(&SyncItem::Device(device.clone()))?.queued > 0
        {
            (ConflictReason::Moved, now)
        } else {
            return Ok(Vec::new());
        };
        if let Some(lost) = theirs.to_write().filter(|_| theirs.exists()) {
            // Do not reveal the cloud's data to the site.
            let kept = ConflictingWrite {
                end: SyncSide::Cloud,
                at,
                value: Some("{}".to_owned()),
            };
            let clash = FieldConflict {
                member: String::new(),
                why,
                kept,
                lost,
            };
            changes.log_conflicts(item, vec![clash])?;
        }
        Ok(changes.writes)
    }
}
