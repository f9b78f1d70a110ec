"""Tests the `hive-cam` profile with OpenSSL and Paho: `cameras.py UMBEL SCENARIO`."""

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
import zipfile
import zlib
from collections.abc import Callable
from pathlib import Path
from struct import pack
from urllib.parse import quote

from camera import JPEG, KEY, PACKETS, RECORDING, THUMBNAIL, Camera, Dev, Json, Telegram, aes, archive, new_event
from common import eventually
from mqtt import Client

ID = "5D0A41C7E2B94F3688A1C07F4E9B2D16"
STOLEN = "0B7E3C1A94D24F5C8E6A2F1D7C9B4E30"


def listed(dev: Dev, **wanted: str) -> Json:
    """Waits until the camera's dashboard entry has the expected fields, and returns it."""
    found = lambda: [one for one in dev.api("GET", "/api/cameras").json() if {"id": ID, **wanted}.items() <= one.items()]
    return eventually(f"the camera has {wanted}", found)[0]


def plays(dev: Dev, event: str, node: int = 0) -> None:
    get = lambda path: dev.api("GET", path, node=node)
    playlist = get(f"/api/media/playlist/{event}.m3u8")
    assert playlist.headers["Content-Type"] == "application/vnd.apple.mpegurl", playlist
    lines = playlist.body.decode().splitlines()
    assert {"#EXT-X-VERSION:3", "#EXT-X-TARGETDURATION:3", "#EXT-X-ENDLIST"} <= set(lines), lines
    assert f'#EXT-X-KEY:METHOD=AES-128,URI="/api/media/key/{event}",IV=0x{"0" * 32}' in lines, lines
    segments = [line for line in lines if not line.startswith("#")]
    assert segments == [f"/api/media/segment/{event}/{n}.ts" for n in (1, 2, 10)], lines
    key, segment = get(f"/api/media/key/{event}"), get(segments[1])
    assert (key.headers["Content-Type"], segment.headers["Content-Type"]) == ("application/octet-stream", "video/MP2T")
    assert aes("-d", segment.body, key.body) == PACKETS


def has_picture_later(telegram: Telegram, event: str) -> None:
    text, edit = telegram.about(event, 2)
    assert (text["method"], edit["method"]) == ("sendMessage", "editMessageMedia"), (text, edit)
    assert (edit["chat_id"], edit["message_id"], edit["photo"]) == ("-7", str(text["answered"]), JPEG), edit
    assert json.loads(edit["media"]) == {"type": "photo", "media": "attach://photo", "caption": text["text"], "parse_mode": "Markdown"}


