//! Golden bytes of the messages for sorted device lists.

use umbel_core::{ids::ShardId, index::Sort, query::Query};

use super::wire_format::hex;
use crate::{
    Filter, SortedPage,
    rpc::{FleetRequest, FleetResponse},
    search::rpc::ListSortedDevices,
};

#[test]
fn sort_rpc_encoding_is_stable() {
    let sort = |text: &str| text.parse::<Sort>().unwrap();
    let request = FleetRequest::Sorted(Box::new(ListSortedDevices {
        shards: vec![ShardId(4)],
        filter: Filter::default(),
        query: Query::parse("id:d").ok(),
        sort: sort("-site"),
        after: sort("-site").parse_cursor("-site d s"),
        limit: 7,
    }));
    assert_eq!(
        hex(&request),
        "240104000000000000010469643a6403010101010173016407"
    );
    let page = FleetResponse::Sorted(Box::new(SortedPage {
        devices: Vec::new(),
        next: sort("since").parse_cursor("since d 5"),
    }));
    assert_eq!(hex(&page), "2100010100050164");
    let fields = ["id", "since", "last_seen", "site", "type", "state"];
    assert_eq!(hex(&fields.map(|name| sort(name).field)), "000102030405");
}
