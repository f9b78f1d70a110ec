//! Limits sink statuses and dead letters to callers who may read all devices.

use std::collections::BTreeMap;

use umbel_core::{
    access::{AccessScope, Area, Verb},
    ids::Name,
    sinks::{DeadLetter, Status},
};

use super::{Gathered, SinkService};
use crate::{
    access::{Principal, Scope},
    error::{Kind, ServiceError},
};

const HIDDEN_REASON: &str = "the reason and the payload need permission to read events";

/// Proof that the caller may list dead letters.
#[derive(Clone, Copy, Debug)]
pub struct DeadLetterAccess {
    can_read_events: bool,
}

impl DeadLetterAccess {
    pub fn new(principal: &Principal) -> Result<Self, ServiceError> {
        let can_read_all =
            |area| principal.permissions.scope(area, Verb::Read) == AccessScope::Everything;
        if ![Area::Devices, Area::Shadows, Area::Clients]
            .into_iter()
            .all(can_read_all)
        {
            let detail = "dead letters can concern any device: you need permission to read all devices, shadows and clients";
            return Err(ServiceError::new(Kind::Forbidden).with_detail(detail));
        }
        Ok(Self {
            can_read_events: can_read_all(Area::Events),
        })
    }
}

impl SinkService {
    /// Returns `None` for a restricted scope, because the counts and errors are about all devices.
    pub async fn visible_statuses(
        &self,
        scope: &Scope,
    ) -> Option<Gathered<BTreeMap<Name, Status>>> {
        if !scope.is_unrestricted() {
            return None;
        }
        Some(self.statuses().await)
    }

    /// Redacts payloads and reasons unless the caller may read all device events.
    pub async fn visible_dead_letters(
        &self,
        access: DeadLetterAccess,
        sink: Name,
        limit: usize,
    ) -> Gathered<Vec<DeadLetter>> {
        let mut letters = self.dead_letters(sink, limit).await;
        if !access.can_read_events {
            // Any record can hold a device event, and a server's error can quote the record.
            for letter in &mut letters.merged {
                letter.payload.clear();
                HIDDEN_REASON.clone_into(&mut letter.reason);
            }
        }
        letters
    }
}