def walk_through(dev: Dev) -> None:
    camera, telegram = Camera(dev, ID), Telegram()
    telegram.join(dev)

    # 1. Fetch the configuration over TLS 1.2, verifying the certificate against the IP address.
    with dev.socket() as connection:
        assert connection.version() == "TLSv1.2"
    assert dev.port("GET", "/health").json() == {"status": "healthy", "service": "config_server"}
    answer, here = dev.port("GET", f"/hivecam/{ID}"), f"https://{dev.ports['camera']}"
    assert (answer.headers["Content-Type"], answer.headers["Content-Length"]) == ("application/json", str(len(answer.body)))
    kinds = {"connect": "connection", "disconnect": "connection", "status": "status", "publish": "message"}
    topics = {name: f"prod/device/{kind}/hive-cam/{ID}" for name, kind in kinds.items()} | {"subscribe": f"prod/honeycomb/{ID}"}
    assert answer.json() == {
        "mqtt": {"broker": "127.0.0.1", "port": int(dev.ports["mqtts"].split(":")[1]), "topics": topics},
        "timeServer": "pool.ntp.org",
        "wakeupInterval": 604800,
        "statusInterval": 600,
        "fileUploadServerUrl": f"{here}/fileservice",
        "firmwareServerUrl": f"{here}/firmware",
        "certificateServerUrl": here,
    }

    # 2. Fetch the certificate, and use it for MQTT.
    camera.connect()
    given = camera.credentials
    assert [given[name] for name in ("certificatePem", "privateKey", "caCertificate")] == [given[name] for name in ("clientCert", "clientKey", "caCert")]
    assert all(text.endswith("-----") for text in given.values())
    shown = subprocess.run(["openssl", "x509", "-noout", "-text"], input=given["clientCert"], text=True, capture_output=True, check=True).stdout
    assert "rsaEncryption" in shown and "2048 bit" in shown and re.search("CN ?= ?camera_client", shown), shown

    # 3. Repeated connection messages cause one notification.
    camera.hello()
    camera.hello()
    listed(dev, connection_status="connected", firmware_version="V117", ip="192.0.2.41", name=ID)
    telegram.about("Camera Online", 1)
    dev.api("PATCH", f"/api/v1/devices/{ID}", {"attributes": {"name": "Front_door *1*"}}).json()

    # 4. Set the mode.
    done = dev.api("POST", f"/api/control/mode/{ID}/armed").json()
    assert (done["success"], done["topic"]) == (True, f"prod/honeycomb/{ID}/system/setmode"), done
    said = camera.command("system/setmode")
    assert (said["mode"], said["sourceId"], said["durationMinutes"]) == ("ARMED", ID, "NA"), said
    camera.publish("publish", "/camera/state", {"status": "online", "mode": "PRIVACY"})
    listed(dev, status="privacy", name="Front_door *1*")
    dev.api("POST", f"/api/control/mode/{ID}/Armed").json()
    camera.command("system/setmode")
    listed(dev, status="armed")
    refused = dev.api("POST", f"/api/control/mode/{ID}/asleep").json(400)
    assert refused["success"] is False and "PRIVACY" in refused["error"], refused

    # 5. A prompt thumbnail. Whether it meets the deadline depends on the speed of this machine.
    prompt, began = new_event(), time.monotonic()
    camera.start(prompt, "MOTION_SMART", timestamp="2026-12-05T19:51:40+09:00", confidence=0.87)
    camera.upload(prompt, THUMBNAIL)
    was_in_time = time.monotonic() - began < 3
    first = telegram.about(prompt, 1)[0]
    caption = f"🚶 *Person Detected* - Front\\_door \\*1\\*\n⏰ 2026-12-05 10:51:40 UTC\n📝 Event ID: {prompt}"
    assert first.get("caption", first.get("text")) == caption and f"/cameras?camera={ID}" in str(first["reply_markup"]), first
    assert not was_in_time or (first["method"], first["photo"]) == ("sendPhoto", JPEG), first
    camera.publish("publish", "/activity/stop", {"eventId": prompt, "timestamp": 1796467921000})
    ended = dev.event(prompt, "end_timestamp")
    assert (ended["start_timestamp"], ended["duration_seconds"], ended["duration_str"], ended["confidence"]) == (1796467900, 21, "21s", 0.87)
    assert dev.api("GET", ended["thumbnail_url"]).body == JPEG

    # 6. A late thumbnail. Meanwhile, sound is disabled, and Telegram rate-limits one message and rejects another's
    # image.
    late, sound, slow, unread = (new_event() for _ in range(4))
    telegram.refusals[slow] = (429, {"ok": False, "parameters": {"retry_after": 1}})
    telegram.refusals[unread] = (400, {"ok": False, "description": "Bad Request: IMAGE_PROCESS_FAILED"})
    for event, kind in ((sound, "AUDIO_ALL"), (slow, "MOTION_ALL"), (unread, "MOTION")):
        camera.upload(event, THUMBNAIL)
        camera.start(event, kind)
    camera.start(late)
    telegram.about(late, 1)
    camera.upload(late, THUMBNAIL)
    has_picture_later(telegram, late)
    assert (telegram.methods(slow, 1), telegram.methods(unread, 1)) == (["sendPhoto"], ["sendMessage"])

    # 7. A recording arrives before its event.
    early = new_event()
    camera.upload(early, RECORDING)
    camera.start(early, "AUDIO", timestamp=1796467000)
    whole = dev.event(early)
    assert (whole["activity_type"], whole["start_timestamp"], whole["upload_status"]) == ("AUDIO", 1796467000, "completed"), whole
    assert (whole["recording_filename"], whole["recording_url"]) == (f"{early}-1-0.zip", f"/api/media/playlist/{early}.m3u8"), whole

    # 8. Playback.
    plays(dev, early)
    assert "error" in dev.api("GET", f"/api/media/thumbnail/{early}").json(404)

    # 9. The last will. Telegram defers the offline notification, which must still arrive before the next online one.
    telegram.refusals["Camera Offline"] = (429, {"ok": False, "parameters": {"retry_after": 2}})
    camera.cut()
    listed(dev, connection_status="disconnected")
    eventually("Telegram defers the message", lambda: not telegram.refusals)

    # 10. The mode is restored only once, so the next command is the reboot.
    camera.connect()
    camera.hello()
    said = camera.command("system/setmode")
    assert said["mode"] == "ARMED" and said["requestId"].startswith("restore_"), said
    dev.api("POST", f"/api/control/reboot/{ID.lower()}").json()
    camera.command("system/reboot")
    assert ".." in camera.put(new_event(), archive(("../x", b"x"), ("720p/1.ts", b"a"))).json(400)["error"]

    # An activity type that appears only in the upload URL request is detected and included in the notification.
    quiet = new_event()
    wish = {"fileName": f"{quiet}-1-1.zip", "metadata": {"x-amz-meta-sourceId": ID, "x-amz-meta-activityType": "MOTION_SMART"}}
    assert dev.port("PUT", dev.port("POST", "/fileservice/presignedUploadUrl", wish).json()["url"], THUMBNAIL).status == 200
    assert "Person Detected" in telegram.about(quiet, 1)[0]["caption"]
    eventually("it is found by its type", lambda: quiet in str(dev.api("GET", "/api/events?activity_type=MOTION_SMART").json()))

    # A recording with another key has the type and time of its event.
    camera.upload(early, archive(("aes.key", KEY[::-1]), ("1.ts", b"other")))
    second = dev.event(f"{early}-2", "recording_url")
    assert (second["activity_type"], second["start_timestamp"]) == ("AUDIO", 1796467000), second

    settings(dev, camera)
    access_control(dev, early)
    assert [len(telegram.about(*words)) for words in (("Camera Online", 2), ("Camera Offline",), (sound,), (late,), (slow,))] == [2, 1, 0, 2, 1]
    assert telegram.about("Camera Offline")[0]["answered"] < telegram.about("Camera Online")[1]["answered"]
    assert not was_in_time or len(telegram.about(prompt)) == 1
    assert "1:secret" not in (dev.folder / "log").read_text()


