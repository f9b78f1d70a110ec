//! How far a right reaches, for handlers of lists and streams, and of changes that could take a device out of it.

use axum::{extract::FromRequestParts, http::request::Parts};
use futures_util::{StreamExt, stream};
use umbel_actors::{DeviceView, Filter};
use umbel_core::{
    access::{Reach, Verb},
    catalog::{Kind as Resource, Name},
    device::{Attributes, DeviceRecord, Kind, Known},
    ids::DeviceId,
    time::Timestamp,
};

use crate::{
    port::{Backend, BoxFuture},
    problem::{Kind as Trouble, Problem},
};

/// Records that are asked for at once; some are on other nodes.
const AT_ONCE: usize = 32;

/// How far whoever asks reaches with what this route does.
#[derive(Clone, Debug)]
pub(crate) struct Scope(pub(crate) Reach);

impl<S: Send + Sync> FromRequestParts<S> for Scope {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Problem> {
        let scope = parts.extensions.get::<Self>().cloned();
        scope.ok_or_else(|| Problem::new(Trouble::Internal))
    }
}

impl Scope {
    /// Whether it reaches nowhere.
    pub(crate) const fn is_empty(&self) -> bool {
        matches!(self.0, Reach::Nothing)
    }

    /// Whether it reaches to all there is.
    pub(crate) const fn is_whole(&self) -> bool {
        matches!(self.0, Reach::Everything)
    }

    /// Whether it reaches to some devices only.
    pub(crate) const fn is_partial(&self) -> bool {
        matches!(self.0, Reach::Devices(_))
    }

    /// Whether it reaches to a resource: of sites, to those where its devices may be.
    pub(crate) fn shows(&self, kind: Resource, name: &Name) -> bool {
        kind != Resource::Site || self.0.has_site(Verb::Read, name.as_str())
    }

    /// What a list asks for, so that the owners of devices leave out the others.
    pub(crate) fn narrow(&self, filter: Filter) -> Filter {
        match &self.0 {
            Reach::Devices(devices) => filter.among(devices),
            Reach::Nothing | Reach::Everything => filter,
        }
    }

    /// Whether it reaches to a device.
    pub(crate) fn has(&self, device: &DeviceView) -> bool {
        match &self.0 {
            Reach::Nothing => false,
            Reach::Devices(devices) => devices.matches(&known(device)),
            Reach::Everything => true,
        }
    }

    /// Those of `all` that it reaches to, by the names of their devices. What is no device's is nobody's who is there for some
    /// devices only.
    pub(crate) async fn only<T>(
        &self,
        backend: &dyn Backend,
        all: Vec<T>,
        name: impl Fn(&T) -> &str,
    ) -> Vec<T> {
        match &self.0 {
            Reach::Nothing => Vec::new(),
            Reach::Everything => all,
            Reach::Devices(_) => {
                let asked = all.iter().map(|one| self.includes(backend, name(one)));
                let asked: Vec<_> = asked.collect();
                let included: Vec<_> = stream::iter(asked).buffered(AT_ONCE).collect().await;
                let both = all.into_iter().zip(included);
                let those = both.filter_map(|(one, included)| included.then_some(one));
                those.collect()
            },
        }
    }

    /// Whether it reaches to the device of this name now.
    fn includes<'a>(&'a self, backend: &'a dyn Backend, name: &str) -> BoxFuture<'a, bool> {
        let id = DeviceId::parse(name);
        Box::pin(async move {
            let Ok(id) = id else { return false };
            let device = backend.device(&id).await;
            device.is_ok_and(|device| device.is_some_and(|device| self.has(&device)))
        })
    }

    /// Whether it would still reach to a device with these attributes; `now` is the device if there is one. Nobody gives away,
    /// or takes, what is not theirs.
    pub(crate) fn keeps(
        &self,
        id: &DeviceId,
        now: Option<&DeviceView>,
        next: &Attributes,
    ) -> Result<(), Problem> {
        let Reach::Devices(devices) = &self.0 else {
            return Ok(());
        };
        let mut record = match now {
            Some(device) => device.record.as_ref().clone(),
            None => DeviceRecord::new(Kind::Device, Timestamp::default()),
        };
        record.attributes = Attributes {
            derived: record.attributes.derived,
            ..next.clone()
        };
        let next = Known {
            id: id.as_str(),
            record: &record,
            flapping: now.is_some_and(|device| device.flapping),
        };
        if devices.matches(&next) {
            return Ok(());
        }
        let detail = format!(
            "your rights are for devices with `{devices}`, and this one would be none of them"
        );
        Err(Problem::new(Trouble::Forbidden).with_detail(detail))
    }
}

/// What queries can ask of a device.
pub(super) fn known(device: &DeviceView) -> Known<'_> {
    Known {
        id: device.id.as_str(),
        record: &device.record,
        flapping: device.flapping,
    }
}
