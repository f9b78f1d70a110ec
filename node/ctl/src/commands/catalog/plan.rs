//! What files would change, found by the rules that the cluster has, on a copy of its catalog.

use std::collections::BTreeSet;

use umbel_core::{
    catalog::{
        Catalog, Change, Conditions, Decision, Kind, Rejected, Resource, Verb, decide,
        document::Document,
    },
    json::{Json, members},
    time::Timestamp,
};

use crate::clock;

use super::{
    super::{PAGE, client::Client, failure::Failure},
    compact,
    files::Found,
    impact, member, name, plain,
};

/// A resource of a file, and what becomes of it.
pub(super) struct Step {
    pub(super) document: Document,
    file: String,
    /// What it says now, if it is there.
    pub(super) before: Option<String>,
    /// Since when, by the number of a change; 0 if it is not there.
    pub(super) revision: u64,
    /// What it will say, as far as that may be shown.
    pub(super) after: String,
    /// Whether the file tells a secret: only the server knows whether it is another one.
    pub(super) has_secret: bool,
    /// Why it must not be so.
    pub(super) refused: Option<Rejected>,
}

impl Step {
    /// Where it stands.
    pub(super) fn place(&self) -> String {
        let Document {
            kind, name, number, ..
        } = &self.document;
        format!("{}, document {number} ({kind} {name})", self.file)
    }

    pub(super) fn kind(&self) -> Kind {
        self.document.kind
    }

    /// Whether it is so already, as far as that can be seen.
    pub(super) fn is_unchanged(&self) -> bool {
        self.refused.is_none() && self.before.as_ref() == Some(&self.after)
    }
}

/// All of them, in order.
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
}

impl Plan {
    /// Compares files with the catalog as it is.
    pub(super) async fn of(client: &Client, found: Vec<Found>) -> Result<Self, Failure> {
        let kinds: BTreeSet<Kind> = found.iter().map(|found| found.document.kind).collect();
        let mut catalog = fetch(client, &kinds).await?;
        let steps = found.into_iter().map(|found| step(&mut catalog, found));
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
                before: step.before.as_deref().map(plain),
                after: Some(plain(&step.after)),
            })
            .collect()
    }

    /// How much was compared.
    pub(super) fn counted(&self) -> String {
        match self.steps.len() {
            1 => "the resource matches the file".to_owned(),
            all => format!("all {all} resources match the files"),
        }
    }
}

fn step(catalog: &mut Catalog, Found { document, file }: Found) -> Step {
    let (kind, name) = (document.kind, document.name.clone());
    let current = catalog.get(kind, &name);
    let revision = current.map_or(0, |current| current.revision);
    let before = current.map(|before| kind.shown(&before.spec).into_owned());
    let shown = kind.shown(&document.spec).into_owned();
    let has_secret = shown != document.spec;
    // Secrets that are sealed later are checked with the rest.
    let is_sealed = !kind.destination().is_empty();
    let spec = if is_sealed {
        document.spec.clone()
    } else {
        shown
    };
    let change = Change {
        kind,
        name: name.clone(),
        verb: Verb::Replace(spec),
        conditions: Conditions::default(),
        by: String::new(),
    };
    // What is no object is refused by whoever decides.
    let checked = members(&document.spec).map_or(Ok(()), |said| {
        umbel_pki::check_credentials((kind, &name), &said, clock::now())
    });
    let decided = checked.and_then(|()| decide(catalog, &change, 0, Timestamp::default()));
    let (after, refused) = match decided {
        Ok(Decision::Put(resource)) => {
            let after = kind.shown(&resource.spec).into_owned();
            catalog.put(kind, &name, Some(resource));
            (after, None)
        },
        Ok(Decision::Keep(_) | Decision::Delete) => (before.clone().unwrap_or_default(), None),
        Err(rejected) => (document.spec.clone(), Some(rejected)),
    };
    Step {
        document,
        file,
        before,
        revision,
        after,
        has_secret,
        refused,
    }
}

/// Everything of these kinds, and of those that they may need.
async fn fetch(client: &Client, kinds: &BTreeSet<Kind>) -> Result<Catalog, Failure> {
    let mut catalog = Catalog::default();
    let needed = kinds.iter().flat_map(|kind| kind.needs());
    for kind in needed.chain(kinds).copied().collect::<BTreeSet<_>>() {
        let path = ["api", "v1", kind.plural()];
        let mut cursor: Option<String> = None;
        loop {
            let mut query = vec![("limit", PAGE.to_string())];
            query.extend(cursor.map(|cursor| ("cursor", cursor)));
            let page = client.document(&path, &query).await;
            // Every node has this list, be it empty; and for `diff` this status would mean that something differs.
            if let Err(Failure::Refused { status: 404, .. }) = &page {
                let why = format!(
                    "there is no list of {} at this address: is it Umbel's API?",
                    kind.plural()
                );
                return Err(Failure::Usage(why));
            }
            // Most resources need none, and whoever writes them need not be allowed to see those.
            if matches!(page, Err(Failure::Refused { status: 403, .. })) && !kinds.contains(&kind) {
                break;
            }
            let page = page?;
            let Json::Array(items) = member(&page, "items") else {
                break;
            };
            for item in items {
                let Some(name) = name(item) else { continue };
                let resource = Resource {
                    spec: compact(member(item, "spec")),
                    revision: number(member(item, "revision")),
                    changed_at: Timestamp::default(),
                    changed_by: String::new(),
                };
                catalog.put(kind, &name, Some(resource));
            }
            cursor = member(&page, "next").text().map(str::to_owned);
            if cursor.is_none() {
                break;
            }
        }
    }
    Ok(catalog)
}

/// A whole number; 0 if it is none.
pub(super) fn number(value: &Json) -> u64 {
    if let Json::Number(number) = value {
        number.as_u64().unwrap_or_default()
    } else {
        0
    }
}
