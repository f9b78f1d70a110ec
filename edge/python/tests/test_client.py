import json
import signal
import socket
import sys
import threading
from contextlib import closing
from datetime import datetime, timedelta, timezone
from pathlib import Path

import numpy as np
import pytest

import umbel_edge
from support import PATIENCE, UMBEL, Line, Program, eventually, run
from umbel_edge import Client, Door, Limits, Outcome, Queue, Secret, Status, provision


@pytest.fixture
def folder(node, name, token):
    """The folder of a provisioned device."""
    facts = {"device_type": name}
    provision("device", Door.token(token), device_id=name, facts=facts, **node.where)
    return Path("device").absolute()


def finished(node, device, execution):
    def ended():
        told = node.call("GET", f"/devices/{device}/commands/{execution}")
        return told if told["status"] in ("succeeded", "failed", "rejected") else None

    return eventually(f"{execution} ends", ended)


def command(node, device, name):
    node.call("POST", f"/devices/{device}/commands", {"name": name, "id": name})


def test_a_queue_keeps_its_order_its_limits_and_its_dead_letters():
    limits = Limits(max_items=3, max_age=timedelta(hours=1), overflow="refuse_new")
    queue = Queue("state/queue.db", limits)
    at = datetime(2026, 1, 15, 11, tzinfo=timezone(timedelta(hours=1)))
    assert queue.send_event({"id": "first", "at": at, "box": np.arange(2), "score": np.float32(0.5)}) == "first"
    queue.publish("doors/7", b"\0\xff")
    with pytest.raises(umbel_edge.QueueFullError) as full:
        queue.send_events([{}, {}])
    assert full.value.is_transient
    for wrong in ({"celsius": np.nan}, {"camera": object()}, [1], {"text": "\ud800"}):
        with pytest.raises(umbel_edge.InvalidError):
            queue.send_telemetry(wrong)

    again = Queue(queue.path)
    event, message = again.peek()
    assert json.loads(event.payload) == {
        "id": "first",
        "at": "2026-01-15T10:00:00Z",
        "data": {"box": [0, 1], "score": 0.5},
    }
    assert (message.kind, message.topic, message.payload) == ("message", "doors/7", b"\0\xff")
    again.remove([event])
    again.reject(message, "no such door")
    assert (len(queue), again.limits, queue.stats().delivered) == (0, limits, 1)
    assert [dead.reason for dead in queue.dead_letters()] == ["no such door"]
    assert (queue.retry_dead_letters(), len(queue), queue.clear_dead_letters()) == (1, 1, 0)


def test_each_provisioning_method_returns_an_identity(node, token):
    run(UMBEL, "ca", "--dir", "factory", "init", "--name", "Factory")
    run(UMBEL, "ca", "--dir", "factory", "issue", "batch", "--out", "factory")
    run(UMBEL, "ca", "--dir", "factory", "import", "factory", "--bootstrap", "--server", node.url, "--token", token)
    run(UMBEL, "ca", "--dir", node.data / "ca", "issue", "by-certificate", "--out", ".")
    thing = {"Type": "AWS::IoT::Thing", "Properties": {"ThingName": {"Ref": "Name"}}}
    active = {"CertificateId": {"Ref": "AWS::IoT::Certificate::Id"}, "Status": "Active"}
    document = {
        "Parameters": {"Name": {"Type": "String"}, "AWS::IoT::Certificate::Id": {"Type": "String"}},
        "Resources": {"thing": thing, "certificate": {"Type": "AWS::IoT::Certificate", "Properties": active}},
    }
    node.apply("template", "things", {"enabled": True, "document": document})
    batch = Path("factory/batch.pem"), Path("factory/batch.key")
    doors = {
        "by-bootstrap": Door.bootstrap(*batch),
        "by-est": Door.est(*batch),
        "by-est-token": Door.est_token(token),
        "by-claim": Door.claim(*batch, "things", {"Name": "by-claim"}),
        "by-certificate": Door.certificate("by-certificate.pem", "by-certificate.key"),
    }
    for name, door in doors.items():
        where = {"device_id": name, **node.where}
        identity = provision(name, door, **where)
        assert identity == provision(name, door, **where)
        assert (identity.device_id, identity.renew_at > datetime.now(timezone.utc)) == (name, True)
        with Client(name) as client:
            client.wait_connected(PATIENCE)


def test_each_cause_has_its_exception(node, name, token):
    with pytest.raises(umbel_edge.NotProvisionedError):
        Client("empty").start()
    with pytest.raises(umbel_edge.RefusedError) as refused:
        provision("device", Door.token("wrong"), device_id=name, **node.where)
    assert (refused.value.status, refused.value.is_transient) == (401, False)
    with closing(Line(node.api)) as line:
        line.cut()
        with pytest.raises(ConnectionError):
            provision("device", Door.token(token), device_id=name, server=f"https://{line.address}", ca=node.ca)

    Path("secret").write_text("sesame\n")
    provision("locked", Door.token(token), device_id=name, secret=Secret.file("secret"), **node.where)
    with pytest.raises(umbel_edge.PassphraseError):
        Client("locked").start()
    with pytest.raises(ValueError, match="linger"):
        Client("locked", linger=-1).start()
    with Client("locked", secret=Secret.command("cat", Path("secret"))) as client:
        client.wait_connected(PATIENCE)
    with pytest.raises(umbel_edge.NotConnectedError):
        client.shadow()

    by_token = {"server": node.url, "device_id": name, "token": token, "use_mqtt": False}
    with Client("plain", **by_token) as client:
        with pytest.raises(umbel_edge.InUseError):
            Client("plain", **by_token).start()
        with pytest.raises(umbel_edge.NotConnectedError, match="no MQTT"):
            client.wait_connected(None)


