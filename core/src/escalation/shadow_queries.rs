//! Stored queries on indexed shadow fields. Their matches reveal the values.

use super::{EscalationError, catalog_changes::specs_before_and_after};
use crate::{
    access::{Area, Permissions, Verb},
    catalog::{Change, any_query},
    device::ShadowFields,
    json::Json,
    query::{Field, Query},
    resource::{Catalog, Kind},
};

impl Permissions {
    pub(super) fn check_shadow_queries(
        &self,
        catalog: &Catalog,
        change: &Change,
        indexed: &ShadowFields,
    ) -> Result<(), EscalationError> {
        let (before, after) = specs_before_and_after(catalog, change);
        let grouping = after.get("by").and_then(Json::as_str).map(Field::parse);
        let groups_by_shadow = change.kind == Kind::AlertRule
            && grouping.is_some_and(|field| field.is_ok_and(|field| field.is_shadow_field()));
        let reads_shadows = any_query(change.kind, &after, &mut |text| {
            Query::parse_stored(text).is_ok_and(|query| query.reads_shadow_fields(indexed))
        });
        if before == after || !groups_by_shadow && !reads_shadows {
            return Ok(());
        }

        self.require_for_device(
            None,
            Area::Shadows,
            Verb::Read,
            "with `devices.protect_shadows`, a query with a shadow field, or with a term without a field name,",
        )
    }
}
