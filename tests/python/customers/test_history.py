"""What a customer reads of the past, and how history names people."""

import json
import time

import pytest
from clients import Mqtt
from common import eventually
from vendor import PASSWORD, shadow, telemetry, unique


def flows(api, device, **query):
    points = api.get(f"devices/{device}/history", metric="flow", **{"from": "-1h", "step": "raw"} | query)["points"]
    return [point.get("value", point.get("max")) for point in points]


def authors(api, device):
    return [version["author"] for version in api.items(f"devices/{device}/shadows/$classic/versions")]


def live(vendor, device, client, name, flow):
    """Leaves a sample, a state, a shadow version, an event and a command."""
    client.publish(telemetry(device), {"flow": flow, "fault": name, f"{name}_only": 1})
    vendor.staff.desire(device, mode=name)
    attachment = {"name": "note", "content_type": "text/plain", "base64": "b3Blbg=="}
    event = {"id": name, "kind": "opened", "attachments": [attachment]}
    vendor.staff.call("POST", f"devices/{device}/events", {"events": [event]})
    vendor.staff.call("POST", f"devices/{device}/commands", {"name": "defrost", "id": name})
    eventually("the sample", lambda: flow in flows(vendor.staff, device))
    eventually("the state", lambda: name in json.dumps(vendor.staff.get(f"devices/{device}/states")))


@pytest.mark.parametrize("way", ["sale", "invitation", "buy-back", "tag"])
def test_history_starts_when_the_device_enters_the_scope(vendor, anna, ben, device, way):
    client, path = vendor.connect_device(device), f"devices/{device}"
    reader = anna if way == "buy-back" else ben
    if way == "tag":
        reader = vendor.customer(role=vendor.role(devices="tags.tenant:${umbel:Subject}"))
    if way == "buy-back":
        vendor.transfer(device, ben)
    live(vendor, device, client, "earlier", 99)
    live(vendor, device, client, "handover", 98)
    measured_at = round(time.time() * 1000) - 1

    if way == "tag":
        vendor.staff.call("PATCH", path, {"tags": {"tenant": reader.id}})
    elif way == "invitation":
        anna.share(device, reader, "control")
    else:
        vendor.transfer(device, reader)
    assert reader.get(f"{path}/shadows/$classic")["desired"] == {"mode": "handover"}
    assert reader.get(path)["states"]["fault"]["value"] == "handover"

    # The device was offline, and sends what it has buffered.
    client.publish(telemetry(device), {"flow": 97, "fault": "earlier-late", "timestamp": measured_at - 1})
    client.publish(telemetry(device), {"fault": "handover", "timestamp": measured_at})
    vendor.staff.call("POST", f"{path}/events", {"events": [{"id": "earlier-late", "kind": "x", "at": measured_at}]})
    live(vendor, device, client, "later", 1)
    vendor.staff.call("PATCH", path, {"tags": {"unrelated": "edit"}})
    eventually("the late sample", lambda: 97 in flows(vendor.staff, device))

    assert flows(reader, device) == [1]
    for step in ("auto", "1m", "1h", "1d"):
        assert set(flows(reader, device, step=step, **{"from": "-3d" if step == "1d" else "-2h"})) <= {1}, step
    assert flows(reader, device, to=measured_at + 1) == []
    assert [item["max"] for item in reader.items(f"{path}/history/metrics") if item["name"] == "flow"] == [1]
    for route in (
        "states",
        "events",
        "commands",
        "shadows/$classic/versions",
        "history/metrics",
    ):
        text = json.dumps(reader.get(f"{path}/{route}"))
        assert "later" in text, route
        assert "earlier" not in text, route
    for route in ("events/earlier", "events/earlier-late", "events/earlier/attachments/note", "commands/earlier"):
        assert reader.status("GET", f"{path}/{route}") == 404, route
    assert reader.status("POST", f"{path}/commands/earlier/cancel", {}) == 404
    assert reader.status("GET", f"{path}/events?order=arrival") == 400
    assert reader.get(f"{path}/events", limit=1, to=measured_at + 1) == {"items": [], "next": None}
    for version in (1, 2):
        assert reader.status("POST", f"{path}/shadows/$classic/undo", {"version": version}) in (404, 409, 410)


