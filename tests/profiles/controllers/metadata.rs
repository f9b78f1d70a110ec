//! Import, export, editing and permissions of the metadata tables.

use serde_json::{Value, json};

use super::{Api, Dev, JSON, MAC, tables};

fn export(api: Api) -> Value {
    api.ctl(&["controllers", "export"]).parse().unwrap()
}

#[test]
fn tables_import_from_common_export_formats_and_round_trip() {
    let dev = Dev::start(&[]);
    let (api, empty) = (dev.api(), export(dev.api()));
    let utf16 = |text: &str| -> Vec<u8> {
        format!("\u{feff}{text}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect()
    };
    let import = |pins: &str, extra_args: &[&str]| {
        let files = [
            dev.file("Pin.csv", pins),
            dev.file("Device.txt", utf16("DeviceId\tDeviceName\tDeviceTemplateId\tMacAddress\r\n1\tHall\t1\t02-00-5E-10-00-A1\r\n5\tHall climate\t2\tNULL\r\n6\tKitchen power\t3\t\r\n")),
            dev.file("export (1).csv", "\u{feff}connectorid;controllerid;connectornumber;createdat\n1;1;J1;today\n2;1;2;today\n"),
            dev.file("points.json", json!({"DataPoint": tables()["datapoints"]}).to_string()),
        ];
        let files = files.each_ref().map(|file| file.to_str().unwrap());
        api.try_ctl(
            &[
                &["--output", "json", "controllers", "import"],
                &files[..],
                extra_args,
            ]
            .concat(),
        )
    };
    let pins = "\"PinId\",\"ConnectorId\",\"Position\",\"DeviceId\"\r\n1,1,1,5\r\n2,2,2,6\r\n";
    let refused = import(&pins.replace(",6", ",7"), &[]);
    assert_eq!(refused.code, Some(2));
    assert!(
        refused.error.contains("table pins, row 3, column deviceid"),
        "{}",
        refused.error
    );
    let counts = |extra_args: &[&str], counter: &str| {
        import(pins, extra_args).out.parse::<Value>().unwrap()["tables"]["devices"][counter].take()
    };
    assert_eq!(counts(&["--dry-run"], "created"), 3);
    assert_eq!(
        (export(api), api.get("devices/f2-sensor-5")),
        (empty, Value::Null)
    );
    assert_eq!([counts(&[], "created"), counts(&[], "unchanged")], [3, 3]);
    assert_eq!(export(api), tables());
    assert_eq!(api.get(&format!("devices/{MAC}"))["type"], "f2");

    api.ctl(&[
        "controllers",
        "set",
        "devices",
        "5",
        "DeviceName==1+1",
        "claimingcode=open-sesame",
    ]);
    assert_eq!(
        api.get("devices/f2-sensor-5")["attributes"]["devicename"],
        "=1+1"
    );
    let csv = api.ctl(&["controllers", "export", "--csv", "devices"]);
    assert!(csv.contains("5,'=1+1,2,"), "{csv}");
    let reimported = api
        .raw_request(
            "POST",
            "controller-metadata",
            &[("content-type", "text/csv")],
            csv,
        )
        .json();
    assert_eq!(
        reimported["tables"],
        json!({"devices": {"created": 0, "updated": 0, "unchanged": 3}})
    );
    let audit = api.ctl(&["--output", "json", "audit"]);
    assert!(
        audit.contains("devices/5") && !audit.contains("open-sesame"),
        "{audit}"
    );
    let test_message =
        json!({"topic": super::SENSOR, "payload": super::frame(super::WARM).to_string()});
    assert_eq!(
        api.send("POST", "streams/f2-sensors/test", &test_message)["metrics"]["Humidity"],
        45.1
    );

    assert_eq!(
        api.send("POST", "profiles/f2/test", &test_message)["metrics"]["CO2"],
        680.0
    );
    permissions_are_enforced(&dev);
    api.ctl(&["controllers", "delete", "devices", "5"]);
    assert_eq!(
        api.get("controller-metadata/pins/1"),
        json!({"pinid": 1, "connectorid": 1, "position": 1})
    );
    assert_eq!(api.get("devices/f2-sensor-5"), Value::Null);
    api.ctl(&["controllers", "delete", "devices", "1"]);
    let controller = api.get(&format!("devices/{MAC}"));
    assert_eq!(
        [&controller["type"], &controller["attributes"]["deviceid"]],
        [&json!("f2"), &Value::Null]
    );
    large_tables_import_in_batches_and_export_in_order(&dev);
}

#[test]
fn a_dry_run_warns_about_fields_that_missing_columns_would_clear() {
    let dev = Dev::start(&[]);
    let api = dev.api();
    let idle = api.ctl(&["--output", "json", "stream", "status", "f2-sensors"]);
    assert_eq!(idle.parse::<Value>().unwrap()["messages"], 0);
    api.send("POST", "controller-metadata", &tables());
    let names = dev.file("devices.csv", "deviceid,devicename\n1,Lobby\n");
    let output = api.ctl(&[
        "--output",
        "json",
        "controllers",
        "import",
        "--dry-run",
        names.to_str().unwrap(),
    ]);
    assert!(
        output.contains("loses its devicetemplateid, macaddress"),
        "{output}"
    );
}

fn permissions_are_enforced(dev: &Dev) {
    let admin =
        std::fs::read_to_string(dev.folder.path().join("data/state/local-admin-token")).unwrap();
    let (api, admin) = (dev.api(), format!("Bearer {}", admin.trim()));
    let put = |path: &str, spec: Value| {
        api.raw_request(
            "PUT",
            path,
            &[JSON, ("authorization", &admin)],
            json!({ "spec": spec }).to_string(),
        )
        .json()
    };
    put("users/anna", json!({"roles": ["operator"]}));

    let caller_for = |name: &str, spec: Value| {
        let bearer = format!(
            "Bearer {}",
            put(&format!("tokens/{name}"), spec)["token"]
                .as_str()
                .unwrap()
        );
        move |method: &str, path: &str| {
            api.raw_request(
                method,
                path,
                &[JSON, ("authorization", &bearer)],
                if method == "GET" { "" } else { "{}" },
            )
        }
    };

    let viewer = caller_for("viewer", json!({"user": "anna", "roles": ["viewer"]}));
    let scoped = caller_for("hq", json!({"user": "anna", "devices": "site:hq"}));
    for path in [
        "controller-metadata",
        "controller-metadata/devices",
        "controller-metadata/devices/5",
    ] {
        let text = viewer("GET", path).text();
        assert!(
            text.contains("=1+1") && !text.contains("open-sesame"),
            "{path}: {text}"
        );
        assert_eq!(scoped("GET", path).status, 403);
    }

    for caller in [&viewer, &scoped] {
        assert_eq!(caller("POST", "controller-metadata").status, 403);
        assert_eq!(caller("PUT", "controller-metadata/devices/5").status, 403);
    }

    let wiring = format!("devices/{MAC}/wiring");
    assert!(scoped("GET", &wiring).status >= 403);
    api.send("PATCH", &format!("devices/{MAC}"), &json!({"site": "hq"}));
    assert_eq!(scoped("GET", &wiring).json()["deviceid"], 1);
}

/// Exceeds a `umbel ctl` batch, a shard page and the usual body size limit.
fn large_tables_import_in_batches_and_export_in_order(dev: &Dev) {
    let (api, ids) = (dev.api(), 1..=4_500);
    let rows: Vec<_> = ids
        .map(|id| json!({"devicetypeid": id, "typename": format!("{id:040}")}))
        .collect();
    let document = json!({ "devicetypes": rows });
    api.ctl(&[
        "controllers",
        "import",
        dev.file("types.json", document.to_string())
            .to_str()
            .unwrap(),
    ]);
    let dry_run = api.send("POST", "controller-metadata?dry_run=true", &document);
    assert_eq!(dry_run["tables"]["devicetypes"]["unchanged"], 4_500);
    assert_eq!(export(api)["devicetypes"], document["devicetypes"]);
    let listed: Value = api
        .ctl(&["--output", "json", "controllers", "get", "devicetypes"])
        .parse()
        .unwrap();
    assert_eq!(listed["items"], document["devicetypes"]);
}
