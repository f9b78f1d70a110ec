kind: profile
name: hive-cam
spec:
  description: Hive cameras. All share one certificate, and the client id is the camera.
  device:
    case: upper
  certificate:
    shared: [camera_client]
  policy:
    publish:
      - prod/device/connection/hive-cam/{device}/#
      - prod/device/status/hive-cam/{device}/#
      - prod/device/message/hive-cam/{device}/#
    subscribe:
      - prod/honeycomb/{device}/#
  heartbeat: 10m

  messages:
    # The last will also uses this topic. Its payload may be JSON, a bare word or empty.
    - topics: ["prod/device/connection/hive-cam/{device}"]
      format: text
      presence:
        value: "{/status or payload}"
        online: [connected]
        otherwise: offline
      registration:
        firmware_version: "{/device/softwareVersion}"
        hardware_version: "{/device/hardwareVersion}"
        serial_number: "{/device/serialNumber}"
        network:
          ip_address: "{/ipAddress}"
      restore: [mode, settings]

    - topics: ["prod/device/message/hive-cam/{device}/camera/state"]
      when: { value: "{/mode}" }
      shadow:
        mode: "{/mode | upper}"

    - topics:
        - prod/device/status/hive-cam/{device}
        - prod/device/message/hive-cam/{device}/camera/state
      time: "{/timestamp or /creationTimestamp}"
      # Other values, such as a mode, do not indicate the connection state.
      presence:
        value: "{/status or 'online'}"
        online: [online, active, connected, ok]
        offline: [offline, disconnected]
      metrics:
        - { name: uptime, pointer: /uptime }
        - { name: temperature, pointer: /temperature }
        - { name: battery, pointer: /battery }
        - { name: radio, pointer: /radio }
      shadow:
        charging_status: "{/battery/chargingStatus}"
        network_type: "{/radio/networkType}"
        carrier: "{/radio/carrier}"
        link_status: "{/ethernet/linkStatus}"
      registration:
        network:
          ip_address: "{/ethernet/ipAddress}"
          mac_address: "{/ethernet/macAddress}"

    - topics: ["prod/device/message/hive-cam/{device}/activity/start"]
      time: "{/timestamp or /creationTimestamp}"
      event:
        id: ["{/eventId}", "activity_{device}_{seconds}"]
        kind: "{/activityType or 'MOTION'}"
        confidence: "{/confidence}"
        data:
          region: "{/region}"

    - topics:
        - prod/device/message/hive-cam/{device}/activity/stop
        - prod/device/message/hive-cam/{device}/activity/end
      time: "{/timestamp or /creationTimestamp}"
      event:
        id: "{/eventId}"
        phase: stop

  # Fields that every command includes.
  envelope:
    requestId: "{request_id}"
    creationTimestamp: "{now}"
    sourceId: "{device}"
    sourceType: hive-cam

  commands:
    mode:
      description: Arm the camera, let it stream only, or switch it off.
      topic: prod/honeycomb/{device}/system/setmode
      desired: true
      parameters:
        mode: { values: [ARMED, LIVESTREAMONLY, PRIVACY] }
      payload: { mode: "{mode}", type: NA, durationMinutes: NA, intervalSeconds: NA }

    reboot:
      description: Start the camera anew.
      topic: prod/honeycomb/{device}/system/reboot
      payload: {}

    # The camera requires all twenty settings in each command. An omitted setting takes its last requested value, or
    # else its default.
    settings:
      description: Change some settings, and keep the others.
      topic: prod/honeycomb/{device}/settings/update
      desired: settings
      parameters:
        resolution: { values: [R_1080P, R_720P, R_480P], aliases: { 1080p: R_1080P, 720p: R_720P, 480p: R_480P }, default: R_720P }
        frameRate: { values: [_30FPS, _15FPS, _10FPS], aliases: { "30": _30FPS, "15": _15FPS, "10": _10FPS }, default: _30FPS }
        scheduleEnabled: { type: boolean, default: false }
        schedule: { type: list, default: [] }
        motionDetection: { values: [SMART, ALL, "OFF"], default: SMART }
        audioDetection: { values: [SMART, ALL, "OFF"], default: "OFF" }
        storage: { default: CLOUD }
        activityZone: { default: ALL }
        ledDot: { type: boolean, default: true }
        ledRing: { type: boolean, default: false }
        soundAlert: { type: boolean, default: true }
        nightVision: { values: [AUTO, "ON", "OFF"], default: AUTO }
        invertImage: { type: boolean, default: false }
        cameraAudio: { type: boolean, default: true }
        cameraZoom: { default: 1X }
        motionSensitivity: { values: [LOW, MEDIUM, HIGH], default: MEDIUM }
        audioSensitivity: { values: [LOW, MEDIUM, HIGH], default: MEDIUM }
        volume: { values: [LOW, MEDIUM, HIGH], default: MEDIUM }
        timeZone: { default: GMT }
        wdr: { type: boolean, default: false }
      payload: "{parameters}"

    sound:
      description: Play a sound.
      topic: prod/honeycomb/{device}/sound/play
      parameters:
        soundType: { values: [POLICE_SIREN, DOG_BARK, LULLABY, HOUSE_ALARM] }
      payload: "{parameters}"

    sound-stop:
      description: End the sound.
      topic: prod/honeycomb/{device}/sound/stop
      payload: {}
