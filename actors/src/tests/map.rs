//! Golden bytes of the map RPCs.

use umbel_core::{
    device::{DeviceRecord, Kind, Presence},
    geo::Position,
    ids::{DeviceId, ShardId},
    index::{DeviceMap, MapView},
    query::{Query, QueryableDevice},
    time::Timestamp,
};

use super::wire_format::hex;
use crate::{
    Filter,
    rpc::{FleetRequest, FleetResponse},
    search::rpc::MapDevices,
};

#[test]
fn map_rpc_encoding_is_stable() {
    let at = |degrees| Position::new(degrees, degrees).unwrap();
    let device = DeviceId::parse("d").unwrap();
    let mut view = MapView::new(at(0.0), at(2.0), 3);
    view.sites.insert("s".to_owned(), at(1.0));
    view.past_presence
        .insert(device.clone(), Some(Presence::Stale));
    let mut record = DeviceRecord::new(Kind::Device, Timestamp::default());
    record.attributes.site = Some("s".to_owned());
    let mut map = DeviceMap::default();
    map.add(
        &view,
        &device,
        &QueryableDevice {
            id: "d",
            record: &record,
            flapping: false,
        },
    );
    let draw = MapDevices {
        shards: vec![ShardId(4)],
        filter: Filter::default(),
        query: Query::parse("id:d").ok(),
        view,
    };
    assert_eq!(
        [
            hex(&FleetRequest::Map(Box::new(draw))),
            hex(&FleetResponse::Map(Box::new(map)))
        ],
        [
            "1d0104000000000000010469643a64000000000000000000000000000000000000000000000040000000000000004003010173000000000000f03f000000000000f03f0101640102",
            "1a01040400000100fc002d3101fc002d3101fc002d3101fc002d3101fc002d3101fc002d310101016400"
        ]
    );
}