def settings(dev: Dev, camera: Camera) -> None:
    path = f"/api/control/settings/{ID}"
    for change in ({"nightVision": "ON"}, {"wdr": True}):
        dev.api("POST", path, change).json()
        said = camera.command("settings/update")
    stored = dev.api("GET", path).json()["settings"]
    assert len(stored) == 20 and stored.items() <= said.items() and (stored["nightVision"], stored["wdr"]) == ("ON", True), stored
    assert "volume" in dev.api("POST", path, {"volume": 11}).json(400)["error"]


def access_control(dev: Dev, event: str) -> None:
    """Changes are audited. Access requires a login, and excludes the cameras of other sites."""
    login = dev.secure("POST", "/api/v1/login", {"name": "admin", "password": (dev.data / "admin-password").read_text().strip()})
    admin = {"Cookie": login.headers["Set-Cookie"].split(";")[0], "X-CSRF-Token": login.json()["csrf"]}
    entries = dev.secure("GET", f"/api/v1/audit?device={ID}", **admin).json()["items"]
    assert {("mode", "change"), ("camera", "reboot"), ("camera", "configure")} <= {(one["kind"], one["verb"]) for one in entries}, entries
    make = lambda kinds, **spec: dev.secure("POST", f"/api/v1/{kinds}", {"name": "porter", "spec": spec}, **admin).json(201)
    make("roles", rights=[{"kinds": ["devices", "events", "shadows"], "verbs": ["read", "write", "delete"]}], devices="site:hq")
    make("users", roles=["porter"])
    porter = {"Authorization": f"Bearer {make('tokens', user='porter')['token']}"}
    eventually("the token is good", lambda: dev.secure("GET", "/api/cameras", **porter).status == 200)
    media = [f"/api/media/playlist/{event}.m3u8", f"/api/media/key/{event}?camera_id={ID}", f"/api/media/segment/{event}/2.ts"]
    routes = [("GET", path) for path in (*media, f"/api/control/settings/{ID}")] + [("POST", f"/api/control/reboot/{ID.lower()}")]
    for method, path in routes:
        assert (dev.secure(method, path).status, dev.secure(method, path, **porter).status) == (401, 404), path
    for path in ("/api/cameras", "/api/events", f"/api/events?camera_id={ID}"):
        assert (dev.secure("GET", path).status, dev.secure("GET", path, **porter).json()) == (401, []), path
    assert dev.secure("POST", "/api/admin/cleanup", {"days": 1}, **porter).json()["deleted_events"] == 0
    dev.api("PATCH", f"/api/v1/devices/{ID}", {"site": "hq"}).json()
    assert [dev.secure(method, path, **porter).status for method, path in routes] == [200] * len(routes)

    assert dev.api("POST", f"/api/v1/devices/{ID}/binding/replace", {}).status == 409
    blocked = {"fileName": "a.zip", "metadata": {"x-amz-meta-sourceId": STOLEN}}
    dev.api("POST", f"/api/v1/devices/{STOLEN}/certificates/revoke", {"block": True}).json()
    eventually("the block", lambda: dev.port("POST", "/fileservice/presignedUploadUrl", blocked).status == 403)
    assert dev.port("GET", f"/hivecam/cert/{STOLEN}").status == 403


