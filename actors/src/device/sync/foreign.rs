//! Handles, in the cloud, a site's changes to a device that does not belong to that site.

use umbel_core::{
    ids::DeviceId,
    sites::{Clash, Content, End, Item, Side, Why, content, retract},
};
use umbel_storage::table::Write;

use crate::{
    device::{cache::Hot, decide::Turn},
    model::Refused,
    sites::{
        rows::Changes,
        rpc::{Incoming, Party},
    },
};

impl Turn<'_> {
    /// A certificate that a site revoked before it knew of the move. Those that the device got since have no replica, and are
    /// beyond its reach; a ban would hit them, too.
    pub(super) fn late_revocation(
        &self,
        device: &DeviceId,
        party: &Party,
        incoming: &Incoming,
    ) -> Result<Option<Content>, Refused> {
        if !matches!(incoming.item, Item::Certificate(..)) {
            return Ok(None);
        }
        let changes = Changes::new(self.shard.rows(), party, self.now());
        let may = changes.is_leaving(device)? && changes.load(&incoming.item)?.replica.exists();
        let said = incoming.replica.content();
        Ok(said.filter(|said| may && content::is_revoked(said)))
    }

    /// Returns the writes that reject such a change and log the conflict.
    pub(super) fn refusal(
        &self,
        device: &DeviceId,
        party: &Party,
        incoming: &Incoming,
        hot: &Hot,
    ) -> Result<Vec<Write>, Refused> {
        let (item, theirs, now) = (&incoming.item, &incoming.replica, self.now());
        let mut changes = Changes::new(self.shard.rows(), party, now);
        let (mut stored, is_leaving) = (changes.load(item)?, changes.is_leaving(device)?);
        stored.replica.observe(None, party.end, now);
        let is_unaware = !theirs.has_seen(&stored.replica) || theirs.has_outlived(&stored.replica);
        let was_moved = (stored.queued > 0 || is_leaving) && is_unaware;
        let is_record = matches!(item, Item::Device(_));
        if was_moved && (is_record || matches!(item, Item::Shadow(..))) {
            let retracted = retract(&stored.replica, theirs, now);
            stored.replica = retracted.replica;
            changes.clashed(item, retracted.clashes)?;
            if is_record && is_leaving {
                changes.store_moved(stored)?;
            } else {
                changes.store(stored, true)?;
            }
            return Ok(changes.writes);
        }
        let (why, at) = if is_record {
            (
                Why::NameTaken,
                hot.record().map_or(now, |record| record.created_at),
            )
        } else if matches!(item, Item::Certificate(..) | Item::Ban(_))
            && !stored.replica.has_seen(theirs)
            && changes.load(&Item::Device(device.clone()))?.queued > 0
        {
            (Why::Moved, now)
        } else {
            return Ok(Vec::new());
        };
        if let Some(lost) = theirs.side().filter(|_| theirs.exists()) {
            // The site must not learn what the cloud has.
            let kept = Side {
                end: End::Cloud,
                at,
                value: Some("{}".to_owned()),
            };
            let clash = Clash {
                member: String::new(),
                why,
                kept,
                lost,
            };
            changes.clashed(item, vec![clash])?;
        }
        Ok(changes.writes)
    }
}
