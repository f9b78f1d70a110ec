//! Reads a device query from a spec.

use super::Query;
use crate::resource::{InvalidField, Spec};

pub(crate) fn query(spec: &Spec<'_>, field: &str) -> Result<Option<Query>, InvalidField> {
    let Some(text) = spec.text_up_to(field, Query::BYTES_MAX)? else {
        return Ok(None);
    };
    let query = Query::parse_stored(text).map_err(|error| spec.error(field, error.to_string()))?;
    let validation = query.check_supported().map_err(Clone::clone);
    let validation = validation.and_then(|()| query.check_no_volatile_fields());
    validation.map_err(|error| spec.error(field, error.to_string()))?;
    Ok(Some(query))
}
