//! What AWS keeps beside things and we keep in the catalog: how all of it is found, listed and changed, and what AWS calls the
//! catalog's refusals.

use std::sync::Arc;

use serde_json::Value;
use umbel_core::{
    access,
    catalog::{Catalog, Change, Conditions, Fault, Kind, Rejected, Resource, Tags, Verb},
    escalation::Grant,
    ids::Name,
    json::{Json, Members, members, merged, write_value},
    time::Timestamp,
};
use umbel_services::{
    catalog::Refused,
    devices::{
        arn::{THING_GROUP, THING_TYPE, resource_id},
        registry_events::change_catalog,
    },
    json::said,
};

use super::{
    call::Call,
    error::{AwsError, Exception},
    input::Parameters,
    pagination::{after, limit, page},
};
use crate::cursor;

/// A resource with its name.
pub(super) type Named = (Name, Arc<Resource>);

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
    word: THING_GROUP,
    title: "Thing group",
};
pub(super) const TYPES: Sort = Sort {
    kind: Kind::Type,
    word: THING_TYPE,
    title: "Thing type",
};
pub(super) const POLICIES: Sort = Sort {
    kind: Kind::Policy,
    word: "policy",
    title: "Policy",
};
pub(super) const TEMPLATES: Sort = Sort {
    kind: Kind::Template,
    word: "provisioningtemplate",
    title: "Provisioning template",
};
pub(super) const AUTHORITIES: Sort = Sort {
    kind: Kind::Authority,
    word: "cacert",
    title: "CA certificate",
};
pub(super) const JOBS: Sort = Sort {
    kind: Kind::Rollout,
    word: "job",
    title: "Job",
};
pub(super) const COMMANDS: Sort = Sort {
    kind: Kind::Command,
    word: "command",
    title: "Command",
};
pub(super) const SETTINGS: Sort = Sort {
    kind: Kind::Setting,
    word: "setting",
    title: "Setting",
};

impl Sort {
    /// Passes who may do this with all of them.
    pub(super) fn need(self, call: &Call, verb: access::Verb) -> Result<(), AwsError> {
        call.may(verb, access::Area::Catalog(self.kind)).map(drop)
    }

    pub(super) fn arn(self, call: &Call, name: &Name) -> String {
        call.arn(self.word, name.as_str())
    }

    /// It is the same for the next one of this name.
    pub(super) fn id(self, name: &Name) -> String {
        resource_id(self.word, name)
    }

    /// The resource of this name, if there is one.
    pub(super) fn find(self, call: &Call, name: &Name) -> Option<Arc<Resource>> {
        read(call, |catalog| catalog.get(self.kind, name).cloned())
    }

    /// The resource of this name.
    pub(super) fn known(self, call: &Call, text: &str) -> Result<Named, AwsError> {
        let name = named(text)?;
        let found = self.find(call, &name);
        found
            .map(|found| (name, found))
            .ok_or_else(|| self.unknown(text))
    }

    pub(super) fn unknown(self, name: &str) -> AwsError {
        AwsError::not_found(format!("{} {name} cannot be found.", self.title))
    }

    /// Makes one that says this. The same again is no error, so that a client may repeat what it has no answer to. Tags and
    /// policies have calls of their own, and do not make it another one.
    pub(super) async fn make(
        self,
        call: &Call,
        name: &Name,
        wanted: &Value,
    ) -> Result<(), AwsError> {
        let spec = spec(wanted);
        let made = self.try_change(call, name, Verb::Create(spec.clone()), None);
        let is_same = |there: Arc<Resource>| untagged(&there.spec) == untagged(&spec);
        match made.await {
            Err(Refused::Rejected(Rejected::Exists(..)))
                if self.find(call, name).is_some_and(is_same) =>
            {
                Ok(())
            },
            made => made.map(drop).map_err(|why| self.refused(call, why)),
        }
    }

    /// A page of those that are wanted, in the order of their names, and the `nextToken`.
    pub(super) fn list(
        self,
        call: &Call,
        parameters: &Parameters,
        is_wanted: impl Fn(&Name, &Resource) -> bool,
    ) -> Result<(Vec<Named>, Option<String>), AwsError> {
        self.need(call, access::Verb::Read)?;
        let (limit, after) = (limit(parameters, "maxResults")?, after(parameters)?);
        let found = read(call, |catalog| {
            let all = catalog.list(self.kind, after.as_ref());
            let wanted = all.filter(|(name, one)| is_wanted(name, one));
            wanted
                .take(limit + 1)
                .map(|(name, one)| (name.clone(), Arc::clone(one)))
                .collect()
        });
        Ok(page(found, limit, |(name, _)| {
            cursor::encode(name.as_str())
        }))
    }

    /// All of them.
    pub(super) fn all(self, call: &Call) -> Vec<Named> {
        read(call, |catalog| {
            let all = catalog.list(self.kind, None);
            all.map(|(name, one)| (name.clone(), Arc::clone(one)))
                .collect()
        })
    }

