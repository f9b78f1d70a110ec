//! Warnings about resources that are valid but have no effect.

use umbel_core::{
    access::AccessScope,
    alerts::Rule,
    catalog::{Catalog, Kind, Resource},
    ids::Name,
};

use super::read;
use crate::api::Context;

/// Returns `None` if there is no warning, or if the check cannot be completed.
pub(super) async fn find(
    context: &Context,
    scope: &AccessScope,
    kind: Kind,
    name: &Name,
    resource: &Resource,
) -> Option<Vec<String>> {
    // The metric check reveals data of the whole fleet.
    let warning = if kind == Kind::AlertRule && *scope == AccessScope::Everything {
        let rule = Rule::from_resource(name, resource)?;
        context.services.alerts.metric_warning(rule).await
    } else {
        read(context, Catalog::clone).warning(kind, name, resource)
    };
    warning.map(|text| vec![text])
}
