use std::collections::BTreeMap;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::{
    ids::Name,
    message::{Message, Qos},
    resource::Catalog,
    streams::F2_SENSORS,
    time::Timestamp,
};

const TOPIC: &str = "tele/f2-02005e1000a1/sensor-mode/J1/sensor-1";
const FRAME: &str = "01 03 06 09 92 11 9E 02 A8 FC 3D";

/// The records of all shards.
#[derive(Clone, Debug, Default, PartialEq)]
struct Store(BTreeMap<Key, Record>);

impl Store {
    fn read<T>(&self, lookup: impl Fn(&Snapshot) -> Result<T, Vec<Key>>) -> T {
        let mut snapshot = Snapshot::default();
        loop {
            match lookup(&snapshot) {
                Ok(value) => return value,
                Err(keys) => snapshot
                    .0
                    .extend(keys.into_iter().map(|key| (key, self.0.get(&key).cloned()))),
            }
        }
    }

    fn plan(&self, edit: Edit<'_>) -> Result<Plan, Vec<String>> {
        self.read(|snapshot| match plan(snapshot, edit) {
            PlanResult::Missing(keys) => Err(keys.into_iter().collect()),
            PlanResult::Invalid(faults) => {
                Ok(Err(faults.iter().map(ImportError::to_string).collect()))
            },
            PlanResult::Ready(plan) => Ok(Ok(*plan)),
        })
    }

    /// Applies only the first `changes` changes.
    fn apply(&mut self, edit: Edit<'_>, changes: usize) {
        let stages = self.plan(edit).unwrap().stages;
        for Change { key, before, after } in stages.into_iter().flatten().take(changes) {
            assert_eq!(self.0.remove(&key), before);
            self.0.extend(after.map(|after| (key, after)));
        }
    }

    fn with(mut self, tables: &Value) -> Self {
        self.apply(Edit::Import(&import(tables)), usize::MAX);
        self
    }

    fn rows(&self) -> Vec<Row> {
        let groups = self.0.values().filter_map(|record| match record {
            Record::Group(group) => Some(group.rows.values().cloned()),
            Record::Index(_) | Record::Certificate(_) => None,
        });
        groups.flatten().collect()
    }

    fn decode(&self, topic: &str, payload: &str) -> Frame {
        let stream = Catalog::default()
            .stream(&Name::parse(F2_SENSORS).unwrap())
            .unwrap();
        let at = Timestamp::from_millis(1);
        let message = Message::from_cluster(
            topic.to_owned(),
            payload.to_owned().into(),
            Qos::AtMostOnce,
            at,
        );
        let topic = SensorTopic::parse(topic).unwrap();
        self.read(|snapshot| {
            decode(snapshot, &stream, topic, &message).map_err(|missing| vec![missing.0])
        })
    }

    /// Ids of data points, and their values.
    fn values(&self, payload: &str) -> Vec<(Id, f64)> {
        let frame = self.decode(TOPIC, payload);
        let values = frame
            .decoded
            .reports
            .iter()
            .flat_map(|report| report.readings.values().to_vec());
        frame
            .ids
            .unwrap()
            .datapoints
            .into_iter()
            .zip(values)
            .collect()
    }
}

fn file(name: &str, bytes: impl AsRef<[u8]>) -> Import {
    let mut import = Import::default();
    import.add_file(name, bytes.as_ref());
    import
}

fn import(tables: &Value) -> Import {
    let import = file("body", tables.to_string());
    assert_eq!(import.errors, []);
    import
}

fn sample_tables() -> Value {
    json!({
        "devices": [
            {"deviceid": 1, "devicetemplateid": 1, "macaddress": "02005e1000a1"},
            {"deviceid": 2, "macaddress": "02005e1000a2"},
            {"deviceid": 5, "devicename": "Hall", "devicetemplateid": 2},
        ],
        "connectors": [{"connectorid": 1, "controllerid": 1, "connectornumber": 1}],
        "pins": [{"pinid": 1, "connectorid": 1, "position": 1, "deviceid": 5}],
        "datapoints": [
            {"datapointid": 1, "devicetemplateid": 2, "label": "Heat", "dataencoding": "Int16", "offset": 3, "length": 2, "decimals": 2, "append": " °C"},
            {"datapointid": 4, "devicetemplateid": 2, "label": "Current", "dataencoding": "Uint16", "offset": 7, "length": 2},
        ],
    })
}

