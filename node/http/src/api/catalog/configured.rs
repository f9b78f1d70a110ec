//! Resources from this node's configuration file, which add to or override the catalog.

use umbel_core::{catalog::Kind, ids::Name};
use umbel_services::catalog::ConfiguredResource;

use super::{
    super::Context,
    model::{AnyResource, FromFile, Place},
};

fn all(context: &Context, kind: Kind) -> impl Iterator<Item = &ConfiguredResource> {
    let resources = context.services.catalog.configured();
    resources
        .iter()
        .filter(move |resource| resource.kind == kind)
}

fn config_location(resource: &ConfiguredResource) -> Place {
    Place {
        node: resource.node,
        file: resource.file.clone(),
    }
}

/// Lists the configured resources of a kind.
pub(super) fn list(context: &Context, kind: Kind) -> Vec<FromFile> {
    let resources = all(context, kind).map(|resource| FromFile {
        name: resource.name.clone(),
        place: config_location(resource),
    });
    resources.collect()
}

/// Marks the catalog resources that the configuration overrides.
pub(super) fn mark_overridden(context: &Context, kind: Kind, resources: &mut [AnyResource]) {
    for resource in resources {
        let mut configured_resources = all(context, kind);
        resource.hidden_by = configured_resources
            .find(|configured| configured.name == resource.name)
            .map(config_location);
    }
}

/// Describes where the configuration defines a resource that is not in the catalog.
pub(super) fn describe_location(context: &Context, kind: Kind, name: &Name) -> Option<String> {
    let resource = all(context, kind).find(|resource| resource.name == name.as_str())?;
    let file = &resource.file;
    let node = resource.node;
    Some(format!(
        "there is no {kind} `{name}` in the catalog: node {node} defines it in {file}"
    ))
}
