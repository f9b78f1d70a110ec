//! A device scope limits search, sorting and selection by ID.

use serde_json::json;

use super::fleet::Fleet;

#[test]
fn search_sort_and_selection_stay_within_the_scope() {
    let fleet = Fleet::start();
    let hq = fleet.hq_operator();
    fleet.admin_request("PUT", "devices/z-door", &json!({"site": "hq"}));
    for parameters in [
        "search=door",
        "sort=-site",
        "id=hq-door&id=plant-door&id=z-door",
    ] {
        let path = format!("devices?limit=1&{parameters}");
        let first = fleet.get(&hq, &path).json();
        assert_eq!(first["items"][0]["id"], "hq-door", "{parameters}");
        let cursor = first["next"].as_str().unwrap();
        let second = fleet.get(&hq, &format!("{path}&cursor={cursor}")).json();
        assert_eq!(second["items"][0]["id"], "z-door", "{parameters}");
        assert!(second["next"].is_null(), "{parameters}");
    }
    let response = fleet.get(&hq, "devices/count?q=*&search=door");
    assert_eq!(response.json()["count"], 2);
}
