//! Wiring metadata of the simulated controllers, and matching sensor frames.

use serde_json::{Value, json};

/// First ID, far above the IDs that users import.
const FIRST: u32 = 1_000_000_000;
const CONTROLLER: u32 = FIRST;
const CLIMATE: u32 = FIRST + 1;
const POWER: u32 = FIRST + 2;
const PLACES: [&str; 4] = ["Entrance", "Server room", "Warehouse", "Workshop"];

/// Types, templates and data points.
pub(super) fn templates() -> Value {
    let points = [
        (CLIMATE, "Temperature", "Int16", 3, 2, " °C"),
        (CLIMATE, "Humidity", "Uint16", 5, 2, " %"),
        (CLIMATE, "CO2", "Uint16", 7, 0, " ppm"),
        (POWER, "Voltage", "Uint16", 3, 1, " V"),
        (POWER, "Current", "Int16", 5, 3, " A"),
    ];
    let points = (FIRST..).zip(points).map(|(id, (template, label, encoding, offset, decimals, unit))| {
        json!({
            "datapointid": id, "devicetemplateid": template, "label": label, "dataencoding": encoding,
            "offset": offset, "length": 2, "decimals": decimals, "append": unit,
        })
    });

    json!({
        "devicetypes": [
            {"devicetypeid": FIRST, "typename": "Controller", "iscontroller": true},
            {"devicetypeid": FIRST + 1, "typename": "Sensor", "issensor": true},
        ],
        "devicetemplates": [
            {"devicetemplateid": CONTROLLER, "name": "Simulated F2", "devicetypeid": FIRST},
            {"devicetemplateid": CLIMATE, "name": "Simulated climate sensor", "devicetypeid": FIRST + 1},
            {"devicetemplateid": POWER, "name": "Simulated power meter", "devicetypeid": FIRST + 1},
        ],
        "datapoints": points.collect::<Vec<_>>(),
    })
}

/// Builds each controller's wiring: a climate sensor at `J1/sensor-1`, a door at `J2`, an alarm at
/// `J3`, and a power meter at `J4/sensor-3`.
pub(super) fn wiring(numbers: &[u32]) -> Value {
    let mut devices = Vec::new();
    let mut connectors = Vec::new();
    let mut pins = Vec::new();
    for number in numbers {
        let id = FIRST + number * 10;
        let location = PLACES.get(*number as usize);
        let location = location.map_or_else(
            || format!("Room {}", number + 1),
            |location| (*location).to_owned(),
        );
        devices.push(json!({"deviceid": id, "devicename": location, "devicetemplateid": CONTROLLER, "macaddress": super::mac(*number)}));

        connectors.extend(
            (1..=4).map(
                |connector| json!({"connectorid": id + connector, "controllerid": id, "connectornumber": connector}),
            ),
        );
        for (connector, position, template, label) in
            [(1, 1, CLIMATE, "climate"), (4, 3, POWER, "power")]
        {
            devices.push(json!({"deviceid": id + connector, "devicename": format!("{location} {label}"), "devicetemplateid": template}));
            pins.push(json!({"pinid": id + connector, "connectorid": id + connector, "position": position, "deviceid": id + connector}));
        }
    }

    json!({ "devices": devices, "connectors": connectors, "pins": pins })
}

/// Encodes registers as a Modbus RTU response, in the controller's hex format.
pub(super) fn frame(registers: &[i16]) -> String {
    let mut bytes = vec![1, 3, u8::try_from(2 * registers.len()).unwrap_or(u8::MAX)];
    bytes.extend(registers.iter().flat_map(|register| register.to_be_bytes()));
    let shift = |crc: u16, _| (crc >> 1) ^ if crc & 1 == 1 { 0xA001 } else { 0 };
    let crc = bytes.iter().fold(0xFFFF, |crc, byte| {
        (0..8).fold(crc ^ u16::from(*byte), shift)
    });
    bytes.extend(crc.to_le_bytes());
    let hex_bytes: Vec<_> = bytes.iter().map(|byte| format!("{byte:02X}")).collect();
    hex_bytes.join(" ")
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_frame_is_encoded_as_modbus_rtu() {
        assert_eq!(
            super::frame(&[2450, 4510, 680]),
            "01 03 06 09 92 11 9E 02 A8 FC 3D"
        );
    }
}