def bomb(claimed: int) -> bytes:
    """A zip bomb: a 3 GiB segment compressed to 3 MB, with `claimed` as its declared size."""
    deflate = zlib.compressobj(9, wbits=-15)
    data = (deflate.compress(bytes(1 << 20)) + deflate.flush(zlib.Z_FULL_FLUSH)) * 3072 + deflate.flush()
    name = b"1080p/1.ts"
    shared = pack("<HHHHHIIIHH", 20, 0, 8, 0, 33, 0, len(data), claimed, len(name), 0)
    local, central = b"PK\3\4" + shared + name + data, b"PK\1\2\x14\0" + shared + bytes(14) + name
    return local + central + b"PK\5\6" + pack("<HHHHIIH", 0, 0, 1, 1, len(central), len(local), 0)


def form(dev: Dev, file: bytes, status: int = 200, **fields: str) -> Json:
    """Posts a form in which the file precedes the fields that identify its owner."""
    parts = [b'name="file"; filename="clip.zip"\r\n\r\n' + file, *(f'name="{name}"\r\n\r\n{text}'.encode() for name, text in fields.items())]
    body = b"".join(b"--fence\r\nContent-Disposition: form-data; " + part + b"\r\n" for part in parts) + b"--fence--\r\n"
    return dev.port("POST", "/hivecam/upload", body, {"Content-Type": "multipart/form-data; boundary=fence"}).json(status)