#[test]
fn an_address_is_read_in_every_spelling_and_nothing_else_is() {
    for text in [
        "02005E1000A1",
        " 02:00:5e:10:00:a1",
        "02-00-5E-10-00-A1",
        "0200.5e10.00a1",
        "2:0:5e:10:0:a1",
        "F2-02005e1000a1",
        "f2-02-00-5e-10-00-a1",
    ] {
        assert_eq!(
            Mac::parse(text).unwrap().to_string(),
            "02005e1000a1",
            "{text}"
        );
    }
    assert_eq!(
        Mac::parse("f2-00-5e-10-00-a1").unwrap().to_string(),
        "f2005e1000a1"
    );
    for text in [
        "",
        "2.00E+10",
        "02005e1000a",
        "+2:00:5e:10:00:a1",
        "02:00:5e:10:00",
        "02:00:5e:10:00:ä",
    ] {
        assert_eq!(
            Mac::parse(text).or_else(|| Mac::with_colons(text)),
            None,
            "{text}"
        );
    }
    assert_eq!(Mac::with_colons("02005e1000a1"), None);
    assert_eq!(Mac::with_colons("02-00-5e-10-00-a1"), None);
}

#[test]
fn frames_give_what_the_pipeline_computes() {
    let (cold, power) = (
        "01 03 06 FD F3 1F BD 01 9C A6 84",
        "01 03 04 09 00 04 E2 7B 26",
    );
    let documented = "01 03 0C 32 30 32 30 36 32 38 30 31 30 31 5B 18 28 01";
    for (data, encoding, offset, length, decimals, value) in [
        (FRAME, "Int16", 3, 2, 2, Some(24.5)),
        (FRAME, "Uint16", 5, 2, 2, Some(45.1)),
        (FRAME, "Uint16", 7, 2, 0, Some(680.0)),
        (cold, "Int16", 3, 2, 2, Some(-5.25)),
        (cold, "Uint16", 3, 2, 2, Some(650.11)),
        (power, "Uint16", 3, 2, 1, Some(230.4)),
        (power, "Int16", 5, 2, 3, Some(1.25)),
        (documented, "Int16", 6, 2, 2, Some(123.42)),
        ("FF", "Int8", 0, 1, 0, Some(-1.0)),
        ("FF", "Uint8", 0, 1, 0, Some(255.0)),
        ("01 03", "Int16", 6, 2, 2, None),
        ("ff ff ff ff", "Float", 0, 4, 0, Some(4_294_967_295.0)),
        ("f ffe", "int16", 0, 2, 0, Some(-2.0)),
        ("0x01 0x02", "Uint16", 0, 2, 0, Some(258.0)),
        ("zz", "Uint8", 0, 1, 0, None),
    ] {
        let mut tables = sample_tables();
        tables["datapoints"] = json!([{
            "datapointid": 7, "devicetemplateid": 2, "label": "v", "dataencoding": encoding,
            "offset": offset, "length": length, "decimals": decimals,
        }]);
        let values = Store::default()
            .with(&tables)
            .values(&json!({ "data": data }).to_string());
        assert_eq!(
            values,
            Vec::from_iter(value.map(|value| (7, value))),
            "{data} as {encoding}"
        );
    }
}

