kind: profile
name: f2
spec:
  description: F2 door and sensor controllers. The common name of the certificate is the MAC address, and the device.
  device:
    case: lower
    hex_digits: 12
    separator: ":"
  certificate:
    client_ids: ["{device}", "f2-{device}"]
    # Scripts on a controller run mosquitto_pub with its certificate.
    other_clients: true
  policy:
    publish:
      - stat/f2-{device}/+/+/+
      - tele/f2-{device}/+/+/+
      - stat/f2-{device}/network
    subscribe:
      - cmnd/f2-{device}/+/+/+
      - cmnd/f2-{device}/+/+/+/success
  heartbeat: 30s
  aliases:
    connector: { "1": J1, "2": J2, "3": J3, "4": J4 }

  # No message sets `time`: controllers send local time without a zone, so Umbel uses the arrival time.
  messages:
    - topics: ["stat/f2-{device}/access-control-mode/{connector}/door-sensors"]
      shadow:
        "{connector}": { door-sensor-1: "{/door-sensor-1}", door-sensor-2: "{/door-sensor-2}" }
      metric_prefix: "{connector}"
      metrics:
        - { name: door-sensor-1, pointer: /door-sensor-1 }
        - { name: door-sensor-2, pointer: /door-sensor-2 }
      event:
        kind: door
        unique: "{/timestamp}"
        data: { connector: "{connector}", door-sensor-1: "{/door-sensor-1}", door-sensor-2: "{/door-sensor-2}" }

    - topics: ["stat/f2-{device}/access-control-mode/{connector}/exit-buttons"]
      shadow:
        "{connector}": { exit-button-1: "{/exit-button-1}", exit-button-2: "{/exit-button-2}" }
      metric_prefix: "{connector}"
      metrics:
        - { name: exit-button-1, pointer: /exit-button-1 }
        - { name: exit-button-2, pointer: /exit-button-2 }
      event:
        kind: exit_button
        unique: "{/timestamp}"
        data: { connector: "{connector}", exit-button-1: "{/exit-button-1}", exit-button-2: "{/exit-button-2}" }

    # A scanned value may open a door, so only the event stores it, which needs a separate permission. The shadow stores
    # only the time.
    - topics: ["tele/f2-{device}/{mode}/{connector}/reader-{number}"]
      shadow:
        "{connector}": { "reader-{number}": "{time}" }
      event:
        kind: reader
        unique: "{/timestamp}"
        data: { connector: "{connector}", component: "reader-{number}", text: "{/data | python_bytes}", raw: "{/data}" }

    - topics: ["stat/f2-{device}/{mode}/{connector}/motion-sensor-{number}"]
      shadow:
        "{connector}": { "motion-sensor-{number}": "{/status}" }
      metric_prefix: "{connector}.motion-sensor-{number}"
      metrics: [{ pointer: /status, name: status }]
      event:
        kind: motion
        unique: "{/timestamp}"
        data: { connector: "{connector}", component: "motion-sensor-{number}", status: "{/status}" }

    # Decoding a sensor frame depends on the controller's wiring, which a profile cannot describe.
    - topics:
        - tele/f2-{device}/{mode}/{connector}/sensor-{number}
        - stat/f2-{device}/{mode}/{connector}/sensor-{number}
      format: text

    # Strikes and sirens. A switch command waits for the requested state. A status query accepts any state.
    - topics: ["stat/f2-{device}/{mode}/{connector}/{component}"]
      shadow:
        "{connector}": { "{component}": "{/status}" }
      metric_prefix: "{connector}.{component}"
      metrics: [{ pointer: /status, name: status }]
      answers: ["{connector}/{component} {/status | boolean}", "{connector}/{component}"]

    # An interface that is down reports the address "N/A", which must not become the device's address.
    - topics: ["stat/f2-{device}/network"]
      when: { value: "{/status or 'UP'}", is: [UP] }
      shadow: &interface
        network:
          "{/interface or 'eth0'}": { status: "{/status}", ip: "{/ip}", speed: "{/speed}" }
      registration:
        network:
          ip_address: "{/ip}"

    - topics: ["stat/f2-{device}/network"]
      shadow: *interface

  commands:
    strike:
      description: Switch a door strike off (0), on (1), or on for `period` seconds (2).
      topic: cmnd/f2-{device}/access-control-mode/{connector}/strike-{number}
      parameters:
        connector: &connector { values: [J1, J2, J3, J4], aliases: { "1": J1, "2": J2, "3": J3, "4": J4 } }
        number: &number { type: integer, min: 1, max: 2, default: 1 }
        power-flag: { type: integer, min: 0, max: 2 }
        period: { type: integer, min: 1, max: 255, needed_if: { power-flag: 2 } }
      payload: { power-flag: "{power-flag}", period: "{period}" }
      answer: "{connector}/strike-{number} {power-flag | boolean}"

    strike-state:
      description: Ask whether a door strike is on.
      topic: cmnd/f2-{device}/access-control-mode/{connector}/strike-{number}
      parameters: { connector: *connector, number: *number }
      answer: "{connector}/strike-{number}"

    siren:
      description: Switch a siren on (1) or off (0).
      topic: cmnd/f2-{device}/alarm-mode/{connector}/siren-{number}
      parameters:
        connector: *connector
        number: &any { type: integer, min: 1, max: 9, default: 1 }
        state: { type: integer, min: 0, max: 1, aliases: { "on": 1, "off": 0, "true": 1, "false": 0 } }
      text: "{state}"
      answer: "{connector}/siren-{number} {state | boolean}"

    siren-state:
      description: Ask whether a siren is on.
      topic: cmnd/f2-{device}/alarm-mode/{connector}/siren-{number}
      parameters: { connector: *connector, number: *any }
      answer: "{connector}/siren-{number}"

    reader-result:
      description: Have a reader signal that what it read was accepted (1) or not (2, 3).
      topic: cmnd/f2-{device}/access-control-mode/{connector}/reader-{number}/success
      parameters:
        connector: *connector
        number: *any
        result: { type: integer, min: 1, max: 3 }
      text: "{result}"
