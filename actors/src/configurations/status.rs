//! The configuration status in heartbeat responses.

use umbel_core::{
    configurations::ConfigShadow,
    ids::ClientId,
    shadow::{Document, Shadow, ShadowKind},
};
use umbel_storage::table::Table;

use crate::{heartbeats::model::Configuration, model::Refused, records, shard::Shard};

/// Reads a device's current configuration status.
pub(crate) fn configuration(shard: &Shard, client: &ClientId) -> Result<Configuration, Refused> {
    let Some(name) = &shard.common.config.rules.configuration.shadow else {
        return Ok(Configuration::default());
    };
    let key = records::shadow_key(client, &ShadowKind::Named(name.clone()));
    let rows = shard.rows();
    // Fast path: most devices have no configuration shadow, and heartbeats are frequent.
    let Some(row) = rows.get(Table::Shadow, &key)? else {
        return Ok(Configuration::default());
    };
    let shadow = Shadow::from_stored(&rows.decode_shadow(&row)?);
    Ok(read(&shadow.map_err(|error| rows.unreadable(&error))?))
}

fn read(shadow: &Shadow) -> Configuration {
    let config_shadow = ConfigShadow::from_shadow(shadow);
    let Some(label) = config_shadow.label() else {
        // Another writer manages this shadow, so there is no version.
        let delta = shadow.document().and_then(Document::delta);
        return Configuration {
            version: None,
            has_pending_change: delta.is_some(),
        };
    };

    Configuration {
        version: Some(label.to_string()),
        has_pending_change: config_shadow.reported_label() != Some(label),
    }
}
