//! Computes the changes of an apply by running the cluster's rules on a local copy of the catalog.

use std::collections::BTreeSet;

use umbel_core::{
    catalog::{
        Catalog, Change, ChangeError, Conditions, Decision, Kind, Resource, Verb, decide,
        document::Document,
    },
    json::{Json, members},
    time::Timestamp,
};

use crate::clock;

use super::{
    super::{PAGE_SIZE, client::Client, failure::CommandError},
    compact_json,
    files::SourceDocument,
    get_field, impact, name, parse_lossy,
};

/// The planned change of one resource.
pub(super) struct Step {
    pub(super) document: Document,
    file: String,
    /// Current spec, if the resource exists.
    pub(super) old_spec: Option<String>,
    /// Current revision, or 0 if the resource does not exist.
    pub(super) revision: u64,
    /// New spec, with secrets redacted.
    pub(super) new_spec: String,
    /// Whether the document contains a secret. Only the server can determine whether it changed.
    pub(super) has_secret: bool,
    /// Validation error, if any.
    pub(super) error: Option<ChangeError>,
}

impl Step {
    /// Describes the source location, for error messages.
    pub(super) fn location(&self) -> String {
        let Document {
            kind, name, number, ..
        } = &self.document;
        format!("{}, document {number} ({kind} {name})", self.file)
    }

    pub(super) fn kind(&self) -> Kind {
        self.document.kind
    }

    /// Returns whether the spec is unchanged, apart from secrets.
    pub(super) fn is_unchanged(&self) -> bool {
        self.error.is_none() && self.old_spec.as_ref() == Some(&self.new_spec)
    }
}

/// All planned changes, in apply order.
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
}

impl Plan {
    /// Compares the documents with the current catalog.
    pub(super) async fn build(
        client: &Client,
        source: Vec<SourceDocument>,
    ) -> Result<Self, CommandError> {
        let kinds: BTreeSet<Kind> = source.iter().map(|source| source.document.kind).collect();
        let mut catalog = fetch(client, &kinds).await?;
        let steps = source
            .into_iter()
            .map(|source| plan_step(&mut catalog, source));
        Ok(Self {
            steps: steps.collect(),
        })
    }

    /// The steps that can need a confirmation.
    pub(super) fn changes(&self) -> Vec<impact::Change<'_>> {
        let steps = self
            .steps
            .iter()
            .filter(|step| impact::KINDS.contains(&step.kind()));
        steps
            .map(|step| impact::Change {
                kind: step.kind(),
                name: step.document.name.as_str(),
                old_spec: step.old_spec.as_deref().map(parse_lossy),
                new_spec: Some(parse_lossy(&step.new_spec)),
            })
            .collect()
    }

    /// Returns the message for a diff without differences.
    pub(super) fn unchanged_summary(&self) -> String {
        match self.steps.len() {
            1 => "the resource matches the file".to_owned(),
            total => format!("all {total} resources match the files"),
        }
    }
}

fn plan_step(catalog: &mut Catalog, SourceDocument { document, file }: SourceDocument) -> Step {
    let kind = document.kind;
    let name = document.name.clone();
    let current = catalog.get(kind, &name);
    let revision = current.map_or(0, |current| current.revision);
    let old_spec = current.map(|old_spec| kind.redact(&old_spec.spec).into_owned());

    let redacted = kind.redact(&document.spec).into_owned();
    let has_secret = redacted != document.spec;
    // Secrets that the server encrypts later are validated with the rest of the spec.
    let is_encrypted = !kind.destination_fields().is_empty();
    let spec = if is_encrypted {
        document.spec.clone()
    } else {
        redacted
    };
    let change = Change {
        kind,
        name: name.clone(),
        verb: Verb::Replace(spec),
        conditions: Conditions::default(),
        caller: String::new(),
    };

    // `decide` rejects a spec that is not an object.
    let validation = members(&document.spec).map_or(Ok(()), |fields| {
        umbel_pki::check_credentials(kind, &name, &fields, clock::now())
    });
    let decision = validation.and_then(|()| decide(catalog, &change, 0, Timestamp::default()));
    let (new_spec, error) = match decision {
        Ok(Decision::Put(resource)) => {
            let new_spec = kind.redact(&resource.spec).into_owned();
            catalog.put(kind, &name, Some(resource));
            (new_spec, None)
        },
        Ok(Decision::Keep(_) | Decision::Delete) => (old_spec.clone().unwrap_or_default(), None),
        Err(rejected) => (document.spec.clone(), Some(rejected)),
    };

    Step {
        document,
        file,
        old_spec,
        revision,
        new_spec,
        has_secret,
        error,
    }
}

/// Fetches all resources of these kinds and of the kinds that they depend on.
async fn fetch(client: &Client, kinds: &BTreeSet<Kind>) -> Result<Catalog, CommandError> {
    let mut catalog = Catalog::default();
    let dependencies = kinds.iter().flat_map(|kind| kind.dependency_kinds());
    for kind in dependencies.chain(kinds).copied().collect::<BTreeSet<_>>() {
        let path = ["api", "v1", kind.plural()];
        let mut cursor: Option<String> = None;
        loop {
            let mut query = vec![("limit", PAGE_SIZE.to_string())];
            query.extend(cursor.map(|cursor| ("cursor", cursor)));
            let page = client.get_document(&path, &query).await;

            // Every node serves this list, even if it is empty. For `diff`, the exit code of a 404
            // would signal a difference.
            if let Err(CommandError::Refused { status: 404, .. }) = &page {
                let reason = format!(
                    "there is no list of {} at this address: is it Umbel's API?",
                    kind.plural()
                );
                return Err(CommandError::Usage(reason));
            }
            // Most resources have no dependencies, so their writer need not have read permission on
            // those kinds.
            if matches!(page, Err(CommandError::Refused { status: 403, .. }))
                && !kinds.contains(&kind)
            {
                break;
            }

            let page = page?;
            let Json::Array(items) = get_field(&page, "items") else {
                break;
            };
            for item in items {
                let Some(name) = name(item) else { continue };
                let resource = Resource {
                    spec: compact_json(get_field(item, "spec")),
                    revision: number(get_field(item, "revision")),
                    changed_at: Timestamp::default(),
                    changed_by: String::new(),
                };
                catalog.put(kind, &name, Some(resource));
            }

            cursor = get_field(&page, "next").as_str().map(str::to_owned);
            if cursor.is_none() {
                break;
            }
        }
    }
    Ok(catalog)
}

/// Returns an unsigned integer, or 0 for any other value.
pub(super) fn number(value: &Json) -> u64 {
    if let Json::Number(number) = value {
        number.as_u64().unwrap_or_default()
    } else {
        0
    }
}
