//! Reads a device query from a spec.

use super::Query;
use crate::resource::{InvalidField, Spec};

pub(crate) fn query(spec: &Spec<'_>, member: &str) -> Result<Option<Query>, InvalidField> {
    let Some(text) = spec.text_up_to(member, Query::BYTES_MAX)? else {
        return Ok(None);
    };
    let query = Query::parse_stored(text).map_err(|error| spec.error(member, error.to_string()))?;
    let answerable = query.check_supported().map_err(Clone::clone);
    let answerable = answerable.and_then(|()| query.check_no_volatile_fields());
    answerable.map_err(|error| spec.error(member, error.to_string()))?;
    Ok(Some(query))
}
