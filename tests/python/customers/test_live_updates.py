"""Open connections, sessions and event streams."""

import json
import time

import pytest
from clients import NOT_AUTHORIZED, QUOTA_EXCEEDED
from common import eventually
from vendor import REVOCATION_SECONDS, shadow, telemetry, unique

WILDCARDS = [telemetry("+"), shadow("+", "update/accepted"), "$aws/events/presence/+/+"]


def connect_in_every_way(customer):
    ways = [(listener, version) for listener in ("tls", "wss") for version in (4, 5)]
    return [
        customer.connect(f"{listener}{version}", listener, version=version).subscribe(*WILDCARDS)
        for listener, version in ways
    ]


def test_wildcards_follow_a_claim_and_a_release_on_another_node(vendor, anna, ben):
    device = vendor.device()
    code = vendor.label(device)
    sellers, buyers = (connect_in_every_way(person.with_spare()) for person in (anna, ben))
    seller_stream, buyer_stream = anna.stream(), ben.stream()
    anna.node = ben.node = vendor.nodes[0]

    anna.claim(device, code)
    time.sleep(REVOCATION_SECONDS)
    client = vendor.connect_device(device)
    client.publish(telemetry(device), {"for": "seller"})
    vendor.staff.desire(device, "seller", on=True)
    anna.desire(device, mode="seller")
    for app in sellers:
        app.receive(f"$aws/events/presence/connected/{device}")
        app.receive(telemetry(device), "seller")
        app.receive(shadow(device, "update/accepted"), "seller")
    assert seller_stream.until("seller").startswith("lagged")

    anna.release(device)
    ben.claim(device, code)
    time.sleep(REVOCATION_SECONDS)
    client.publish(telemetry(device), {"for": "buyer"})
    vendor.staff.desire(device, "buyer", on=True)
    ben.desire(device, mode="buyer")
    client.close()
    for app in buyers:
        app.receive(telemetry(device), "buyer")
        app.receive(shadow(device, "update/accepted"), "buyer")
        app.receive(f"$aws/events/presence/disconnected/{device}")
    assert "seller" not in buyer_stream.until("buyer")

    vendor.flush(*sellers, *buyers)
    vendor.staff.desire(anna.spare, "flush", on=True)
    assert "buyer" not in seller_stream.until("flush")
    assert not any(app.has_seen("buyer") or app.has_seen("disconnected") for app in sellers)
    assert not any(app.has_seen("seller") for app in buyers)
    assert sellers[1].try_publish(shadow(device, "get"), {}) == NOT_AUTHORIZED


def test_an_open_connection_follows_the_access_of_a_guest(vendor, anna, ben, device):
    anna.share(device, ben.with_spare(), "control")
    app = ben.connect(node=vendor.nodes[0]).subscribe(telemetry(device), telemetry(ben.spare))
    update = (shadow(device, "update"), {"state": {"desired": {"setpoint": 30}}})
    app.publish(*update)

    anna.share(device, ben, "view")
    eventually("the loss of control", lambda: app.try_publish(*update) == NOT_AUTHORIZED)
    app.publish(shadow(device, "get"), {})

    anna.call("DELETE", f"devices/{device}/guests/{ben.id}")
    eventually("the removal", lambda: app.try_publish(shadow(device, "get"), {}) == NOT_AUTHORIZED)
    vendor.connect_backend().publish(telemetry(device), {"for": "owner"})
    vendor.flush(app)
    assert not app.has_seen("owner")


def test_an_open_connection_follows_a_tag(vendor):
    tenant = vendor.customer(role=vendor.role(devices="tags.tenant:${umbel:Subject}"))
    device = vendor.device()
    app, backend = tenant.connect().subscribe(telemetry("+")), vendor.connect_backend()

    vendor.staff.call("PATCH", f"devices/{device}", {"tags": {"tenant": tenant.id}})
    eventually("a message", lambda: backend.publish(telemetry(device), {}) or app.has_seen(device))
    vendor.staff.call("PATCH", f"devices/{device}", {"tags": {"tenant": None}})
    eventually("the loss of access", lambda: app.try_publish(shadow(device, "get"), {}) == NOT_AUTHORIZED)


def test_removing_a_filter_keeps_an_overlapping_one(vendor, anna, device):
    app = anna.with_spare().connect().subscribe("#", telemetry(device), telemetry(anna.spare))
    backend = vendor.connect_backend()

    app.unsubscribe("#")
    backend.publish(telemetry(device), "kept")
    app.receive(telemetry(device), "kept")
    app.unsubscribe(telemetry(device))
    backend.publish(telemetry(device), "removed")
    vendor.flush(app)
    assert not app.has_seen("removed")