def test_a_buyer_cannot_read_a_command_of_the_seller_by_repeating_its_id(vendor, anna, ben, device):
    command = {"name": "defrost", "id": "first"}
    anna.call("POST", f"devices/{device}/commands", command)
    vendor.transfer(device, ben)
    assert ben.status("POST", f"devices/{device}/commands", command) == 409


def test_an_event_stream_replays_nothing(vendor, anna, ben, device):
    anna.desire(device, mode="earlier")
    vendor.transfer(device, ben)
    streams = [ben.stream(query=query, headers={"Last-Event-ID": "0"}) for query in ("", "?resume=true")]

    vendor.staff.desire(device, "later", on=True)
    for stream in streams:
        earlier = stream.until("later")
        assert earlier.startswith("lagged")
        assert "earlier" not in earlier


def test_a_shadow_version_names_the_customer_to_those_who_know_them(vendor, anna, ben, device):
    anna.share(device, ben, "control")
    vendor.staff.desire(device, setpoint=19)
    anna.desire(device, setpoint=20)
    app = ben.connect("admin").subscribe(shadow(device, "update/accepted"))
    app.publish(shadow(device, "update"), {"state": {"desired": {"setpoint": 21}}})
    app.receive(shadow(device, "update/accepted"))

    by_anna, by_ben = ({"kind": "customer", "name": person.id} for person in (anna, ben))
    assert authors(vendor.staff, device)[:2] == [by_ben, by_anna]
    assert [author["name"] for author in authors(anna, device)] == [ben.id, anna.id, ""]
    assert [author["name"] for author in authors(ben, device)] == [ben.id, "", ""]


@pytest.mark.parametrize(("by_device", "expected"), [({"setpoint": 30}, 22), (None, 21)])
def test_an_undo_skips_a_change_of_the_device_only_if_it_clears_values(vendor, anna, device, by_device, expected):
    anna.desire(device, setpoint=21)
    anna.desire(device, setpoint=22)
    client = vendor.connect_device(device).subscribe(shadow(device, "update/accepted"))
    client.publish(shadow(device, "update"), {"state": {"desired": by_device}})
    client.receive(shadow(device, "update/accepted"))

    vendor.staff.call("POST", f"devices/{device}/shadows/$classic/undo", {})
    assert anna.get(f"devices/{device}/shadows/$classic")["desired"] == {"setpoint": expected}


def test_the_version_of_another_app_keeps_its_client_id_and_gains_its_principal(vendor, anna, device):
    name = unique("service")
    statement = {"Effect": "Allow", "Action": "iot:*", "Resource": "*"}
    vendor.put(f"policies/{name}", Version="2012-10-17", Statement=[statement])
    vendor.put(f"roles/{name}", rights=[], policy=name)
    vendor.put(f"users/{name}", roles=[name], password=PASSWORD)

    app = vendor.keep(Mqtt(vendor.app_node, "passwords", "chosen.id", (name, PASSWORD)))
    app.subscribe(shadow(device, "update/accepted"))
    app.publish(shadow(device, "update"), {"state": {"desired": {"setpoint": 21}}})
    app.receive(shadow(device, "update/accepted"))

    (author,) = authors(vendor.staff, device)
    assert name in author.pop("principal")
    assert author == {"kind": "app", "name": "chosen.id"}
    assert authors(anna, device) == [{"kind": "app", "name": ""}]


