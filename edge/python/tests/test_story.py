"""End-to-end test with real processes: a site loses its cloud link, and both sides keep accepting changes."""

import json
from contextlib import ExitStack, closing

import numpy as np

from support import Line, Node, Program, eventually
from umbel_edge import Door, provision

FACES = np.random.default_rng(1).normal(size=(3, 128)).astype(np.float32)

# A door camera that applies its shadow and configuration, and executes commands from standard input.
CAMERA = """
    import json, sys
    import numpy as np
    from iot_integration import *
    from umbel_edge import Client

    folder = sys.argv[1]
    device = Client(folder, healthy_for=0, backoff=(0.1, 1))
    device.on_delta(device.report)
    device.on_configuration(lambda configuration: None)
    faces, db = IoTClient(IoTClientConfig.from_folder(folder)), DatabaseManager(f"{folder}/data/enrolled_faces.db")
    with device, faces:
        validator = EventValidator(device.device_id, cooldown_seconds=0)
        for line in sys.stdin:
            verb, _, word = line.strip().partition(" ")
            if verb == "see":
                *_, event = [validator.process_recognition("face", word, 0.28, frame) for frame in range(5)]
                validator.reset_track("face")
                assert faces.send_event(event, image=np.zeros((48, 64, 3), np.uint8)) and faces.flush(60)
                print(json.dumps(event.event_id))
            elif verb == "note":
                print(json.dumps(device.send_event({"kind": word})))
            elif verb == "sync":
                assert SyncManager(db, faces).sync_now()
                print(json.dumps({user: float(face[0]) for user, face in db.get_all_enrollments().items()}))
"""


def tell(camera, line):
    camera.tell(line)
    return json.loads(camera.line())


def desire(node, device, **desired):
    node.call("PATCH", f"/devices/{device}/shadows/$classic", {"desired": desired})


def state(node, device, url=None):
    status, shadow = node.ask("GET", f"/devices/{device}/shadows/$classic", url=url)
    return {part: shadow[part] for part in ("desired", "reported")} if status == 200 else {"reported": {}}


def presence(node, url=None):
    return {device["id"]: device["state"] for device in node.call("GET", "/devices?q=site:hq", url=url)["items"]}


def enrolled(node):
    return {entry["user_id"] for entry in node.call("GET", "/sites/hq/enrollments")["items"]}


def conflicts(node):
    return sorted(node.call("GET", "/sites/hq/conflicts")["items"], key=str)


def link(node):
    return node.call("GET", "/sites/hq/link")


def test_a_partitioned_site_converges_with_the_cloud_and_logs_each_conflict(tmp_path):
    with ExitStack() as stack:
        cloud = stack.enter_context(closing(Node(tmp_path / "cloud", nodes=3)))
        site = stack.enter_context(closing(Node(tmp_path / "site")))
        eventually(
            "each shard has its copies", lambda: (c := cloud.call("GET", "/cluster"))["shards_ok"] == c["shards"]
        )
        clouds = [f"http://{node['http']}" for node in cloud.at["nodes"]]
        line = stack.enter_context(closing(Line(*(node["api"] for node in cloud.at["nodes"]))))
        invitation = cloud.call("POST", "/sites/hq/link/token", {"urls": [f"https://{line.address}"]})
        site.call("POST", "/site-links", {"token": invitation["token"], "live": True})
        key = site.token("installer")

        def install(name):
            provision(name, Door.token(key), device_id=name, facts={"device_type": "camera"}, **site.where)
            return stack.enter_context(Program(CAMERA, name))

        def exchange():
            return site.call("POST", "/sites/hq/link/sync")

        # The link is up.
        door, gate = install("door"), install("gate")
        eventually("the cloud sees both", lambda: presence(cloud) == {"door": "online", "gate": "online"})
        cloud.enrol("hq", "EMP-1", FACES[0])
        cloud.enrol("hq", "EMP-2", FACES[1])
        desire(cloud, "door", mode="auto")
        eventually("the door follows the cloud", lambda: state(cloud, "door")["reported"] == {"mode": "auto"})
        eventually("the door knows both people", lambda: set(tell(door, "sync")) == {"EMP-1", "EMP-2"})
        sent = [tell(door, "see EMP-1")]

        # The link fails. Users in the cloud and at the site make both independent and conflicting changes.
        line.cut()
        assert exchange()["state"] == "failing"
        desire(site, "door", volume=3)
        desire(cloud, "door", mode="day", volume=9, greeting="welcome")
        desire(site, "door", mode="night", light=True)
        cloud.call("DELETE", "/sites/hq/enrollments/EMP-1")
        cloud.enrol("hq", "EMP-2", FACES[0])
        site.enrol("hq", "EMP-2", FACES[2])
        site.enrol("hq", "EMP-3", FACES[1])
        cloud.apply("configuration", "cameras", {"type": "camera", "versions": {"v1.0": {"interval": 5}}})
        eventually("the door follows the site", lambda: state(site, "door")["reported"].get("mode") == "night")

        # One device is added, one is removed, and one is killed with a possibly unsent event.
        install("yard")
        gate.kill()
        sent += [tell(door, "see EMP-3"), tell(door, "note tampered")]
        door.kill()
        door = stack.enter_context(Program(CAMERA, "door"))
        sent += [tell(door, "see EMP-2")]
        present = {"door": "online", "gate": "offline", "yard": "online"}
        eventually("the site knows who is there", lambda: presence(site) == present)
        eventually("the site has the events", lambda: len(site.events("door")) == len(sent))
        assert "yard" not in presence(cloud)
        assert link(site)["to_send"] > 0
        assert link(cloud)["to_send"] > 0

        # The link recovers.
        line.mend()
        eventually("the ends exchange again", lambda: exchange()["state"] != "failing")
        agreed = {"mode": "night", "volume": 9, "greeting": "welcome", "light": True}
        shadow = {"desired": agreed, "reported": agreed}
        for node, url in [(site, None), *((cloud, url) for url in clouds)]:
            eventually(f"{url} has the shadow", lambda node=node, url=url: state(node, "door", url) == shadow)
            eventually(f"{url} knows who is there", lambda node=node, url=url: presence(node, url) == present)
        eventually("the yard runs it", lambda: cloud.call("GET", "/devices/yard").get("configuration") == "v1.0")
        eventually("the lists agree", lambda: enrolled(site) == enrolled(cloud) == {"EMP-2", "EMP-3"})
        assert tell(door, "sync") == {"EMP-2": FACES[2][0], "EMP-3": FACES[1][0]}
        eventually("nothing is left to send", lambda: exchange()["to_send"] == link(cloud)["to_send"] == 0)
        for url in clouds:
            eventually(f"{url} has the events", lambda url=url: len(cloud.events("door", url)) >= len(sent))
            assert sorted(event["id"] for event in cloud.events("door", url)) == sorted(sent)

        eventually("both ends have the same log", lambda: conflicts(site) == conflicts(cloud))
        log = conflicts(cloud)
        assert all(conflict["explanation"] for conflict in log)
        of_shadows = [c for c in log if c["kind"] == "shadow"]
        shadows = {c["member"]: [(c[v]["end"], c[v]["value"]) for v in ("kept", "lost")] for c in of_shadows}
        assert shadows == {
            "/desired/mode": [("site", "night"), ("cloud", "day")],
            "/desired/volume": [("cloud", 9), ("site", 3)],
        }
        assert [(c["kind"], c["kept"]["end"]) for c in log if c not in of_shadows] == [("enrollment", "site")]