def test_a_retained_message_reaches_only_the_current_customers(vendor, anna, ben, device):
    vendor.transfer(device, ben)
    client = vendor.connect_device(device)
    client.publish(f"umbel/devices/{device}/other", "internal", retain=True)
    client.publish(telemetry(device), {"for": "buyer"}, retain=True)

    seller, buyer = (person.with_spare().connect() for person in (anna, ben))
    eventually("the retained message", lambda: buyer.subscribe("#").has_seen("buyer"))
    seller.subscribe("#")
    vendor.flush(seller, buyer)
    assert not seller.has_seen(device)
    assert not buyer.has_seen("internal")


@pytest.mark.parametrize("version", [4, 5])
def test_a_session_queues_messages_and_resumes_on_another_node(vendor, anna, device, version):
    anna.connect(persistent=True, version=version).subscribe(telemetry("+")).close()
    vendor.connect_device(device).publish(telemetry(device), {"flow": 1})

    app = anna.connect(persistent=True, version=version, node=vendor.nodes[0])
    assert app.session_present
    app.receive(telemetry(device))


@pytest.mark.parametrize("buys_back", [False, True])
def test_a_session_delivers_nothing_that_was_queued_for_another_owner(vendor, anna, ben, device, buys_back):
    anna.with_spare().connect(persistent=True).subscribe(telemetry("+")).close()
    vendor.transfer(device, ben)
    buyer = ben.connect().subscribe(telemetry("+"))
    vendor.connect_device(device).publish(telemetry(device), {"for": "buyer"})
    buyer.receive(telemetry(device))
    if buys_back:
        vendor.transfer(device, anna)

    app = anna.connect(persistent=True)
    assert app.session_present != buys_back
    if buys_back:
        app.subscribe(telemetry("+"))
    vendor.flush(app)
    assert not app.has_seen("buyer")


def test_an_app_changes_only_desired(vendor, anna, device):
    vendor.staff.call("PATCH", f"devices/{device}/shadows/$classic", {"reported": {"flow": 1}})
    app = anna.connect().subscribe(shadow("+", "#"))

    for reported in ({"flow": 2}, None):
        assert anna.status("PATCH", f"devices/{device}/shadows/$classic", {"reported": reported}) == 403
    for state in ({"reported": {"flow": 2}}, {"reported": None}, {"desired": {"on": 1}, "reported": {"flow": 2}}, None):
        app.try_publish(shadow(device, "update"), {"state": state})
        assert json.loads(app.receive(shadow(device, "update/rejected")))["code"] == 403, state
    stored = vendor.staff.get(f"devices/{device}/shadows/$classic")
    assert (stored["desired"], stored["reported"]) == ({}, {"flow": 1})


def test_a_forged_report_reaches_no_subscriber_of_the_request_topic(vendor, anna, device):
    topic, app = shadow(device, "update"), anna.connect()
    backend = vendor.connect_backend(vendor.app_node).subscribe(topic)

    app.try_publish(topic, {"state": {"reported": {"forged": 1}}})
    vendor.connect_backend(vendor.app_node).publish(topic, {"state": {"desired": {"flush": 1}}})
    backend.receive(topic, "flush")
    assert not backend.has_seen("forged")


def test_the_configuration_shadow_is_hidden(vendor, anna, device):
    app, stream = anna.connect().subscribe(shadow("+", "#")), anna.stream()
    vendor.staff.desire(device, "config", wifi="secret")
    vendor.staff.desire(device, "schedule", on=True)

    path = f"devices/{device}/shadows/config"
    assert {anna.status("GET", path + route) for route in ("", "/versions", "/contract")} == {403}
    assert anna.status("GET", f"devices/{device}/shadows/%63onfig") == 403
    assert anna.status("PATCH", path, {"desired": {"wifi": "own"}}) == anna.status("POST", f"{path}/undo", {}) == 403
    for verb in ("get", "update"):
        assert app.try_publish(shadow(device, f"name/config/{verb}"), {}) == NOT_AUTHORIZED

    app.receive(shadow(device, "name/schedule/update/accepted"))
    assert not app.has_seen("config")
    assert "config" not in stream.until("schedule")
    assert anna.items(f"devices/{device}/shadows") == ["schedule"]


def test_a_buyer_sees_no_address_that_the_device_registered_for_the_seller(vendor, ben, device):
    path = f"devices/{device}/shadows/registration"
    vendor.staff.call("PATCH", path, {"reported": {"network": {"ssid": "anna-home"}}})
    eventually("the inventory", lambda: "anna-home" in str(vendor.staff.get(f"devices/{device}")))
    vendor.transfer(device, ben)

    assert ben.status("GET", path) == 403
    assert "anna-home" not in str([ben.get(f"devices/{device}"), ben.get("devices")])
    assert ben.connect().try_publish(shadow(device, "name/registration/get"), {}) == NOT_AUTHORIZED