def test_a_customer_sees_only_the_status_of_a_command_of_staff(vendor, anna, device):
    path = f"devices/{device}/commands"
    client = vendor.connect_device(device)
    for name in ("password", "lock"):
        vendor.staff.call("POST", path, {"name": name, "id": name})
    response = {"status": "SUCCEEDED", "result": {"password": {"s": "secret"}}}
    client.publish(f"$aws/commands/things/{device}/executions/password/response/json", response)
    eventually("the result", lambda: "secret" in json.dumps(vendor.staff.get(path)))

    assert anna.get(f"{path}/password")["status"] == "succeeded"
    assert "secret" not in json.dumps([anna.get(path), anna.get(f"{path}/password")])
    assert anna.status("POST", f"{path}/lock/cancel", {}) == 403


def canceled(api, device):
    return {item["id"] for item in api.items(f"devices/{device}/commands") if item["status"] == "canceled"}


@pytest.mark.parametrize("way", ["sale", "tag"])
def test_a_sale_cancels_the_open_commands_of_the_seller(vendor, anna, ben, device, way):
    path = f"devices/{device}/commands"
    if way == "tag":
        role = vendor.role(devices="tags.tenant:${umbel:Subject}")
        anna, ben = vendor.customer(role=role), vendor.customer(role=role)
        vendor.staff.call("PATCH", f"devices/{device}", {"tags": {"tenant": anna.id}})
    for number in range(3):
        anna.call("POST", path, {"name": "unlock", "id": f"seller-{number}", "expires": "7d"})
    vendor.staff.call("POST", path, {"name": "update", "id": "staff"})
    assert not canceled(vendor.staff, device)

    if way == "tag":
        vendor.staff.call("PATCH", f"devices/{device}", {"tags": {"tenant": ben.id}})
    else:
        vendor.transfer(device, ben)
    eventually("the cancellations", lambda: canceled(vendor.staff, device) == {"seller-0", "seller-1", "seller-2"})
    assert ben.get(path, limit=1) == {"items": []}


def test_a_guest_who_loses_control_keeps_no_open_command(vendor, anna, ben, device):
    path = f"devices/{device}/commands"
    anna.share(device, ben, "control")
    ben.call("POST", path, {"name": "unlock", "id": "guest", "expires": "7d"})

    anna.share(device, ben, "view")
    assert vendor.staff.get(f"{path}/guest")["status"] == "canceled"


def test_a_desired_value_of_a_customer_reaches_a_profile_device_as_a_command(vendor, anna):
    name = unique("valve")
    command = {"topic": f"{name}/{{device}}", "desired": True, "parameters": {"mode": {"values": ["on", "off"]}}}
    vendor.put(f"profiles/{name}", commands={"mode": command | {"payload": {"mode": "{mode}"}}})
    device = vendor.device(anna, attributes={"profile": name})
    vendor.connect_device(device)
    backend = vendor.connect_backend().subscribe(f"{name}/#")

    anna.desire(device, mode="off")
    backend.receive(f"{name}/{device}", "off")
    assert len(anna.items(f"devices/{device}/commands")) == 1


@pytest.mark.parametrize("values", [{"flow": 99}, {"place": "home"}])
def test_a_buyer_gets_no_live_telemetry_that_the_device_buffered_for_the_seller(vendor, ben, device, values):
    measured_at = round(time.time() * 1000) - 1
    vendor.transfer(device, ben)
    app = ben.connect().subscribe(telemetry("+"))

    client = vendor.connect_device(device)
    client.publish(telemetry(device), [values | {"for": "seller", "timestamp": measured_at}, {"flow": 1}])
    client.publish(telemetry(device), {"for": "buyer", "flow": 2, "timestamp": round(time.time() * 1000) + 1})
    app.receive(telemetry(device), "buyer")
    assert not app.has_seen("seller")


def test_a_buyer_gets_no_retained_message_of_the_seller(vendor, ben, device):
    vendor.connect_device(device).publish(telemetry(device), {"for": "seller"}, retain=True)
    vendor.transfer(device, ben)

    app = ben.with_spare().connect().subscribe(telemetry("+"))
    vendor.flush(app)
    assert not app.has_seen("seller")
