"""Every kind of topic in the manual, as the owner, both kinds of guest, the former owner and a stranger."""

import json
import re
from pathlib import Path

import pytest
import tomllib
from clients import NOT_AUTHORIZED, Mqtt
from common import eventually
from household import NOBODY, READERS, WRITERS, Household
from vendor import PASSWORD, shadow, telemetry, unique

MANUAL = tomllib.loads((Path(__file__).parents[3] / ".ci/manual/topics.toml").read_text())
ROWS = [row for section in MANUAL["section"] for row in section["rows"]]
SHADOW = "$aws/things/ID/shadow"
# The people who receive a topic, and those who can publish to it.
OPEN = {
    "umbel/devices/ID/telemetry": (READERS, NOBODY),
    "$aws/events/presence/connected/ID": (READERS, NOBODY),
    "$aws/events/presence/disconnected/ID": (READERS, NOBODY),
    f"{SHADOW}/update": (NOBODY, WRITERS),
    f"{SHADOW}/update/accepted": (READERS, NOBODY),
    f"{SHADOW}/update/rejected": (READERS, NOBODY),
    f"{SHADOW}/update/delta": (READERS, NOBODY),
    f"{SHADOW}/update/documents": (READERS, NOBODY),
    f"{SHADOW}/get": (NOBODY, READERS),
    f"{SHADOW}/get/accepted": (READERS, NOBODY),
    f"{SHADOW}/get/rejected": (READERS, NOBODY),
    f"{SHADOW}/delete/accepted": (READERS, NOBODY),
    f"{SHADOW}/delete/rejected": (READERS, NOBODY),
    f"{SHADOW}/name/NAME/get": (NOBODY, READERS),
}
# The test causes a real message on each of these.
CLOSED_WITH_TRAFFIC = """
umbel/devices/ID/TOPIC
$aws/things/ID/shadow/name/config/update/delta
$aws/commands/things/ID/executions/EXECUTION/request/json
$aws/commands/things/ID/executions/EXECUTION/request
$aws/commands/things/ID/executions/EXECUTION/response/accepted/json
$aws/commands/things/ID/executions/EXECUTION/response/rejected/json
$aws/things/ID/shadow/delete
$aws/things/ID/shadow/name/registration/update
$aws/commands/things/ID/executions/EXECUTION/response/json
$aws/things/ID/jobs/get
$aws/things/ID/jobs/start-next
$aws/things/ID/jobs/JOB/get
$aws/things/ID/jobs/JOB/update
$aws/things/ID/jobs/JOB/namespace-NAME/get
$aws/things/ID/jobs/JOB/namespace-NAME/update
$aws/things/ID/streams/ARTIFACT/describe/FORMAT
$aws/things/ID/streams/ARTIFACT/get/FORMAT
$aws/things/ID/jobs/notify
$aws/things/ID/jobs/notify-next
$aws/events/subscriptions/subscribed/ID
$aws/events/subscriptions/unsubscribed/ID
$aws/events/commandExecution/COMMAND/STATUS
$aws/events/thing/ID/OPERATION
$aws/events/thingType/TYPE/OPERATION
$aws/events/thingGroup/GROUP/OPERATION
$aws/events/thingTypeAssociation/thing/ID/thingType/TYPE/OPERATION
$aws/events/thingGroupMembership/thingGroup/GROUP/thing/ID/OPERATION
$aws/events/thingGroupHierarchy/thingGroup/PARENT/childThingGroup/GROUP/OPERATION
$aws/events/job/JOB/OPERATION
$aws/events/jobExecution/JOB/STATUS
$SYS/broker/STATISTIC
"""
# The node routes no such message, or it needs a long setup. The test checks the subscription and the publish.
CLOSED_WITHOUT_TRAFFIC = """
umbel/devices/ID/claim-code
$aws/rules/STREAM/TOPIC
$aws/commands/clients/ID/executions/EXECUTION/request/json
$aws/things/ID/jobs/notify-namespace-NAME
$aws/certificates/create/json
$aws/certificates/create-from-csr/json
$aws/provisioning-templates/TEMPLATE/provision/json
$aws/events/presence/connect_failed/ID
$aws/things/ID/streams/ARTIFACT/description/FORMAT
$aws/things/ID/streams/ARTIFACT/data/FORMAT
$aws/things/ID/streams/ARTIFACT/rejected/FORMAT
$aws/events/certificates/registered/CA
$aws/events/certificates/expiring/ID
$SYS/broker/connection/CLIENT/state
"""
TABLE = OPEN | dict.fromkeys((CLOSED_WITH_TRAFFIC + CLOSED_WITHOUT_TRAFFIC).split(), (NOBODY, NOBODY))
EVERYTHING = ["#", "$aws/#"]


