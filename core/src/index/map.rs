//! Devices on a map: grid clustering of their positions, with counts by state.

use std::{collections::BTreeMap, ops::AddAssign};

use serde::{Deserialize, Serialize};

use super::Index;
use crate::{
    device::Presence,
    geo::{Geofence, Position},
    ids::DeviceId,
    query::{Field, QueryableDevice, Value},
};

/// 360 degrees in the fixed-point units of positions.
const FULL_CIRCLE: i64 = 3_600_000_000;

/// The parameters of a map query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapView {
    /// The south-west and the north-east corner.
    corners: (Position, Position),
    level: u8,
    /// Site positions, used for devices without their own.
    pub sites: BTreeMap<String, Position>,
    /// Overrides the current states, to show an earlier time. `None` means that the device did not
    /// exist yet.
    #[serde(rename = "earlier")]
    pub past_presence: BTreeMap<DeviceId, Option<Presence>>,
}

/// The devices in a square of the grid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// In the order of [`Presence::ALL`].
    #[serde(rename = "counts")]
    pub presence_counts: [u32; 4],
    /// Sums of the latitudes and longitudes, in ten-millionths of a degree.
    #[serde(rename = "sums")]
    coordinate_sums: [i64; 2],
    /// South, west, north and east.
    bounds: [i32; 4],
    /// Set if the cluster has exactly one device.
    pub device: Option<DeviceId>,
}

/// The result of a map query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceMap {
    /// By row and column of the grid.
    pub clusters: BTreeMap<(u32, u32), Cluster>,
    /// Devices for which neither the device nor its site has a position.
    pub unplaced: u32,
}

impl MapView {
    /// The finest grid. Its squares are about two meters high.
    pub const LEVEL_MAX: u8 = 24;
    /// Maximum squares per view. It bounds the response size for any fleet.
    pub const SQUARES_MAX: i64 = 16_384;

    /// Creates a view whose grid squares are 360° / 2^`level` wide, or wider if
    /// [`Self::SQUARES_MAX`] requires it.
    pub fn new(south_west: Position, north_east: Position, level: u8) -> Self {
        let (south, west) = south_west.parts();
        let (north, east) = north_east.parts();
        let height = (i64::from(north) - i64::from(south)).abs();
        let width = i64::from(east) - i64::from(west);
        let width = if width < 0 {
            width + FULL_CIRCLE
        } else {
            width
        };

        // Allow for partial squares at the edges and at the antimeridian.
        let square_count = |level: u8| {
            ((height << level) / FULL_CIRCLE + 2) * ((width << level) / FULL_CIRCLE + 3)
        };
        let mut levels = (0..=level.min(Self::LEVEL_MAX)).rev();
        let level = levels.find(|level| square_count(*level) <= Self::SQUARES_MAX);

        Self {
            corners: (south_west, north_east),
            level: level.unwrap_or_default(),
            sites: BTreeMap::new(),
            past_presence: BTreeMap::new(),
        }
    }

    /// Returns the effective grid level.
    pub const fn level(&self) -> u8 {
        self.level
    }

    fn square(&self, position: Position) -> Option<(u32, u32)> {
        let (south_west, north_east) = self.corners;
        if !Geofence::BoundingBox(south_west, north_east).contains(position) {
            return None;
        }
        let level = self.level.min(Self::LEVEL_MAX);
        let grid_index = |units: i32| {
            u32::try_from(((i64::from(units) + FULL_CIRCLE / 2) << level) / FULL_CIRCLE)
                .unwrap_or_default()
        };
        let (lat, lng) = position.parts();
        Some((grid_index(lat), grid_index(lng)))
    }
}

impl Cluster {
    fn single(position: Position, presence: Presence, device: Option<DeviceId>) -> Self {
        let (lat, lng) = position.parts();
        Self {
            presence_counts: Presence::ALL.map(|state| u32::from(state == presence)),
            coordinate_sums: [lat.into(), lng.into()],
            bounds: [lat, lng, lat, lng],
            device,
        }
    }

    /// The mean of its latitudes and longitudes, in ten-millionths of a degree.
    pub fn center(&self) -> [i32; 2] {
        let count = i64::from(self.presence_counts.iter().sum::<u32>()).max(1);
        self.coordinate_sums
            .map(|sum| i32::try_from(sum / count).unwrap_or_default())
    }

    /// Returns the south, west, north and east bounds, in ten-millionths of a degree.
    pub const fn bounds(&self) -> [i32; 4] {
        self.bounds
    }

    fn merge(&mut self, other: &Self) {
        for (count, addend) in self.presence_counts.iter_mut().zip(other.presence_counts) {
            *count += addend;
        }
        for (sum, addend) in self.coordinate_sums.iter_mut().zip(other.coordinate_sums) {
            *sum += addend;
        }
        let [south, west, north, east] = self.bounds;
        let [other_south, other_west, other_north, other_east] = other.bounds;
        self.bounds = [
            south.min(other_south),
            west.min(other_west),
            north.max(other_north),
            east.max(other_east),
        ];
        self.device = None;
    }
}

impl DeviceMap {
    /// Adds a device by its record.
    pub fn add(&mut self, view: &MapView, device: &DeviceId, queryable: &QueryableDevice<'_>) {
        let attributes = &queryable.record.attributes;
        let site_position = || view.sites.get(attributes.site.as_deref()?).copied();
        self.add_device(
            view,
            device,
            attributes.position().or_else(site_position),
            queryable.record.presence,
        );
    }

