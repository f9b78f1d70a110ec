//! Geographic positions (WGS 84) and geofences.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The mean radius. Distances on this sphere are within 0.6 % of those on the ellipsoid.
const EARTH_RADIUS_KM: f64 = 6_371.008_8;
/// Fixed-point units per degree. One unit is about a centimeter.
const UNITS_PER_DEGREE: f64 = 1e7;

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
    /// Creates a position from degrees. North and east are positive.
    pub fn new(lat: f64, lng: f64) -> Result<Self, String> {
        #[expect(clippy::cast_possible_truncation, reason = "180 degrees fit")]
        let to_units = |axis: &str, degrees: f64, max: f64| {
            if degrees.abs() <= max {
                Ok((degrees * UNITS_PER_DEGREE).round() as i32)
            } else {
                Err(format!(
                    "a {axis} must be from -{max} to {max}, not {degrees}"
                ))
            }
        };

        Ok(Self {
            lat: to_units("latitude", lat, 90.0)?,
            lng: to_units("longitude", lng, 180.0)?,
        })
    }

    /// Latitude and longitude in ten-millionths of a degree.
    pub const fn parts(self) -> (i32, i32) {
        (self.lat, self.lng)
    }

    /// Checks that the great-circle distance (haversine) is at most `radius_km`.
    fn is_within(self, radius_km: f64, center: Self) -> bool {
        let point = Degrees::from(self);
        let origin = Degrees::from(center);
        let lat_delta = (point.lat - origin.lat).to_radians();
        // Most of a fleet is ruled out without trigonometry.
        if lat_delta.abs() * EARTH_RADIUS_KM > radius_km {
            return false;
        }
        let haversine = |angle: f64| (angle / 2.0).sin().powi(2);
        let lng_scale = point.lat.to_radians().cos() * origin.lat.to_radians().cos();
        let angle_haversine =
            haversine(lat_delta) + lng_scale * haversine((point.lng - origin.lng).to_radians());
        2.0 * EARTH_RADIUS_KM * angle_haversine.sqrt().min(1.0).asin() <= radius_km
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
            lat: f64::from(lat) / UNITS_PER_DEGREE,
            lng: f64::from(lng) / UNITS_PER_DEGREE,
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
        let [lat, lng] = numbers(text).ok_or("a position must be LAT,LNG")?;
        Self::new(lat, lng)
    }
}

/// A geographic area, including its border.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Geofence {
    /// A center, and a radius in kilometers.
    Circle(Position, f64),
    /// The south-west and the north-east corner. West may be greater than east: then it crosses the antimeridian.
    BoundingBox(Position, Position),
}

impl Geofence {
    /// Reads `LAT,LNG,KM`.
    pub fn circle(text: &str) -> Result<Self, String> {
        let [lat, lng, radius_km] =
            numbers(text).ok_or("`near` must be LAT,LNG,KM, like 52.52,13.405,2.5")?;
        if radius_km < 0.0 {
            return Err("a radius cannot be negative".to_owned());
        }
        Ok(Self::Circle(Position::new(lat, lng)?, radius_km))
    }

    /// Reads `WEST,SOUTH,EAST,NORTH`, the order of RFC 7946.
    pub fn bounding_box(text: &str) -> Result<Self, String> {
        Self::parse_corners(text)
            .map(|(south_west, north_east)| Self::BoundingBox(south_west, north_east))
    }

    /// Parses a bounding box into its south-west and north-east corners.
    pub fn parse_corners(text: &str) -> Result<(Position, Position), String> {
        let usage = "`bbox` must be WEST,SOUTH,EAST,NORTH, like 13.0,52.3,13.8,52.7";
        let [west, south, east, north] = numbers(text).ok_or(usage)?;
        if south > north {
            return Err(format!("south is greater than north: {usage}"));
        }
        Ok((Position::new(south, west)?, Position::new(north, east)?))
    }

