//! With `devices.protect_shadows`, a search of indexed shadow fields needs permission to read shadows.

use umbel_actors::Filter;
use umbel_core::{
    access::{AccessScope, Area, Verb},
    catalog::Change,
    escalation::{EscalationError, Grant},
    query::{Field, Query},
};

use super::Grantor;
use crate::error::{Kind, ServiceError};

impl Grantor<'_> {
    /// Pass `query` before its groups are expanded: the author of a group has chosen to show its members.
    pub fn limit_search(self, filter: Filter, query: &Query) -> Result<Filter, ServiceError> {
        if !query.reads_shadow_fields(&self.services.catalog.shadow_fields()) {
            return Ok(filter);
        }
        self.limit_to_readable_shadows(
            filter,
            "a query with a shadow field needs permission to read shadows. A term without a field name also searches those fields: name the field, as in `id:door*`",
        )
    }

    pub fn limit_grouping(self, filter: Filter, field: &Field) -> Result<Filter, ServiceError> {
        if !field.is_shadow_field() {
            return Ok(filter);
        }
        self.limit_to_readable_shadows(
            filter,
            "a count by a shadow field needs permission to read shadows",
        )
    }

    pub(crate) fn check_shadow_queries(self, change: &Change) -> Result<(), EscalationError> {
        if !self.services.protect_shadows {
            return Ok(());
        }
        let indexed = self.services.catalog.shadow_fields();
        self.check(Grant::ShadowQueries(change, &indexed))
    }

    fn limit_to_readable_shadows(
        self,
        filter: Filter,
        detail: &str,
    ) -> Result<Filter, ServiceError> {
        if !self.services.protect_shadows {
            return Ok(filter);
        }
        match self.permissions.scope(Area::Shadows, Verb::Read) {
            AccessScope::Everything => Ok(filter),
            AccessScope::Devices(scope) => Ok(filter.within_scope(&scope)),
            AccessScope::Nothing => Err(ServiceError::new(Kind::Forbidden)
                .with_detail(format!("with `devices.protect_shadows`, {detail}"))),
        }
    }
}