def test_a_device_sends_data_updates_its_shadow_and_renews_its_certificate(node, name, folder):
    client = Client(folder)
    client.on_delta(lambda delta: client.report(delta, shadow="light"), shadow="light")
    with client:
        event_id = client.send_event({"kind": "opened"})
        client.send_telemetry({"celsius": np.float64(21.5)})
        client.report({"door": "open"})
        client.flush(PATIENCE)
        assert [event["id"] for event in node.events(name)] == [event_id]
        eventually("the metric comes", lambda: "21.5" in str(node.call("GET", f"/devices/{name}/metrics")))
        assert client.shadow()["state"] == {"reported": {"door": "open"}}

        client.update_shadow({"desired": {"level": 3}}, name="light")
        eventually("it follows", lambda: client.shadow("light")["state"].get("reported") == {"level": 3})
        client.delete_shadow()
        assert client.shadow() is None
        assert client.request("POST", f"/api/v1/devices/{client.device_id}/heartbeat", {}).json()["ack"]

        before = (folder / "certs/device.pem").read_text()
        assert client.renew().device_id == name
        assert (folder / "certs/device.pem").read_text() != before
        assert client.status().details["device_id"] == name
        assert client.queue.stats().delivered >= 3
    assert name in str(Status.read(folder))
    Queue(folder / "data/pending_events.db").send_event({})
    assert Status.read(folder).details["queue"]["items"] == len(client.queue) >= 1


def test_an_unhealthy_configuration_is_rolled_back(node, name, folder):
    client = Client(folder, healthy_for=0, confirm_within=PATIENCE)
    applied = []

    @client.on_configuration
    def apply(configuration):
        applied.append(configuration.version)
        _ = 1 / configuration.body.get("interval", 1)

    client.health_check(lambda: np.True_)
    versions = {"v1.0": {"interval": 30}}
    node.apply("configuration", name, {"type": name, "versions": versions})
    with client:
        eventually("it runs v1.0", lambda: node.call("GET", f"/devices/{name}").get("configuration") == "v1.0")
        node.apply("configuration", name, {"type": name, "versions": versions | {"v1.1": {"interval": 0}}})
        eventually("it goes back", lambda: applied[-2:] == ["v1.1", "v1.0"])
        eventually("it says why", lambda: "ZeroDivisionError" in str(client.status()))
        assert client.configuration().body["interval"] == 30


def test_every_handler_outcome_completes_the_execution_and_the_next_one_runs(node, name, folder):
    client = Client(folder)
    actions = {
        "raise": (lambda: 1 / 0, "ZeroDivisionError"),
        "exit": (sys.exit, "SystemExit"),
        "odd": (lambda: 7, "not int"),
        "busy": (lambda: Outcome.rejected("it records"), "it records"),
        "measure": (lambda: {"celsius": np.float32(21.5)}, "21.5"),
    }
    client.on_command(lambda execution: actions[execution.document["command"]][0]())
    client.on_job(lambda job: client.stop() if job.document == {"then": "stop"} else 1 / 0)
    with client:
        statuses = []
        for action, (_, words) in actions.items():
            command(node, name, action)
            told = finished(node, name, action)
            assert words in str(told)
            statuses.append(told["status"])
        assert statuses == ["failed", "failed", "failed", "rejected", "succeeded"]

        node.apply(
            "rollout", name, {"targets": {"query": f"id:{name}"}, "action": {"job": {"document": {"then": "stop"}}}}
        )
        assert client.wait(PATIENCE)


def test_exit_during_a_handler_is_clean_and_the_next_start_reports_the_outcome(node, name, folder):
    source = """
        import sys, threading
        from umbel_edge import Client
        client, began = Client(sys.argv[1]), threading.Event()

        @client.on_command
        def spin(_):
            began.set()
            while True:
                client.status()

        client.start()
        began.wait()
    """
    with Program(source, folder) as program:
        command(node, name, "reboot")
        assert program.ended() == (0, "")
    client = Client(folder)
    client.on_command(lambda _: Outcome.failed("it ran twice"))
    client.on_interrupted(lambda execution: Outcome.succeeded(after=execution.kind))
    with client:
        assert finished(node, name, "reboot")["status"] == "succeeded"


@pytest.mark.parametrize("call", ["flush(None)", "request('GET', '/')"])
def test_waits_are_interruptible_by_ctrl_c_and_release_the_gil(call):
    source = f"""
        import sys, threading
        from umbel_edge import Client
        client = Client("device", server=sys.argv[1], device_id="door", token="key", use_mqtt=False, timeout=3600)
        client.start()
        client.send_event({{}})
        threading.Timer(0.2, print, ["another thread runs"]).start()
        client.{call}
    """
    with socket.create_server(("127.0.0.1", 0)) as silent:
        with Program(source, f"http://127.0.0.1:{silent.getsockname()[1]}") as program:
            assert program.line() == "another thread runs"
            program.process.send_signal(signal.SIGINT)
            code, errors = program.ended()
        assert (code, errors.splitlines()[-1]) == (-signal.SIGINT, "KeyboardInterrupt")


def test_a_client_logs_and_leaves_no_thread(folder, caplog):
    caplog.set_level("INFO", "umbel_edge")
    before = set(threading.enumerate())
    client = Client(folder)
    for _ in range(2):
        with client:
            client.wait_connected(PATIENCE)
    eventually("it is logged", lambda: "connected device=" in caplog.text)
    eventually("its threads end", lambda: set(threading.enumerate()) <= before)