def test_an_event_stream_shows_no_data_of_the_vendor(vendor, anna, ben, device):
    anna.share(device, ben, "view")
    stream = ben.stream()
    vendor.staff.call("PATCH", f"devices/{device}", {"tags": {"internal": "1"}, "attributes": {"internal": "1"}})
    anna.desire(device, setpoint=20)
    anna.call("POST", f"devices/{device}/commands", {"name": "defrost"})
    vendor.connect_device(device)
    vendor.staff.desire(device, "flush", on=True)

    events = stream.until("flush")
    assert device in events
    assert [hidden for hidden in ("internal", anna.id, "127.0.0.1") if hidden in events] == []


def test_an_app_cannot_set_a_will_or_retain_a_request(anna, device):
    assert anna.connect(will=shadow(device, "update")).code == NOT_AUTHORIZED
    assert anna.connect().try_publish(shadow(device, "get"), {}, retain=True) >= 0x80


def test_client_ids_are_private_to_each_customer(vendor, anna, ben, device):
    client = vendor.connect_device(device)
    first = anna.connect("phone", persistent=True).subscribe(telemetry("+"))
    others = [ben.connect(name, persistent=True) for name in ("phone", device)]
    assert [(app.code, app.session_present) for app in others] == [(0, False)] * 2

    client.publish(telemetry(device), {"flow": 1})
    first.receive(telemetry(device))
    assert anna.connect("phone", persistent=True).session_present
    first.wait_until_closed()


def test_a_node_holds_more_than_128_event_streams(vendor):
    people = [vendor.customer().with_spare() for _ in range(5)]
    streams = [(person, person.stream()) for person in people for _ in range(27)]
    assert {stream.status for _, stream in streams} == {200}

    for person in people:
        vendor.staff.desire(person.spare, "update", on=True)
    for _, stream in streams:
        stream.until("update")


def test_the_streams_of_one_customer_leave_room_for_others(anna, ben):
    streams = [anna.stream() for _ in range(33)]
    assert [stream.status for stream in streams] == [200] * 32 + [429]
    assert ben.stream().status == 200

    streams[0].close()
    eventually("a free slot", lambda: anna.stream().status == 200)


def test_the_connections_of_one_customer_leave_room_for_others(anna, ben):
    assert [anna.connect(f"app{number}", "tls").code for number in range(33)] == [0] * 32 + [QUOTA_EXCEEDED]
    assert anna.connect("app0").code == ben.connect().code == 0


def test_live_updates_cover_at_most_1000_devices(standalone):
    standalone.start()
    standalone.role("customer", devices="tags.tenant:${umbel:Subject}")
    anna = standalone.customer()
    for _ in range(1000):
        standalone.device(tags={"tenant": anna.id})
    app, stream = anna.connect(), anna.stream()
    assert (app.code, stream.status) == (0, 200)

    last = standalone.device(tags={"tenant": anna.id})
    app.wait_until_closed()
    stream.wait_until_closed()
    eventually("the rejection", lambda: anna.stream().status == 403)
    assert anna.connect().code != 0
    assert anna.status("GET", f"devices/{last}") == 200


def test_a_connection_has_at_most_500_filters(anna):
    app = anna.connect()
    for batch in range(10):
        app.subscribe(*(shadow("+", f"name/n{batch}-{number}/get/accepted") for number in range(50)))
    assert app.try_subscribe(telemetry("+")) == [QUOTA_EXCEEDED]


def test_a_customer_starts_at_most_20_persistent_sessions_a_day(anna):
    codes = [anna.connect(f"random{number}", "tls", persistent=True).code for number in range(21)]
    assert codes == [0] * 20 + [NOT_AUTHORIZED]
    assert anna.connect("random0", persistent=True).code == anna.connect("clean").code == 0


def test_a_customer_creates_only_declared_shadows_and_cannot_refresh_a_report(vendor, anna):
    kind = unique("pump")
    vendor.put(f"types/{kind}", shadows={"schedule": {"desired": {"type": "object"}}})
    device = vendor.device(anna, type=kind)
    anna.desire(device, "schedule", on=True)
    assert anna.status("PATCH", f"devices/{device}/shadows/junk", {"desired": {"on": True}}) == 403

    path, report = f"devices/{device}/shadows/$classic", {"reported": {"locked": True}}
    vendor.staff.call("PATCH", path, report)
    # The timestamps of a shadow count seconds.
    eventually("the rejection", lambda: anna.status("PATCH", path, report) == 403)
