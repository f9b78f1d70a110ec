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

fn place(resource: &ConfiguredResource) -> Place {
    Place {
        node: resource.node,
        file: resource.file.clone(),
    }
}

/// Lists the configured resources of a kind.
pub(super) fn list(context: &Context, kind: Kind) -> Vec<FromFile> {
    let all = all(context, kind).map(|resource| FromFile {
        name: resource.name.clone(),
        place: place(resource),
    });
    all.collect()
}

/// Marks the catalog resources that the configuration overrides.
pub(super) fn mark_overridden(context: &Context, kind: Kind, resources: &mut [AnyResource]) {
    for resource in resources {
        let mut all = all(context, kind);
        resource.hidden_by = all
            .find(|configured| configured.name == resource.name)
            .map(place);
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
