import base64
import json
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace

import numpy as np
import pytest

from iot_integration import EmotionEvent, FacialIdEvent, IoTClient, IoTClientConfig
from support import PATIENCE, Line, Program, eventually
from umbel_edge import Door, Secret, provision

FRAME = np.random.default_rng(1).integers(0, 256, (480, 640, 3), dtype=np.uint8)


def event(event_id, device="cam-1", **more):
    return FacialIdEvent(event_id=event_id, device_id=device, user_id="EMP-1", confidence=0.9, **more)


def hasty(device, url, **more):
    return IoTClient(IoTClientConfig(device, url, **{"retry_backoff": 0.01, "batch_timeout_ms": 0} | more))


def test_events_pictures_and_heartbeats_reach_the_node_over_tls_with_a_key(node, device, token):
    config = IoTClientConfig(device, node.api, api_key=token, verify_ssl=node.ca)
    face = event("face", device)
    with IoTClient(config) as client:
        assert client.send_event(face, image=FRAME, face_bbox=[100, 50, 200, 200])
        assert client.flush(PATIENCE)
        smile = EmotionEvent(device_id=device, user_id="EMP-1", emotion_code="EV2.2", confidence=0.8)
        assert client.send_event_sync(smile)
        assert client.send_event_sync(smile)
        assert client.send_heartbeat({"cpu_percent": np.float32(45.5)}, {"frames": np.int64(0), "ms": {"mean": np.nan}})
    stored = node.events(device)
    assert [(e["id"], e["person"]) for e in stored] == [("face", "EMP-1"), (smile.event_id, "EMP-1")]
    assert node.call("GET", stored[0]["attachments"][0]["url"].removeprefix("/api/v1")) == base64.b64decode(face.image)
    assert "'cpu_percent': 45.5" in str(node.call("GET", f"/devices/{device}")["heartbeat"])

    for wrong, cause in [({"verify_ssl": True}, "not trusted"), ({"api_key": "wrong"}, "401")]:
        client = IoTClient(replace(config, max_retries=0, **wrong))
        assert client.request_sync() is None
        assert cause in client.last_sync_error
    assert IoTClient(replace(config, verify_ssl=False)).request_sync()


def test_a_provisioned_device_needs_no_key(node, name, token):
    facts = {"location": {"site_id": name}}
    secret = Secret.passphrase("sesame")
    provision("cam", Door.token(token), device_id=name, facts=facts, secret=secret, **node.where)
    client = IoTClient(IoTClientConfig.from_folder("cam", key_passphrase="sesame"))
    assert client.send_event_sync(event("e", name))
    assert client.request_sync().total_enrolled == 0

    locked = IoTClient(replace(IoTClientConfig.from_folder("cam"), max_retries=0))
    assert locked.request_sync() is None
    assert "key_passphrase" in locked.last_sync_error


def test_events_survive_an_outage_and_a_kill_and_arrive_once_in_order(node, device):
    source = """
        import sys
        from iot_integration import *
        client = IoTClient(IoTClientConfig(*sys.argv[1:], retry_backoff=0.01, batch_timeout_ms=0))
        client.start()
        for n in range(25):
            event = FacialIdEvent(event_id=f"e{n}", device_id=sys.argv[1], user_id="EMP-1", confidence=0.9)
            assert (client.send_event_sync(event) is False) if n == 7 else client.send_event(event)
        print("queued")
        input()
    """
    with closing(Line(node.url)) as line:
        line.cut()
        with Program(source, device, f"http://{line.address}") as program:
            assert program.line() == "queued"
        with hasty(device, f"http://{line.address}") as client:
            assert client.get_queue_size() == 25
            eventually("it says why they wait", lambda: client.get_stats()["last_error"])
            line.mend()
            assert client.flush(PATIENCE)
    assert [stored["id"] for stored in node.events(device)] == [f"e{n}" for n in range(25)]
    assert (client.stats["events_sent"], client.stats["events_failed"]) == (25, 0)


def test_events_of_an_unknown_device_wait_until_it_is_registered(node, name):
    with hasty(name, node.url) as client:
        client.send_event(event("early", name))
        eventually("it is refused", lambda: client.get_stats()["last_error"])
        node.call("PUT", f"/devices/{name}", {})
        assert client.flush(PATIENCE)
    assert [stored["id"] for stored in node.events(name)] == ["early"]


