//! Reads a device query from a spec.

use super::Query;
use crate::resource::{Fault, Spec};

pub(crate) fn query(spec: &Spec<'_>, member: &str) -> Result<Option<Query>, Fault> {
    let Some(text) = spec.text_up_to(member, Query::BYTES_MAX)? else {
        return Ok(None);
    };
    let query = Query::stored(text).map_err(|error| spec.fault(member, error.to_string()))?;
    let answerable = query.answerable().map_err(Clone::clone);
    let answerable = answerable.and_then(|()| query.without_metrics());
    answerable.map_err(|error| spec.fault(member, error.to_string()))?;
    Ok(Some(query))
}
