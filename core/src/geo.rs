//! Positions on the earth (WGS 84), and the areas in which devices are looked for.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The mean radius. Distances on this sphere are within 0.6 % of those on the ellipsoid.
const EARTH_KM: f64 = 6_371.008_8;
/// Parts of a degree: one is about a centimetre.
const PARTS: f64 = 1e7;

/// Latitude and longitude; `{"lat": 52.52, "lng": 13.405}` in JSON, `52.52,13.405` as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Degrees", into = "Degrees")]
pub struct Position {
    lat: i32,
    lng: i32,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `lat` and `lng`")]
struct Degrees {
    lat: f64,
    lng: f64,
}

impl Position {
    /// From degrees, north and east positive.
    pub fn new(lat: f64, lng: f64) -> Result<Self, String> {
        #[expect(clippy::cast_possible_truncation, reason = "180 degrees fit")]
        let parts = |what: &str, degrees: f64, max: f64| {
            if degrees.abs() <= max {
                Ok((degrees * PARTS).round() as i32)
            } else {
                Err(format!(
                    "a {what} is from -{max} to {max}; {degrees} is none"
                ))
            }
        };
        Ok(Self {
            lat: parts("latitude", lat, 90.0)?,
            lng: parts("longitude", lng, 180.0)?,
        })
    }

    /// Whether the great-circle distance (haversine) is at most so long.
    fn is_within(self, km: f64, of: Self) -> bool {
        let (one, other) = (Degrees::from(self), Degrees::from(of));
        let north = (one.lat - other.lat).to_radians();
        // Most of a fleet is ruled out without trigonometry.
        if north.abs() * EARTH_KM > km {
            return false;
        }
        let haversine = |angle: f64| (angle / 2.0).sin().powi(2);
        let narrowing = one.lat.to_radians().cos() * other.lat.to_radians().cos();
        let sum = haversine(north) + narrowing * haversine((one.lng - other.lng).to_radians());
        2.0 * EARTH_KM * sum.sqrt().min(1.0).asin() <= km
    }
}

impl TryFrom<Degrees> for Position {
    type Error = String;

    fn try_from(Degrees { lat, lng }: Degrees) -> Result<Self, String> {
        Self::new(lat, lng)
    }
}

impl From<Position> for Degrees {
    fn from(Position { lat, lng }: Position) -> Self {
        Self {
            lat: f64::from(lat) / PARTS,
            lng: f64::from(lng) / PARTS,
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Degrees { lat, lng } = (*self).into();
        write!(f, "{lat},{lng}")
    }
}

impl FromStr for Position {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let [lat, lng] = numbers(text).ok_or("a position is LAT,LNG")?;
        Self::new(lat, lng)
    }
}

/// A part of the earth, with its border.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Geofence {
    /// A centre, and a radius in kilometres.
    Circle(Position, f64),
    /// The south-west and the north-east corner. West may be greater than east: then it crosses the antimeridian.
    BoundingBox(Position, Position),
}

impl Geofence {
    /// Reads `LAT,LNG,KM`.
    pub fn circle(text: &str) -> Result<Self, String> {
        let [lat, lng, km] = numbers(text).ok_or("`near` is LAT,LNG,KM, like 52.52,13.405,2.5")?;
        if km < 0.0 {
            return Err("a radius cannot be negative".to_owned());
        }
        Ok(Self::Circle(Position::new(lat, lng)?, km))
    }

    /// Reads `WEST,SOUTH,EAST,NORTH`, the order of RFC 7946.
    pub fn bounding_box(text: &str) -> Result<Self, String> {
        let form = "`bbox` is WEST,SOUTH,EAST,NORTH, like 13.0,52.3,13.8,52.7";
        let [west, south, east, north] = numbers(text).ok_or(form)?;
        if south > north {
            return Err(format!("south lies above north: {form}"));
        }
        Ok(Self::BoundingBox(
            Position::new(south, west)?,
            Position::new(north, east)?,
        ))
    }

    /// Whether a position lies in it.
    pub fn contains(self, at: Position) -> bool {
        match self {
            Self::Circle(centre, km) => at.is_within(km, centre),
            Self::BoundingBox(from, to) if !(from.lat..=to.lat).contains(&at.lat) => false,
            Self::BoundingBox(from, to) if from.lng > to.lng => {
                at.lng >= from.lng || at.lng <= to.lng
            },
            Self::BoundingBox(from, to) => (from.lng..=to.lng).contains(&at.lng),
        }
    }
}

fn numbers<const N: usize>(text: &str) -> Option<[f64; N]> {
    let number = |part: &str| {
        part.trim()
            .parse()
            .ok()
            .filter(|number: &f64| number.is_finite())
    };
    let numbers: Vec<f64> = text.split(',').map(number).collect::<Option<_>>()?;
    numbers.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn circles_and_boxes_hold_across_the_antimeridian_and_the_pole() {
        // A degree of a great circle is 111.195 km.
        for (fence, position, is_in) in [
            (Geofence::circle("0,0,111.2"), "0,1", true),
            (Geofence::circle("0,0,111.1"), "0,1", false),
            (Geofence::circle("60,0,55.7"), "60,1", true),
            (Geofence::circle("60,0,55.5"), "60,1", false),
            (Geofence::circle("0, 179.5, 112"), "0,-179.5", true),
            (Geofence::circle("89.5,0,112"), "89.5,180", true),
            (Geofence::circle("-33.9,18.4,0"), "-33.9,18.4", true),
            (Geofence::bounding_box("13,52,14,53"), "53,13", true),
            (Geofence::bounding_box("13,52,14,53"), "13.5,52.5", false),
            (Geofence::bounding_box("177,-20,-178,-16"), "-18,-179", true),
            (Geofence::bounding_box("177,-20,-178,-16"), "-18,0", false),
        ] {
            let fence = fence.unwrap();
            assert_eq!(
                fence.contains(position.parse().unwrap()),
                is_in,
                "{fence:?} {position}"
            );
        }
        for wrong in [
            "",
            "1,2",
            "91,0,1",
            "0,181,1",
            "0,0,-1",
            "0,0,inf",
            "52,5,13,4,1",
        ] {
            assert!(Geofence::circle(wrong).is_err(), "{wrong}");
        }
    }
}
