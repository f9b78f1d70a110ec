//! What the configuration of this node defines beside the catalog, or in its place.

use umbel_core::{catalog::Kind, ids::Name};
use umbel_services::catalog::Configured;

use super::{
    super::Context,
    model::{AnyResource, FromFile, Place},
};

fn all(context: &Context, kind: Kind) -> impl Iterator<Item = &Configured> {
    let all = context.services.catalog.configured();
    all.iter().filter(move |one| one.kind == kind)
}

fn place(one: &Configured) -> Place {
    Place {
        node: one.node,
        file: one.file.clone(),
    }
}

/// Everything of a kind.
pub(super) fn list(context: &Context, kind: Kind) -> Vec<FromFile> {
    let all = all(context, kind).map(|one| FromFile {
        name: one.name.clone(),
        place: place(one),
    });
    all.collect()
}

/// Says of resources that something else has their name here.
pub(super) fn mark(context: &Context, kind: Kind, resources: &mut [AnyResource]) {
    for resource in resources {
        let mut all = all(context, kind);
        resource.hidden_by = all.find(|one| one.name == resource.name).map(place);
    }
}

/// Where something stands that is in no resource.
pub(super) fn elsewhere(context: &Context, kind: Kind, name: &Name) -> Option<String> {
    let one = all(context, kind).find(|one| one.name == name.as_str())?;
    let (file, node) = (&one.file, one.node);
    Some(format!(
        "there is no {kind} `{name}` in the catalog: node {node} defines it in {file}"
    ))
}