def example(kind, device):
    values = {"ID": device, "CLIENT": "app", "FORMAT": "json", "STREAM": "telemetry", "EXECUTION": "current"}
    return re.sub(r"(?<![\w$])[A-Z]{2,}\b", lambda match: values.get(match[0], "other"), kind)


def kinds_in(messages, device):
    """Returns the kinds of the messages about this device, or about none."""
    values = {"ID": device, "STATISTIC": ".+", "TOPIC": "other"}
    topics = {topic for topic, _ in list(messages)}
    patterns = {
        kind: re.sub(r"(?<![\w$])[A-Z]{2,}\b", lambda match: values.get(match[0], "[^/]+"), kind.replace("$", r"\$"))
        for kind in TABLE
    }
    return {kind for kind, pattern in patterns.items() if any(re.fullmatch(pattern, topic) for topic in topics)}


def cause_traffic(vendor, household):
    staff, device = vendor.staff, household.device
    household.client.close()
    client = vendor.connect_device(device).subscribe(f"$aws/things/{device}/jobs/#")
    client.subscribe(f"$aws/commands/things/{device}/executions/+/request/#")
    client.subscribe(f"$aws/commands/things/{device}/executions/+/response/#", f"umbel/devices/{device}/other")
    client.unsubscribe(f"umbel/devices/{device}/other")
    client.publish(telemetry(device), {"flow": 1})
    client.publish(f"umbel/devices/{device}/other", "internal")
    for kind, publisher, _ in ROWS:
        if publisher == "Device" and kind not in OPEN:
            client.try_publish(example(kind, device), {})

    staff.desire(device, "config", wifi="internal-2")
    staff.desire(device, setpoint=26)
    for verb in ("update", "get", "delete", "delete", "get", "name/other/get"):
        client.publish(shadow(device, verb), {})

    binary = unique("command")
    vendor.put(f"commands/{binary}", payload_base64="AA==", content_type="application/octet-stream")
    staff.call("POST", f"devices/{device}/commands", {"name": binary})
    staff.call("POST", f"devices/{device}/commands", {"name": "defrost"})
    for execution in ("current", "missing"):
        client.publish(f"$aws/commands/things/{device}/executions/{execution}/response/json", {"status": "SUCCEEDED"})

    parent, group, new_type, job = unique("parent"), unique("group"), unique("type"), unique("job")
    vendor.put(f"groups/{parent}")
    vendor.put(f"groups/{group}", parent=parent)
    vendor.put(f"types/{new_type}")
    staff.call("PATCH", f"devices/{device}", {"type": new_type, "groups": [group]})
    vendor.put(f"rollouts/{job}", targets={"query": f"id:{device}"}, action={"job": {"document": {"step": 1}}})
    client.receive(f"$aws/things/{device}/jobs/notify-next")
    client.publish(f"$aws/things/{device}/jobs/{job}/update", {"status": "SUCCEEDED"})
    return client


def test_the_table_lists_every_kind_of_topic():
    assert {kind for kind, *_ in ROWS} == set(TABLE)