def files(dev: Dev) -> None:
    camera, event = Camera(dev, ID), new_event()
    link = zipfile.ZipInfo("1080p/1.ts")
    link.external_attr = 0o120777 << 16
    for file, status, cause in (
        (b"", 400, "empty"),
        (os.urandom(100_000), 400, "ZIP"),
        (RECORDING[:-30], 400, "ZIP"),
        (archive(("a\\..\\..\\x.jpg", JPEG)), 400, ".."),
        (archive((link, b"elsewhere")), 400, "link"),
        (archive(("720p/1.ts", b"a"), ("720p/1.ts", b"b")), 400, "same name"),
        (archive(*((f"720p/{n}.ts", b"a") for n in range(30_000))), 413, "entries"),
        (bomb(3 << 30), 413, "unpacks"),
        (bomb(1000), 400, ""),
    ):
        assert cause in camera.put(event, file).json(status)["error"], cause
    for wish in (None, b"[]", {"fileName": "../a.zip"}, {"fileName": "a.zip", "category": "../x"}):
        assert dev.port("POST", "/fileservice/presignedUploadUrl", wish).json(400)["error"], wish
    assert "cameraId" in form(dev, RECORDING, 400)["error"]
    endless = dev.port("POST", "/hivecam/upload", bytes(3 << 20), {"Content-Type": "multipart/form-data; boundary=fence"})
    assert "beside its file" in endless.json(413)["error"]

    # A partial upload stores nothing, and its URL stays valid for one complete upload.
    path = camera.presign(f"{event}-1-0.zip")
    head = f"PUT {path} HTTP/1.1\r\nHost: camera\r\nContent-Length: %d\r\n%s\r\n".encode()
    with dev.socket() as connection:
        connection.sendall(head % (65 << 20, b"Expect: 100-continue\r\n"))
        assert connection.recv(12) == b"HTTP/1.1 413"
    with dev.socket() as connection:
        connection.sendall(head % (2_000_000, b"") + bytes(1_000_000))
        eventually("it is on its way to the disk", dev.files)
        again = dev.port("PUT", path, RECORDING)
        assert (again.status, again.headers["Retry-After"]) == (503, "1"), again
    eventually("nothing is left", lambda: not dev.files())
    assert dev.api("GET", "/api/events").json() == []
    eventually("the address is free", lambda: dev.port("PUT", path, RECORDING).status == 200)
    plays(dev, event)
    assert "used" in dev.port("PUT", path, RECORDING, {"x-amz-meta-eventId": new_event()}).json(403)["error"]
    fresh = camera.presign("a.zip")
    for other, status in ((fresh.replace(ID, "A" * 32), 403), (fresh.replace("a.zip", "b.zip"), 403), (fresh.replace("a.zip", "%2e%2e%2fa.zip"), 400)):
        assert dev.port("PUT", other, RECORDING).status == status, other

    # A repeated upload is a duplicate. Names and IDs are treated as plain text.
    camera.upload(event, RECORDING)
    eventually("one file", lambda: len(dev.files()) == 1)
    odd = "../Tür 玄関/1"
    assert dev.port("PUT", camera.presign("/tmp/Tür #1?.zip", "thumbnail"), archive(("玄関.JPG", JPEG)), {"x-amz-meta-eventId": odd}).status == 200
    assert dev.api("GET", dev.event(quote(odd))["thumbnail_url"]).body == JPEG
    large = archive(("aes.key", KEY), ("720p/1.ts", content := os.urandom(3 << 20)))
    assert form(dev, large, cameraId=ID.lower(), eventId="by-form", category="activity") == {"eventId": "by-form"}
    assert dev.api("GET", "/api/media/segment/by-form/1.ts").body == content
    assert dev.event(form(dev, JPEG, cameraId=ID)["eventId"])["thumbnail_url"]
    dev.api("PUT", "/api/v1/devices/METER", {"type": "meter"}).json(201)
    lamp = Client(dev.ports["mqtt"].split(":")[1], "LAMP")
    dev.api("PUT", "/api/v1/devices/LAMP", {})
    for name in ("METER", "LAMP"):
        assert dev.port("GET", f"/hivecam/cert/{name}").status == 404 and form(dev, JPEG, 404, cameraId=name)
    lamp.close()

    # A recording that conflicts with its event is kept, and each camera lists its own recording.
    for _ in range(2):
        camera.upload("by-form", archive(("aes.key", KEY[::-1]), ("720p/2.ts", b"other")))
    assert [dev.api("GET", f"/api/media/key/{name}?t=1").body for name in ("by-form", "by-form-2")] == [KEY, KEY[::-1]]
    wish = {"fileName": "clip.zip", "metadata": {"x-amz-meta-sourceId": "OTHER", "x-amz-meta-eventId": "by-form"}}
    assert dev.port("PUT", dev.port("POST", "/fileservice/presignedUploadUrl", wish).json()["url"], RECORDING).status == 200
    (other,) = dev.api("GET", "/api/events?camera_id=OTHER").json()
    assert b"/by-form/10.ts?camera_id=OTHER" in dev.api("GET", other["recording_url"]).body

    # Cleanup keeps an event that is old only by the camera's clock. It deletes expired events with their files.
    camera.connect()
    camera.start(event, timestamp=int(time.time()) - 3 * 86400)
    cleanup = lambda status=200, **wish: dev.api("POST", "/api/admin/cleanup", wish).json(status)
    assert cleanup(400, days=0)["success"] is False
    assert cleanup(days=2)["deleted_events"] == 0
    assert listed(dev)["activity_24h"] == 4
    dev.kill()
    faketime = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    dev.start(LD_PRELOAD=str(faketime), FAKETIME="+3d", FAKETIME_DONT_FAKE_MONOTONIC="1")
    eventually("events are served", lambda: dev.api("GET", "/api/events").status == 200)
    assert [cleanup(**wish)["deleted_events"] for wish in ({}, {"days": 4}, {"days": 2, "dry_run": True}, {"days": 2}, {"days": 2})] == [0, 0, 6, 6, 0]
    eventually("their files are gone", lambda: not dev.files())


