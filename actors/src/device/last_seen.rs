//! Records the shadow requests that a device sends without a connection.

use tracing::debug;
use umbel_core::{
    changes::{Author, AuthorKind},
    device::{Input, REGISTRATION},
};

use super::{cache::DeviceCache, decide::CommandContext};
use crate::model::Refused;

impl CommandContext<'_> {
    pub(super) fn refreshes_last_seen(&self, input: &Input, cache: &DeviceCache) -> bool {
        let (Input::Shadow { request, .. }, Some(record)) = (input, cache.record()) else {
            return false;
        };
        // Provisioning writes the registration shadow in the name of the device.
        if request.origin.client().is_some() || request.shadow.name() == Some(REGISTRATION) {
            return false;
        }

        let client = self.slot.id();
        let author = Author::of(input, client, Some(record), self.caller);
        author.kind == AuthorKind::Device
            && *author.name == *client.as_str()
            && record.must_record_request(self.shard.common.clock.shared())
    }

    /// Ignores a failed commit, so that a device can read its shadow while a disk is full. The next request retries.
    pub(super) async fn refresh_last_seen(&self, cache: &mut DeviceCache) -> Result<(), Refused> {
        if let Err(error) = self.apply(Input::Seen, None, cache).await {
            debug!(device = %self.slot.id(), %error, "cannot record a sign of life");
            cache.clear();
            cache.enter_term(self.term);
        }
        self.ensure_loaded(cache).await
    }
}