def test_a_rejected_event_does_not_block_other_events(node, device):
    client = hasty(device, node.url)
    failed = []
    client.on_event_failed = lambda event_id, _: failed.append(event_id)
    client.on_event_sent = sys.exit
    for queued in (event("a", device), event("..", device), event("b", device)):
        assert client.send_event(queued)
    with client:
        assert client.flush(PATIENCE)
    assert [stored["id"] for stored in node.events(device)] == ["a", "b"]
    assert failed == [json.loads(dead.entry.payload)["event_id"] for dead in client.queue.dead_letters()] == [".."]


def test_full_batches_are_sent_immediately_and_the_rest_on_stop(broker):
    client = IoTClient(IoTClientConfig("cam-1", broker.url + "/iot-broker/", "key", batch_timeout_ms=3_600_000))
    client.start()
    with ThreadPoolExecutor(4) as pool:
        assert all(pool.map(lambda n: client.send_event(event(n)), range(23)))
    eventually("two batches come", lambda: len(broker.requests) == 2)
    client.stop(PATIENCE)
    assert [len(batch) for batch in broker.batches()] == [10, 10, 3]
    path, headers, body = broker.requests[0]
    assert path == "/iot-broker/api/v1/events"
    assert (headers["X-Device-ID"], headers["Authorization"], body["device_id"]) == ("cam-1", "Bearer key", "cam-1")


def test_a_single_event_is_sent_after_the_batch_timeout(broker):
    with hasty("cam-1", broker.url, batch_timeout_ms=100) as client:
        client.send_event(event("e"))
        eventually("it comes", lambda: broker.requests)
    assert broker.requests[0][1]["Authorization"] is None


def test_an_error_unrelated_to_the_event_keeps_it_queued(broker):
    answers = [(503, {}, ("Retry-After", "0")), (401, {}), (400, b"plain HTTP"), (302, {}, ("Location", "/login"))]
    portals = [(200, body) for body in (b"\xef\xbb\xbf<html>", b"Please log in", {"success": False})]
    broker.play(*answers, *portals, (204, b""))
    with hasty("cam-1", broker.url) as client:
        client.send_event(event("e"))
        assert client.flush(PATIENCE)
    assert broker.batches() == [["e"]] * 8


def test_a_slow_link_reduces_the_batch_size(broker):
    broker.answer = lambda body: (408 if len(body["events"]) > 2 else 200, {})
    client = hasty("cam-1", broker.url)
    assert all(client.send_event(event(n)) for n in range(7))
    with client:
        assert client.flush(PATIENCE)
    assert [event_id for batch in broker.batches() if len(batch) <= 2 for event_id in batch] == list("0123456")


def test_a_batch_that_is_too_large_is_split(broker):
    def answer(body):
        ids = [sent["event_id"] for sent in body["events"]]
        return (413 if len(ids) > 2 or "3" in ids else 200), {}

    broker.answer = answer
    client = hasty("cam-1", broker.url)
    sent = []
    client.on_event_sent = sent.append
    assert all(client.send_event(event(n)) for n in range(6))
    with client:
        eventually("the others come", lambda: len(sent) == 5)
    assert sent == list("01245")


@pytest.mark.parametrize(("status", "requests", "queued"), [(503, 4, 1), (403, 1, 1), (422, 1, 0)])
def test_a_direct_send_retries_only_transient_errors(broker, status, requests, queued):
    broker.play((status, {}))
    client = hasty("cam-1", broker.url)
    assert not client.send_event_sync(event("e"))
    assert (len(broker.requests), client.get_queue_size()) == (requests, queued)


def test_a_full_queue_rejects_new_events_or_blocks(broker):
    client = hasty("cam-1", broker.url, max_queue_size=2, timeout_seconds=PATIENCE)
    assert [client.send_event(event(n)) for n in range(3)] == [True, True, False]
    assert client.get_stats()["events_failed"] == 1
    with client:
        assert all(client.send_event(event(n), blocking=True) for n in range(3, 9))
        assert client.flush(PATIENCE)
    assert [event_id for batch in broker.batches() for event_id in batch] == list("01345678")


def test_a_queue_creation_error_names_the_path_setting(broker, tmp_path):
    (tmp_path / "state").touch()
    with pytest.raises(OSError, match="queue_path"):
        hasty("cam-1", broker.url).start()