def kills(dev: Dev) -> None:
    camera, telegram = Camera(dev, ID), Telegram()
    telegram.join(dev)
    dev.api("PUT", f"/api/v1/devices/{ID}", {"type": "hive-cam"}).json(201)
    camera.connect()
    before, uploaded, started = camera.credentials, new_event(), new_event()
    camera.start(started, timestamp=1796467000)
    telegram.about(started, 1)
    used, unused = camera.presign(f"{uploaded}-1-0.zip"), camera.presign(f"{started}-1-0.zip")
    assert dev.port("PUT", used, RECORDING).status == 200
    with dev.socket() as connection:
        connection.sendall(f"PUT {unused} HTTP/1.1\r\nHost: camera\r\nContent-Length: 2000000\r\n\r\n".encode() + bytes(1_000_000))
        eventually("it is on its way to the disk", lambda: len(dev.files()) == 2)
        dev.kill()

    dev.start(UMBEL__DEVICES__ADMISSION="listed", UMBEL__CAMERAS__TLS12_ONLY="false")
    eventually("half an upload is gone", lambda: len(dev.files()) == 1)
    camera.connect()
    assert camera.credentials == before
    assert [dev.port("PUT", path, RECORDING).status for path in (used, unused)] == [403, 200]
    camera.start(uploaded, timestamp=1796467000)
    camera.upload(started, THUMBNAIL)
    for event in (uploaded, started):
        whole = dev.event(event)
        assert (whole["activity_type"], whole["start_timestamp"], whole["upload_status"]) == ("MOTION", 1796467000, "completed"), whole
        plays(dev, event)
    has_picture_later(telegram, started)
    with dev.socket() as connection:
        assert connection.version() == "TLSv1.3"

    # Only listed cameras get the key. A revoked certificate is replaced.
    for path in ("/hivecam/STRANGER", "/hivecam/cert/STRANGER"):
        assert dev.port("GET", path).json(404)["error"]
    assert form(dev, JPEG, 404, cameraId="STRANGER")
    (shared,) = dev.api("GET", "/api/v1/devices/camera_client/certificates").json()["items"]
    dev.api("POST", f"/api/v1/certificates/{shared['id']}/revoke", {}).json()
    eventually("another key", lambda: dev.port("GET", f"/hivecam/cert/{ID}").json()["privateKey"] != before["privateKey"])
    camera.connect()


def cluster(dev: Dev) -> None:
    def is_whole() -> bool:
        told = dev.api("GET", "/api/v1/cluster").json()
        return told["nodes_up"] == 3 and told["shards_ok"] == told["shards"]

    eventually("every shard has its copies", is_whole, 120)
    camera, telegram = Camera(dev, ID), Telegram()
    telegram.join(dev)
    assert len({dev.port("GET", f"/hivecam/cert/{ID}", node=node).json()["privateKey"] for node in range(3)}) == 1
    camera.connect(node=1)
    camera.hello()
    prompt, late = new_event(), new_event()
    camera.start(late)
    camera.upload(prompt, THUMBNAIL, node=2)
    camera.start(prompt)
    path = camera.presign(f"{prompt}-1-0.zip", node=1)
    assert [dev.port("PUT", path, RECORDING, node=node).status for node in (2, 0, 1)] == [200, 403, 403]
    for node in range(3):
        plays(dev, prompt, node)
    telegram.about(late, 1)
    camera.upload(late, THUMBNAIL, node=0)
    has_picture_later(telegram, late)
    assert (telegram.methods(prompt, 1), telegram.methods("Camera Online", 1)) == (["sendPhoto"], ["sendMessage"])

    # The event survives the loss of the node that stores its files.
    os.kill(dev.nodes[2]["pid"], signal.SIGKILL)
    eventually("the event is there", lambda: dev.api("GET", f"/api/media/playlist/{prompt}.m3u8").status == 200)
    eventually("its file is away", lambda: "does not answer" in dev.api("GET", f"/api/media/segment/{prompt}/2.ts").json(503)["error"])


SCENARIOS: dict[str, tuple[Callable[[Dev], None], int]] = {"walk-through": (walk_through, 1), "files": (files, 1), "kills": (kills, 1), "cluster": (cluster, 3)}

if __name__ == "__main__":
    scenario, nodes = SCENARIOS[sys.argv[2]]
    with tempfile.TemporaryDirectory() as folder, Dev(sys.argv[1], Path(folder), nodes) as running:
        scenario(running)
