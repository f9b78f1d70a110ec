//! How far a right reaches, for handlers of lists and streams.

use futures_util::{StreamExt, stream};
use umbel_actors::{DeviceView, Filter, ports::BoxFuture};
use umbel_core::{
    access::{Reach, Verb},
    catalog::Kind as Resource,
    ids::{DeviceId, Name},
    query::Known,
};

use crate::{
    Services,
    error::{Kind as Trouble, ServiceError},
};

/// Records that are asked for at once; some are on other nodes.
const AT_ONCE: usize = 32;

/// How far whoever asks reaches with what this route does.
#[derive(Clone, Debug)]
pub struct Scope(pub Reach);

impl Scope {
    /// Whether it reaches nowhere.
    pub const fn is_empty(&self) -> bool {
        matches!(self.0, Reach::Nothing)
    }

    /// Whether it reaches to all there is.
    pub const fn is_whole(&self) -> bool {
        matches!(self.0, Reach::Everything)
    }

    /// Whether it reaches to some devices only.
    pub const fn is_partial(&self) -> bool {
        matches!(self.0, Reach::Devices(_))
    }

    /// Whether it reaches to a resource: of sites, to those where its devices may be.
    pub fn shows(&self, kind: Resource, name: &Name) -> bool {
        kind != Resource::Site || self.0.has_site(Verb::Read, name.as_str())
    }

    /// Rejects a caller with a device scope, because the response counts all devices.
    pub fn require_whole(&self, what: &str) -> Result<(), ServiceError> {
        if self.is_partial() {
            let detail =
                format!("{what} cover the whole fleet: use credentials without a device scope");
            return Err(ServiceError::new(Trouble::Forbidden).with_detail(detail));
        }
        Ok(())
    }

    /// What a list asks for, so that the owners of devices leave out the others.
    pub fn narrow(&self, filter: Filter) -> Filter {
        match &self.0 {
            Reach::Devices(devices) => filter.among(devices),
            Reach::Nothing | Reach::Everything => filter,
        }
    }

    /// Whether it reaches to a device.
    pub fn has(&self, device: &DeviceView) -> bool {
        match &self.0 {
            Reach::Nothing => false,
            Reach::Devices(devices) => devices.matches(&known(device)),
            Reach::Everything => true,
        }
    }

    /// Those of `all` that it reaches to, by the names of their devices. What is no device's is nobody's who is there for some
    /// devices only.
    pub async fn only<T>(
        &self,
        services: &Services,
        all: Vec<T>,
        name: impl Fn(&T) -> &str,
    ) -> Vec<T> {
        match &self.0 {
            Reach::Nothing => Vec::new(),
            Reach::Everything => all,
            Reach::Devices(_) => {
                let asked = all.iter().map(|one| self.includes(services, name(one)));
                let asked: Vec<_> = asked.collect();
                let included: Vec<_> = stream::iter(asked).buffered(AT_ONCE).collect().await;
                let both = all.into_iter().zip(included);
                let those = both.filter_map(|(one, included)| included.then_some(one));
                those.collect()
            },
        }
    }

    /// Whether it reaches to the device of this name now.
    fn includes<'a>(&'a self, services: &'a Services, name: &str) -> BoxFuture<'a, bool> {
        let id = DeviceId::parse(name);
        Box::pin(async move {
            let Ok(id) = id else { return false };
            let device = services.devices.get(&id).await;
            device.is_ok_and(|device| device.is_some_and(|device| self.has(&device)))
        })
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