    fn add_device(
        &mut self,
        view: &MapView,
        device: &DeviceId,
        position: Option<Position>,
        current_presence: Presence,
    ) {
        let Some(position) = position else {
            self.unplaced += 1;
            return;
        };
        let Some(square) = view.square(position) else {
            return;
        };
        let Some(presence) = view
            .past_presence
            .get(device)
            .copied()
            .unwrap_or(Some(current_presence))
        else {
            return;
        };

        self.clusters
            .entry(square)
            .and_modify(|cluster| cluster.merge(&Cluster::single(position, presence, None)))
            .or_insert_with(|| Cluster::single(position, presence, Some(device.clone())));
    }
}

impl AddAssign for DeviceMap {
    fn add_assign(&mut self, other: Self) {
        self.unplaced += other.unplaced;
        for (square, cluster) in other.clusters {
            self.clusters
                .entry(square)
                .and_modify(|existing| existing.merge(&cluster))
                .or_insert(cluster);
        }
    }
}

impl Index {
    /// Adds some devices to a map.
    pub(super) fn draw(&self, selected: &super::BitSet, view: &MapView, map: &mut DeviceMap) {
        let mut positions = self.positions.clone();
        positions.resize(self.devices.len(), None);
        for (site, postings) in self.values.with_prefix(&Field::Site, "") {
            let Some(Value::Text(site)) = site else {
                continue;
            };
            let Some(location) = view.sites.get(site) else {
                continue;
            };
            postings.for_each(|number| {
                if let Some(position) = positions.get_mut(number as usize) {
                    position.get_or_insert(*location);
                }
            });
        }

        for (status, devices) in &self.by_status {
            for number in devices.iter().filter(|number| selected.contains(*number)) {
                if let Some(device) = self.device(number) {
                    let location = positions.get(number as usize).copied().flatten();
                    map.add_device(view, device, location, status.presence());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        device::{DeviceRecord, Kind},
        query::Query,
        time::Timestamp,
    };

    fn at(text: &str) -> Position {
        text.parse().unwrap()
    }

    fn fleet() -> Vec<(DeviceId, DeviceRecord)> {
        let devices = [
            ("a", Some("52.5,13.4"), "hq", Presence::Online),
            ("b", Some("52.7,13.6"), "hq", Presence::Offline),
            ("c", None, "hq", Presence::Offline),
            ("d", None, "attic", Presence::Never),
            ("e", Some("-18,179.5"), "isle", Presence::Stale),
        ];
        let records = devices.map(|(id, gps, site, presence)| {
            let mut record = DeviceRecord::new(Kind::Device, Timestamp::default());
            record.presence = presence;
            record.attributes.site = Some(site.to_owned());
            record.attributes.location.gps = gps.map(at);
            (DeviceId::parse(id).unwrap(), record)
        });
        records.into()
    }

    /// Builds the map from the index, and checks it against the records.
    fn checked_map(view: &MapView, query: &str) -> DeviceMap {
        let query = Query::parse(query).unwrap();
        let (mut index, mut by_records) = (Index::default(), DeviceMap::default());
        for (id, record) in &fleet() {
            let queryable = QueryableDevice {
                id: id.as_str(),
                record,
                flapping: false,
            };
            index.put(id, &queryable);
            if query.matches(&queryable) {
                let mut device_map = DeviceMap::default();
                device_map.add(view, id, &queryable);
                by_records += device_map;
            }
        }
        let mut map = DeviceMap::default();
        assert!(index.find(&query).draw(view, &mut map).is_empty());
        assert_eq!(map, by_records);
        map
    }

    fn view(south_west: &str, north_east: &str, level: u8) -> MapView {
        let mut view = MapView::new(at(south_west), at(north_east), level);
        view.sites.insert("hq".to_owned(), at("52.6,13.5"));
        view
    }

    #[test]
    fn nearby_devices_cluster_only_when_zoomed_out() {
        let world = checked_map(&view("-90,-180", "90,180", 5), "*");
        let clusters: Vec<_> = world.clusters.values().collect();
        assert_eq!((clusters.len(), world.unplaced), (2, 1));
        assert_eq!(clusters[0].device.as_ref().unwrap().as_str(), "e");
        assert_eq!(
            (clusters[1].presence_counts, &clusters[1].device),
            ([0, 1, 0, 2], &None)
        );
        assert_eq!(clusters[1].center(), [526_000_000, 135_000_000]);

        let town = checked_map(&view("52,13", "53,14", 14), "state:offline");
        let ids = town
            .clusters
            .values()
            .filter_map(|cluster| cluster.device.as_ref());
        assert_eq!(ids.map(DeviceId::as_str).collect::<Vec<_>>(), ["c", "b"]);
    }

    #[test]
    fn a_view_may_cross_the_antimeridian_and_show_an_earlier_time() {
        let mut view = view("-20,170", "0,-170", 8);
        let isle = DeviceId::parse("e").unwrap();
        view.past_presence.insert(isle, Some(Presence::Online));
        let counts = checked_map(&view, "*").clusters.into_values();
        assert_eq!(
            counts.map(|one| one.presence_counts).collect::<Vec<_>>(),
            [[0, 1, 0, 0]]
        );
    }

    #[test]
    fn a_grid_that_is_too_fine_for_its_box_is_made_coarser() {
        assert_eq!(view("-90,-180", "90,180", u8::MAX).level(), 7);
        assert_eq!(view("52,13", "52.001,13.001", u8::MAX).level(), 24);
    }
}
