//! What AWS keeps beside things and we keep in the catalog: groups and types.
//!
//! Neither gives anybody rights, so whoever may write them may write them all.

use std::sync::Arc;

use serde_json::Value;
use umbel_core::{
    access,
    catalog::{
        Catalog, Change, Conditions, Kind, Name, Rejected, Resource, Tags, Verb, members, merged,
    },
    json::{Json, Members, write_value},
};

use super::{
    super::{
        error::{AwsError, Exception},
        input::Parameters,
    },
    Plane,
    asker::Asker,
    names::{arn, id},
};
use crate::{catalog::Refused, cursor};

/// A kind of resources as AWS knows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sort {
    pub(super) kind: Kind,
    /// The word in its ARNs.
    pub(super) word: &'static str,
    /// What messages call it.
    title: &'static str,
}

pub(super) const GROUPS: Sort = Sort {
    kind: Kind::Group,
    word: "thinggroup",
    title: "Thing group",
};
pub(super) const TYPES: Sort = Sort {
    kind: Kind::Type,
    word: "thingtype",
    title: "Thing type",
};

impl Sort {
    /// Passes who may do this with all of them.
    pub(super) fn need(self, asker: &Asker, verb: access::Verb) -> Result<(), AwsError> {
        asker.may(verb, access::Area::Catalog(self.kind)).map(drop)
    }

    pub(super) fn arn(self, asker: &Asker, name: &Name) -> String {
        arn(&asker.region, self.word, name.as_str())
    }

    /// It is the same for the next one of this name.
    pub(super) fn id(self, name: &Name) -> String {
        id(&format!("{}/{name}", self.word))
    }

    /// The resource of this name, if there is one.
    pub(super) fn find(self, plane: &Plane, name: &Name) -> Option<Arc<Resource>> {
        read(plane, |catalog| catalog.get(self.kind, name).cloned())
    }

    /// The resource of this name.
    pub(super) fn known(
        self,
        plane: &Plane,
        text: &str,
    ) -> Result<(Name, Arc<Resource>), AwsError> {
        let name = named(text)?;
        let found = self.find(plane, &name);
        found
            .map(|found| (name, found))
            .ok_or_else(|| self.unknown(text))
    }

    pub(super) fn unknown(self, name: &str) -> AwsError {
        AwsError::not_found(format!("{} {name} cannot be found.", self.title))
    }

    /// Makes one that says this. The same again is no error, so that a client may repeat what it has no answer to.
    pub(super) async fn make(
        self,
        plane: &Plane,
        asker: &Asker,
        name: &Name,
        said: &Value,
    ) -> Result<(), AwsError> {
        let spec = spec(said);
        match self.find(plane, name) {
            Some(there) if there.spec == spec => Ok(()),
            Some(_) => Err(self.exists(asker, name)),
            None => {
                let made = self.change(plane, asker, name, Verb::Create(spec), None);
                made.await.map(drop)
            },
        }
    }

    /// Has one changed, and says which revision it has then.
    pub(super) async fn change(
        self,
        plane: &Plane,
        asker: &Asker,
        name: &Name,
        verb: Verb,
        expected: Option<u64>,
    ) -> Result<u64, AwsError> {
        let change = Change {
            kind: self.kind,
            name: name.clone(),
            verb,
            conditions: Conditions {
                matches: expected.map(|revision| Tags::OneOf(vec![revision])),
                differs: None,
            },
            by: asker.principal.name.as_ref().to_owned(),
        };
        let catalog = plane.backend.catalog();
        let refused = |refused| self.refused(asker, refused);
        let prepared = catalog.prepare(change).await.map_err(refused)?;
        let changed = catalog.change(prepared.change).await.map_err(refused)?;
        Ok(changed.revision())
    }

    /// When the first revision was made that is still kept, in seconds.
    pub(super) fn made_at(self, plane: &Plane, name: &Name, now: &Resource) -> Value {
        let older = plane.backend.catalog().older(self.kind, name);
        let older = older.ok().flatten().unwrap_or_default();
        let first = older
            .last()
            .map_or(now.changed_at, |first| first.changed_at);
        first.seconds().into()
    }

    fn exists(self, asker: &Asker, name: &Name) -> AwsError {
        let why = format!(
            "{} {name} already exists and says something else",
            self.title
        );
        AwsError::exists(&why, self.id(name), self.arn(asker, name))
    }

    fn refused(self, asker: &Asker, refused: Refused) -> AwsError {
        let why = refused.to_string();
        match refused {
            Refused::Rejected(rejected) => match rejected {
                Rejected::NotFound(_, name) => self.unknown(name.as_str()),
                Rejected::Exists(_, name) => self.exists(asker, &name),
                Rejected::Condition { .. } => {
                    let why = "The expected version does not match";
                    AwsError::new(Exception::VersionConflict, why)
                },
                Rejected::Invalid(fault) => {
                    let member = fault.pointer.trim_start_matches("/spec/");
                    AwsError::invalid(format!("{member}: {}", fault.detail))
                },
                Rejected::InUse { .. } => AwsError::new(Exception::DeleteConflict, why),
                Rejected::TooLarge { .. }
                | Rejected::Full { .. }
                | Rejected::State(_)
                | Rejected::TooOld { .. } => AwsError::invalid(why),
            },
            Refused::NoQuorum | Refused::StorageFull | Refused::Busy(_) => {
                AwsError::new(Exception::ServiceUnavailable, why)
            },
            Refused::Unknown | Refused::Internal(_) => {
                AwsError::new(Exception::InternalFailure, why)
            },
        }
    }
}

/// Looks something up in the catalog.
pub(super) fn read<T: Default>(plane: &Plane, look: impl Fn(&Catalog) -> T) -> T {
    let mut found = T::default();
    let catalog = plane.backend.catalog();
    catalog.read(&mut |catalog| found = look(catalog));
    found
}

pub(super) fn named(text: &str) -> Result<Name, AwsError> {
    Name::parse(text).map_err(|error| AwsError::invalid(format!("{text}: {error}")))
}

/// What a resource says.
pub(super) fn said(resource: &Resource) -> Members {
    members(&resource.spec).unwrap_or_default()
}

/// One member of it; null if it is not there.
pub(super) fn member(said: &Members, name: &str) -> Value {
    said.get(name).cloned().map_or(Value::Null, Value::from)
}

/// What is said, as the catalog writes it: members without a value are left out.
fn spec(said: &Value) -> String {
    let said = members(&said.to_string()).unwrap_or_default();
    let mut text = String::new();
    write_value(&mut text, &Json::Object(merged(&Members::default(), &said)));
    text
}

/// A page of names, in their order, and where the next one begins. `found` has one more than is wanted if there is one.
pub(super) fn page(mut found: Vec<Name>, limit: usize) -> (Vec<Name>, Option<String>) {
    let is_more = found.len() > limit;
    found.truncate(limit);
    let last = found.last().filter(|_| is_more);
    let next = last.map(|last| cursor::encode(last.as_str()));
    (found, next)
}

/// The name after which a page begins.
pub(super) fn after(parameters: &Parameters) -> Result<Option<Name>, AwsError> {
    let after = parameters.next_token()?;
    let after = after.map(|after| Name::parse(&after)).transpose();
    after.map_err(|_foreign| AwsError::invalid("Invalid nextToken"))
}