    pub fn contains(self, position: Position) -> bool {
        match self {
            Self::Circle(center, radius_km) => position.is_within(radius_km, center),
            Self::BoundingBox(south_west, north_east)
                if !(south_west.lat..=north_east.lat).contains(&position.lat) =>
            {
                false
            },
            Self::BoundingBox(south_west, north_east) if south_west.lng > north_east.lng => {
                position.lng >= south_west.lng || position.lng <= north_east.lng
            },
            Self::BoundingBox(south_west, north_east) => {
                (south_west.lng..=north_east.lng).contains(&position.lng)
            },
        }
    }
}

/// An area with straight edges in longitude and latitude, as in RFC 7946; `LNG,LAT,LNG,LAT,…` as text. One that crosses the
/// antimeridian has to be cut in two there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Polygon(Box<[Position]>);

impl Polygon {
    /// Bounds the cost of a query, which compares each device with each edge.
    const CORNERS_MAX: usize = 64;

    /// Tests a position with the even-odd rule. The border counts as inside.
    pub fn contains(&self, point: Position) -> bool {
        let mut is_inside = false;
        for (from, to) in self.0.iter().zip(self.0.iter().cycle().skip(1)) {
            if point.lat < from.lat.min(to.lat) || point.lat > from.lat.max(to.lat) {
                continue;
            }

            let delta = |from: i32, to: i32| i128::from(to) - i128::from(from);
            let cross_product = delta(from.lng, to.lng) * delta(from.lat, point.lat)
                - delta(from.lat, to.lat) * delta(from.lng, point.lng);
            if cross_product == 0
                && (from.lng.min(to.lng)..=from.lng.max(to.lng)).contains(&point.lng)
            {
                return true;
            }

            let is_crossed = (from.lat > point.lat) != (to.lat > point.lat);
            is_inside ^= is_crossed && (cross_product > 0) == (to.lat > from.lat);
        }
        is_inside
    }
}

impl FromStr for Polygon {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let usage = "`polygon` must be LNG,LAT of each corner, like 13.0,52.3,13.8,52.3,13.4,52.7";
        let numbers = parse_number_list(text).ok_or(usage)?;
        let (corners, rest) = numbers.as_chunks();
        if !rest.is_empty() {
            return Err(format!("the last corner has no latitude: {usage}"));
        }
        if !(3..=Self::CORNERS_MAX).contains(&corners.len()) {
            return Err(format!(
                "a polygon must have 3 to {} corners",
                Self::CORNERS_MAX
            ));
        }

        let corners = corners.iter().map(|[lng, lat]| Position::new(*lat, *lng));
        corners.collect::<Result<_, _>>().map(Self)
    }
}

fn numbers<const N: usize>(text: &str) -> Option<[f64; N]> {
    parse_number_list(text)?.try_into().ok()
}

fn parse_number_list(text: &str) -> Option<Vec<f64>> {
    let parse_finite = |part: &str| {
        part.trim()
            .parse()
            .ok()
            .filter(|number: &f64| number.is_finite())
    };
    text.split(',').map(parse_finite).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_polygon_contains_its_interior_and_border_in_either_winding_order() {
        // A square with a notch from the north.
        for corners in ["0,0,4,0,4,4,2,2,0,4", "0,4,2,2,4,4,4,0,0,0,0,4"] {
            let polygon: Polygon = corners.parse().unwrap();
            let contains = |point: &str| polygon.contains(point.parse().unwrap());
            assert!(
                ["1,1", "2,1", "2,3", "0,2", "3,3", "4,4"]
                    .into_iter()
                    .all(contains)
            );
            assert!(
                !["3,2", "2,-1", "4,2", "0,5", "4,-1"]
                    .into_iter()
                    .any(contains)
            );
        }
        for invalid in ["", "0,0,1,1", "0,0,1,1,2", "0,0,1,1,2,91", "0;0;1;1;2;0"] {
            assert!(invalid.parse::<Polygon>().is_err(), "{invalid}");
        }
    }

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
