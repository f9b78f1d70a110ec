//! Devices and sites of the demo fleet. They depend only on the device number, so every run has the
//! same fleet.

use serde_json::{Value, json};

#[derive(Debug, PartialEq)]
pub(super) struct Site {
    pub(super) name: &'static str,
    region: &'static str,
    time_zone: &'static str,
    lat: f64,
    lng: f64,
}

const fn site(
    name: &'static str,
    region: &'static str,
    time_zone: &'static str,
    position: (f64, f64),
) -> Site {
    Site {
        name,
        region,
        time_zone,
        lat: position.0,
        lng: position.1,
    }
}

/// The site whose uplink fails.
pub(super) const OUTAGE_SITE: Site = site(
    "cape-town-port",
    "mea",
    "Africa/Johannesburg",
    (-33.93, 18.52),
);

pub(super) static SITES: [Site; 12] = [
    site("berlin-plant", "europe", "Europe/Berlin", (52.52, 13.40)),
    site(
        "chicago-depot",
        "americas",
        "America/Chicago",
        (41.85, -87.75),
    ),
    site(
        "singapore-hub",
        "asia-pacific",
        "Asia/Singapore",
        (1.35, 103.82),
    ),
    site("dubai-mall", "mea", "Asia/Dubai", (25.15, 55.32)),
    site(
        "rotterdam-port",
        "europe",
        "Europe/Amsterdam",
        (51.92, 4.48),
    ),
    site("austin-lab", "americas", "America/Chicago", (30.27, -97.74)),
    site(
        "osaka-factory",
        "asia-pacific",
        "Asia/Tokyo",
        (34.72, 135.55),
    ),
    site("nairobi-farm", "mea", "Africa/Nairobi", (-1.29, 36.82)),
    site("madrid-store", "europe", "Europe/Madrid", (40.42, -3.70)),
    site(
        "toronto-office",
        "americas",
        "America/Toronto",
        (43.72, -79.42),
    ),
    site(
        "sydney-depot",
        "asia-pacific",
        "Australia/Sydney",
        (-33.85, 151.05),
    ),
    OUTAGE_SITE,
];
const ZONES: [&str; 3] = ["hall", "office", "yard"];
/// Devices with a number up to this never fail: the examples of the manual use them.
pub(super) const ALWAYS_HEALTHY_DEVICES: usize = 20;
/// Maximum distance of a device from its site, in degrees.
const SPREAD: f64 = 0.04;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Model {
    Thermostat,
    Meter,
    Camera,
    /// Has no GPS position of its own.
    Door,
    /// Moves and reports its own position.
    Tracker,
}

impl Model {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Thermostat => "thermostat",
            Self::Meter => "meter",
            Self::Camera => "camera",
            Self::Door => "door",
            Self::Tracker => "tracker",
        }
    }
}

/// Simulated fault of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Loses its connection repeatedly.
    Flaps,
    /// Registered but not installed yet.
    NeverConnects,
    /// Switched off for maintenance, and waits for new hardware.
    InMaintenance,
    /// Goes offline when the uplink of its site fails.
    Outage,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Profile {
    pub(super) number: usize,
    pub(super) model: Model,
    pub(super) fault: Option<Fault>,
    site: &'static Site,
}

impl Site {
    /// Returns the site's catalog spec.
    pub(super) fn spec(&self) -> Value {
        json!({
            "description": "Simulated by `umbel dev --demo`",
            "time_zone": self.time_zone,
            "gps": { "lat": self.lat, "lng": self.lng },
            "zones": ZONES.map(|name| json!({ "name": name })),
        })
    }
}

impl Profile {
    /// Creates the profile for a 1-based device number.
    pub(super) fn for_number(number: usize) -> Self {
        let site_count = SITES.len() - usize::from(number <= ALWAYS_HEALTHY_DEVICES);
        let site = SITES.get((number - 1) % site_count).unwrap_or(&OUTAGE_SITE);

        let fault = match number % 120 {
            _ if *site == OUTAGE_SITE => Some(Fault::Outage),
            21 => Some(Fault::Flaps),
            22 => Some(Fault::NeverConnects),
            23 => Some(Fault::InMaintenance),
            _ => None,
        };
        let model = match number % 5 {
            1 => Model::Thermostat,
            2 => Model::Meter,
            3 => Model::Camera,
            4 => Model::Door,
            _ => Model::Tracker,
        };

        Self {
            number,
            model,
            fault,
            site,
        }
    }

    /// Returns the registry attributes that an operator would set.
    pub(super) fn record(&self) -> Value {
        let is_stationary = !matches!(self.model, Model::Door | Model::Tracker);
        let mut location = json!({ "zone": ZONES.get(self.number / 7 % ZONES.len()) });
        if let Some(location) = location.as_object_mut().filter(|_| is_stationary) {
            location.insert("gps".to_owned(), self.position(0.0));
        }
        json!({
            "type": self.model.as_str(),
            "site": self.site.name,
            "region": self.site.region,
            "location": location,
            "maintenance": self.fault == Some(Fault::InMaintenance),
            "tags": { "ring": if self.number.is_multiple_of(9) { "beta" } else { "stable" } },
        })
    }

    pub(super) const fn firmware(&self) -> &'static str {
        match self.number % 7 {
            0 => "1.9.2",
            2 | 3 => "2.0.4",
            _ => "2.1.0",
        }
    }

    /// Returns a per-device value between 0 and 1. Multiples of an irrational number are evenly
    /// distributed modulo 1.
    pub(super) fn fraction(&self, multiplier: f64) -> f64 {
        // Gives the devices of a site consecutive indexes.
        let index = self.number / SITES.len() + self.number % SITES.len() * 1_000;
        (f64::from(u32::try_from(index).unwrap_or_default()) * multiplier).fract()
    }

    /// Returns the position after moving `angle_offset` radians around the site.
    pub(super) fn position(&self, angle_offset: f64) -> Value {
        let angle = self.fraction(std::f64::consts::SQRT_2) * std::f64::consts::TAU + angle_offset;
        let radius = SPREAD * self.fraction(std::f64::consts::E).sqrt();
        let rounded = |degrees: f64| (degrees * 1e5).round() / 1e5;
        json!({
            "lat": rounded(self.site.lat + radius * angle.sin()),
            "lng": rounded(self.site.lng + radius * angle.cos() / self.site.lat.to_radians().cos()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The default of `--devices` with `--demo`.
    const DEVICES: usize = 240;

    #[test]
    fn one_region_loses_over_a_tenth_and_the_first_twenty_stay_healthy() {
        let fleet: Vec<_> = (1..=DEVICES).map(Profile::for_number).collect();
        assert!(
            fleet[..ALWAYS_HEALTHY_DEVICES]
                .iter()
                .all(|one| one.fault.is_none())
        );
        for site in &SITES {
            let in_region = || {
                fleet
                    .iter()
                    .filter(|device| device.site.region == site.region)
            };
            let (total, failing) = (
                in_region().count(),
                in_region().filter(|device| device.fault.is_some()).count(),
            );
            assert!(total >= 20);
            assert_eq!(failing * 10 > total, site.region == OUTAGE_SITE.region);
        }
    }
}