def test_a_topic_reaches_only_the_people_in_its_row(vendor):
    events = ["thing", "thing_type", "thing_group", "thing_type_association", "thing_group_membership"]
    vendor.put("settings/events", **dict.fromkeys([*events, "thing_group_hierarchy", "job", "job_execution"], True))
    household = Household(vendor)
    device = household.device
    witness = vendor.connect_backend(vendor.app_node).subscribe(*EVERYTHING, "$SYS/#")
    apps = {}
    for name, person in household.people.items():
        person.with_spare()
        apps[name, "wildcards"] = person.connect("wildcards").subscribe(*EVERYTHING)
        apps[name, "topics"] = app = person.connect("topics").subscribe(telemetry(person.spare))
        for kind, (receivers, _) in TABLE.items():
            # A subscription to any shadow topic succeeds, and the node checks each delivery.
            is_granted = name in receivers or (name in READERS and kind.startswith(SHADOW))
            assert app.try_subscribe(example(kind, device)) == [1 if is_granted else NOT_AUTHORIZED], (name, kind)

    client = cause_traffic(vendor, household)
    expected = {*OPEN, *CLOSED_WITH_TRAFFIC.split()}
    try:
        eventually("all traffic", lambda: expected <= kinds_in(witness.seen + client.seen, device))
    finally:
        assert expected - kinds_in(witness.seen + client.seen, device) == set()
    for (name, _), app in apps.items():
        allowed = {kind for kind, (receivers, _) in TABLE.items() if name in receivers}
        eventually(f"the messages of {name}", lambda a=app, k=allowed: k <= kinds_in(a.seen, device))
    vendor.flush(*apps.values())

    for (name, _), app in apps.items():
        assert kinds_in(app.seen, device) == {kind for kind, (receivers, _) in TABLE.items() if name in receivers}
        assert [hidden for hidden in household.hidden_from(name) if app.has_seen(hidden)] == [], (name, app.seen)


def test_only_the_people_in_its_row_publish_to_a_topic(vendor):
    household = Household(vendor)
    device = household.device
    vendor.staff.desire(device, "other", on=True)
    witness = vendor.connect_backend(vendor.app_node).subscribe(*EVERYTHING, "$SYS/broker/connection/#")

    for name, person in household.people.items():
        app = person.connect()
        for kind, (_, publishers) in TABLE.items():
            topic, marker = example(kind, device), f"{'allowed' if name in publishers else 'denied'}-{name}"
            section = "reported" if "registration" in kind else "desired"
            payload = {"clientToken": marker} | ({"state": {section: {name: 1}}} if "update" in kind else {})
            code = app.try_publish(topic, "1" if kind.startswith("$SYS") else payload)
            if name in publishers:
                witness.receive(f"{topic}/accepted", marker)
            elif kind.endswith("registration/update") and code < 0x80:
                assert json.loads(witness.receive(f"{topic}/rejected", marker))["code"] == 403
            else:
                assert code >= 0x80, (name, kind)

    stored = vendor.staff.get(f"devices/{device}/shadows/$classic")["desired"]
    assert stored.keys() & household.people.keys() == WRITERS
    assert [item for item in witness.seen if "denied" in item[1] and "/registration/" not in item[0]] == []


@pytest.mark.parametrize("topic_filter", ["$share/workers/umbel/devices/+/telemetry", "$SYS/#", "$aws/things/+/jobs/#"])
def test_a_filter_that_can_match_no_open_topic_is_rejected(anna, topic_filter):
    assert anna.connect().try_subscribe(topic_filter) == [NOT_AUTHORIZED]


def test_an_end_user_in_the_catalog_connects_with_a_password(vendor):
    user = vendor.customer("user").with_spare()
    vendor.put(f"users/{user.id}", roles=["customer"], password=PASSWORD)
    app = vendor.keep(Mqtt(vendor.app_node, "passwords", "app", (user.id, PASSWORD)))
    app.customer = user
    foreign = vendor.device()

    app.subscribe("#")
    assert app.try_publish(shadow(foreign, "get"), {}) == NOT_AUTHORIZED
    vendor.connect_backend().publish(telemetry(foreign), {})
    vendor.flush(app)
    assert not app.has_seen(foreign)