#[test]
fn a_payload_gives_the_values_that_it_holds() {
    let store = Store::default().with(&sample_tables());
    assert_eq!(
        store.values(&json!({ "data": FRAME }).to_string()),
        [(1, 24.5), (4, 680.0)]
    );
    assert_eq!(store.values(r#"{"data":"01 03 06 09 92"}"#), [(1, 24.5)]);
    assert_eq!(
        store.values(r#"{"current":2,"voltage":"230.4"}"#),
        [(1, 230.4)]
    );
    assert_eq!(store.values(r#"{"current":2}"#), [(4, 2.0)]);
    assert_eq!(store.values("21.5\n"), [(1, 21.5)]);
    for rubbish in [
        "",
        "{",
        "{}",
        "[1]",
        "NaN",
        r#"{"data":7}"#,
        r#"{"data":""}"#,
        r#"{"value":{}}"#,
    ] {
        let decoded = store.decode(TOPIC, rubbish).decoded;
        assert!(
            decoded.reports.is_empty() && decoded.error.is_some(),
            "{rubbish}"
        );
    }
    let older = store.decode("stat/f2-02:00:5E:10:00:A1/sensor-mode/1/sensor-1", "1");
    assert_eq!(older.decoded.reports[0].device.as_str(), "f2-sensor-5");
}

#[test]
fn missing_metadata_is_reported() {
    let mut store = Store::default().with(&sample_tables());
    let error =
        |store: &Store, topic: &str| store.decode(topic, "1").decoded.error.unwrap().to_string();
    assert!(error(&store, &TOPIC.replace("a1", "ff")).contains("MAC address 02005e1000ff"));
    assert!(error(&store, &TOPIC.replace("J1", "J2")).contains("connector J2"));

    store.apply(Edit::Delete(Table::DeviceTemplates, 2), usize::MAX);
    assert!(error(&store, TOPIC).contains("no template with data points"));
    store.apply(Edit::Delete(Table::Devices, 5), usize::MAX);
    assert!(error(&store, TOPIC).contains("position 1"));

    for id in [1, 2] {
        store.apply(Edit::Delete(Table::Devices, id), usize::MAX);
    }
    assert_eq!(store, Store::default(), "no index stays behind");
}

#[test]
fn tables_read_the_same_however_they_were_exported() {
    let expected = import(
        &json!({"devices": [{"deviceid": 1, "devicename": "Tür; \"A\"", "macaddress": "02005e1000a1"}]}),
    );
    let semicolons = "sep=;\r\nDeviceId;DeviceName;MacAddress;Uuid\r\n1,0;\"Tür; \"\"A\"\"\";02-00-5E-10-00-A1;NULL\r\n;;;\r\n";
    let utf16: Vec<u8> = "\u{feff}Id\tdevice_name\tmac_address\n1\tTür; \"A\"\t0200.5e10.00a1\n"
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    let pascal = json!({"\"VtDevice\".\"Device\"": [{"DeviceId": "1", "DeviceName": "Tür; \"A\"", "MacAddress": "02:00:5E:10:00:A1", "CreatedAt": 1}], "Pin": null});
    for parsed in [
        file("export.csv", semicolons),
        file("C:\\x\\Device_20261205.txt", utf16),
        file("body", format!("\u{feff}{pascal}")),
    ] {
        assert_eq!(parsed.errors, []);
        assert_eq!(
            parsed.row(Table::Devices, 1),
            expected.row(Table::Devices, 1)
        );
    }
}

#[test]
fn plain_csv_of_excel_is_read_with_a_warning() {
    let read = file(
        "body",
        b"datapointid;devicetemplateid;label;append\r\n1;2;Heat;\xB0C\r\n",
    );
    let row = read.row(Table::Datapoints, 1).unwrap();
    assert_eq!(row.text("append"), Some("°C"));
    assert!(read.warnings.first().unwrap().contains("Windows-1252"));
    let refused = file("body", b"{\"devices\": \"\xB0\"}");
    assert!(refused.errors[0].detail.contains("not UTF-8"));
}

#[test]
fn a_row_that_loses_values_is_warned_of() {
    let store = Store::default().with(&sample_tables());
    let names = file("body", "deviceid,devicename\n1,Hall\n9,New\n");
    let warnings = store.plan(Edit::Import(&names)).unwrap().warnings;
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(warnings[0].contains("id 1 loses its devicetemplateid, macaddress"));
}

#[test]
fn an_error_names_table_row_and_column() {
    for (text, expected) in [
        (
            "pinid,connectorid,position\r\n1,1,1\r\n\r\n2,1,x\r\n",
            "table pins, row 4, column position: `x` is not",
        ),
        (
            "pinid,connectorid\n1,1\n",
            "table pins, row 1, column position: is missing (the header is `pinid,connectorid`)",
        ),
        (
            "pinid,connectorid,position\n1,1,1\n1,1,2\n",
            "row 3, column pinid: row 2 already has the id 1",
        ),
        (
            "pinid,connectorid,position\n1,1,1,5\n",
            "row 2 of pins has 4 fields",
        ),
        (
            "datapointid,devicetemplateid,label,offzet\n",
            "column offset: is missing; is `offzet` misspelt?",
        ),
        (
            r#"{"devices":[{"deviceid":1},{"deviceid":2147483648}]}"#,
            "table devices, row 2, column deviceid",
        ),
        (r#"{"things":[]}"#, "none of the tables"),
        ("a,b\n", "neither the file name nor the columns"),
    ] {
        let error = file("body", text).errors[0].to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_conflicting_row_is_reported() {
    let store = Store::default().with(&sample_tables());
    for (tables, expected) in [
        (
            json!({"pins": [{"pinid": 2, "connectorid": 9, "position": 1}]}),
            "column connectorid: connectors has no row with the id 9",
        ),
        (
            json!({"pins": [{"pinid": 2, "connectorid": 1, "position": 1}]}),
            "column position: the row with pinid 1",
        ),
        (
            json!({"pins": [{"pinid": 2, "connectorid": 1, "position": 2, "deviceid": 9}]}),
            "column deviceid: devices has no row",
        ),
        (
            json!({"devices": [{"deviceid": 9, "macaddress": "02:00:5e:10:00:a1"}]}),
            "column macaddress: the device 1 has",
        ),
    ] {
        let errors = store.plan(Edit::Import(&import(&tables))).unwrap_err();
        assert!(errors[0].contains(expected), "{errors:?}");
    }
}

#[test]
fn the_same_import_again_changes_nothing() {
    let store = Store::default().with(&sample_tables());
    let plan = store.plan(Edit::Import(&import(&sample_tables()))).unwrap();
    assert_eq!(plan.stages.concat(), []);
    assert_eq!(plan.counts[&Table::Devices].unchanged, 3);
    let types: Vec<_> = plan
        .registrations
        .iter()
        .map(|registration| registration.device_type)
        .collect();
    assert_eq!(types, [CONTROLLER_TYPE, CONTROLLER_TYPE, SENSOR_TYPE]);
}

#[test]
fn an_interrupted_import_is_completed_by_a_retry() {
    let moved = json!({
        "devices": [{"deviceid": 1, "macaddress": "02005e1000a3"}, {"deviceid": 2, "macaddress": "02005e1000a1"}],
        "connectors": [{"connectorid": 1, "controllerid": 2, "connectornumber": "J1"}],
    });
    let initial = Store::default().with(&sample_tables());
    let complete = initial.clone().with(&moved);
    assert_eq!(complete.decode(TOPIC, "1").ids.unwrap().controller, 2);
    for change_count in 0..12 {
        let mut store = initial.clone();
        store.apply(Edit::Import(&import(&moved)), change_count);
        let store = store.with(&moved);
        assert_eq!(store.rows(), complete.rows(), "after {change_count}");
        assert_eq!(store.decode(TOPIC, "1"), complete.decode(TOPIC, "1"));
    }
}

#[test]
fn batches_validate_alone_and_add_up_to_the_import() {
    let (all, mut store) = (import(&sample_tables()), Store::default());
    let batches: Vec<_> = all.batches(1).unwrap().collect();
    assert_eq!(batches.len(), 4);
    for batch in &batches {
        Store::default().plan(Edit::Import(&import(batch))).unwrap();
        store = store.with(batch);
    }
    assert_eq!(store, Store::default().with(&sample_tables()));
}

proptest! {
    #[test]
    fn an_exported_row_reads_back_and_is_no_formula(text in "['=+@ ,;\"a°-]{1,8}|NULL") {
        let rows = import(&json!({"datapoints": [{"datapointid": 1, "devicetemplateid": 1, "label": "x", "append": text}]}));
        let row = rows.row(Table::Datapoints, 1).unwrap();
        let line = csv_line(row);
        let field = line.strip_prefix("1,1,x,,,,,,").unwrap();
        prop_assert!(!field.trim_start_matches(['"', ' ']).starts_with(['=', '+', '-', '@']) || text.starts_with(['"', ' ']));
        let read = file("body", csv_header(Table::Datapoints) + &line);
        prop_assert_eq!(read.row(Table::Datapoints, 1), Some(row));
    }
}

#[test]
fn a_file_of_an_unknown_table_is_ignored_beside_a_known_one() {
    let icons = ("icons.csv", b"id,label\n1,drop\n".as_slice());
    let devices = ("devices.csv", b"deviceid,devicename\n1,Hall\n".as_slice());
    let both = Import::from_files([icons, devices]);
    assert_eq!((both.len(), both.errors.len()), (1, 0));
    assert!(
        both.warnings
            .iter()
            .any(|warning| warning.starts_with("icons.csv"))
    );
    assert_eq!(Import::from_files([icons]).errors.len(), 1);
}