    /// Has one changed, and says which revision it has then.
    pub(super) async fn change(
        self,
        call: &Call,
        name: &Name,
        verb: Verb,
        expected: Option<u64>,
    ) -> Result<u64, AwsError> {
        let changed = self.try_change(call, name, verb, expected).await;
        changed.map_err(|why| self.refused(call, why))
    }

    /// The same for callers to whom some refusal means something else.
    pub(super) async fn try_change(
        self,
        call: &Call,
        name: &Name,
        verb: Verb,
        expected: Option<u64>,
    ) -> Result<u64, Refused> {
        carry_out(call, self.wish(call, name, verb, expected)).await
    }

    fn wish(self, call: &Call, name: &Name, verb: Verb, expected: Option<u64>) -> Change {
        Change {
            kind: self.kind,
            name: name.clone(),
            verb,
            conditions: Conditions {
                matches: expected.map(|revision| Tags::OneOf(vec![revision])),
                differs: None,
            },
            by: call.principal.name.as_ref().to_owned(),
        }
    }

    /// When the first revision was made that is still kept.
    pub(super) fn made_at(self, call: &Call, name: &Name, now: &Resource) -> Timestamp {
        let older = call.services.catalog.older(self.kind, name);
        let older = older.ok().flatten().unwrap_or_default();
        older.last().unwrap_or(now).changed_at
    }

    /// What is wrong, at the place where AWS's calls have it.
    fn invalid(self, Fault { pointer, detail }: &Fault) -> AwsError {
        if self.kind == Kind::Policy {
            let place = pointer.replacen("/spec", "policyDocument", 1);
            return AwsError::new(Exception::MalformedPolicy, format!("{place}: {detail}"));
        }
        let place = match pointer.split_once("/document") {
            Some((_, rest)) if self.kind == Kind::Template => format!("templateBody{rest}"),
            Some(_) | None => pointer.trim_start_matches("/spec/").to_owned(),
        };
        AwsError::invalid(format!("{place}: {detail}"))
    }

    fn exists(self, call: &Call, name: &Name) -> AwsError {
        let why = format!("{} {name} already exists", self.title);
        AwsError::exists(&why, self.id(name), self.arn(call, name))
    }

    /// A refusal of the catalog in the words of AWS.
    pub(super) fn refused(self, call: &Call, refused: Refused) -> AwsError {
        let why = refused.to_string();
        match refused {
            Refused::Rejected(rejected) => match rejected {
                Rejected::NotFound(_, name) => self.unknown(name.as_str()),
                Rejected::Exists(_, name) => self.exists(call, &name),
                Rejected::Condition { .. } => {
                    let why = "The expected version does not match";
                    AwsError::new(Exception::VersionConflict, why)
                },
                Rejected::Invalid(fault) => self.invalid(&fault),
                // AWS models a conflict only for these kinds, and SDKs cannot catch an unmodeled exception by its type.
                Rejected::InUse { .. }
                    if matches!(self.kind, Kind::Policy | Kind::Template | Kind::Command) =>
                {
                    AwsError::new(Exception::DeleteConflict, why)
                },
                Rejected::InUse { .. } | Rejected::TooLarge { .. } | Rejected::State(_) => {
                    AwsError::invalid(why)
                },
                Rejected::Full { .. } => AwsError::new(Exception::LimitExceeded, why),
                Rejected::TooOld { .. } => AwsError::new(Exception::ServiceUnavailable, why),
            },
            Refused::Forbidden(escalation) => escalation.into(),
            Refused::NoQuorum | Refused::StorageFull | Refused::Busy(_) => {
                AwsError::new(Exception::ServiceUnavailable, why)
            },
            Refused::Unknown | Refused::Internal(_) => {
                AwsError::new(Exception::InternalFailure, why)
            },
        }
    }
}

async fn carry_out(call: &Call, wish: Change) -> Result<u64, Refused> {
    call.grantor().check(Grant::Change(&wish))?;
    let prepared = call.services.catalog.prepare(wish).await?;
    let changed = change_catalog(&call.services, prepared.change).await?;
    Ok(changed.revision())
}

/// Looks something up in the catalog.
pub(super) fn read<T>(call: &Call, look: impl Fn(&Catalog) -> T) -> T {
    call.services.catalog.read(look)
}

pub(super) fn named(text: &str) -> Result<Name, AwsError> {
    Name::parse(text).map_err(|error| AwsError::invalid(format!("{text}: {error}")))
}

/// A spec without its tags and policies, which AWS does not count as part of a resource.
pub(super) fn untagged(spec: &str) -> Members {
    let mut said = members(spec).unwrap_or_default();
    drop((said.remove("tags"), said.remove("policies")));
    said
}

/// The same as JSON.
pub(super) fn value(resource: &Resource) -> Value {
    Json::Object(said(resource)).into()
}

/// What is said, as the catalog writes it: members without a value are left out.
pub(super) fn spec(said: &Value) -> String {
    let said = members(&said.to_string()).unwrap_or_default();
    let mut text = String::new();
    write_value(&mut text, &Json::Object(merged(&Members::default(), &said)));
    text
}
