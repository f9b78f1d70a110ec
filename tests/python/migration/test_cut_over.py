"""Moves untidy accounts. Runs before test_import.py, whose certificates without a source every import would list."""

import json
from types import SimpleNamespace

import pytest
import requests
from account import Account
from stand_ins import eventually, serve, statement

CONNECT, EVERYTHING = statement("Connect", "client/*"), statement("*", "*")
UNSUPPORTED = statement("*", "*", "Deny", StringEquals={"aws:SourceVpc": "a"})
FUNCTION = "arn:aws:lambda:eu-central-1:000000000001:function:store"


def subjects(summary, field="problems"):
    return {line.split(": ")[0] for line in summary[field]}


def webhook(node, name):
    """Returns an `http` action, and the bodies that it receives."""
    url, bodies = serve(lambda _: (200, {}))
    node.put(f"sinks/{name}", type="webhook", url=url, format="plain")
    return {"http": {"url": url}}, bodies


def republish(topic):
    return {"republish": {"topic": topic, "roleArn": "r"}}


def template(policy, **fields):
    certificate = {"CertificateId": {"Ref": "AWS::IoT::Certificate::Id"}}
    resources = {
        "thing": {"Type": "AWS::IoT::Thing", "Properties": {"ThingName": {"Ref": "Name"}}},
        "certificate": {"Type": "AWS::IoT::Certificate", "Properties": certificate},
        "policy": {"Type": "AWS::IoT::Policy", "Properties": {"PolicyName": policy}},
    }
    return {"templateBody": json.dumps({"Parameters": {"Name": {"Type": "String"}}, "Resources": resources}), **fields}


def state(node, thing):
    return json.load(node.boto("iot-data").get_thing_shadow(thingName=thing)["payload"])["state"]


def update(node, thing, **sections):
    node.boto("iot-data").update_thing_shadow(thingName=thing, payload=json.dumps({"state": sections}))


@pytest.fixture(scope="module")
def untidy(node):
    account = Account(node, 1)
    wide, device = account.policy("u-wide", EVERYTHING), account.device
    jobs = {"Effect": "Allow", "Action": "iotjobsdata:*", "Resource": "*"}
    others = {"Effect": "Allow", "Action": "iot:Publish", "NotResource": f"{account.arn}topic/u/secret"}
    shared = statement("Subscribe", "topicfilter/$share/workers/u/+")
    domain = statement("Connect", "client/*", StringEquals={"iot:DomainName": "iot.example.com"})
    fleet = SimpleNamespace(
        jobs=device("u-jobs", account.policy("u-jobs", CONNECT, jobs)),
        idle=device("u-idle", account.policy("u-idle", CONNECT, statement("Subscribe", "topic/u/orders"))),
        others=device("u-others", account.policy("u-others", CONNECT, others)),
        domain=device("u-domain", account.policy("u-domain", domain)),
        worker=account.certificate([], [account.policy("u-worker", CONNECT, shared)]),
        pump=account.certificate([], [account.policy("u-pump", statement("Connect", "client/u-pump"))]),
        meters=account.certificate([account.thing("u-meter-1"), account.thing("u-meter-2")], [wide]),
        old=device("u-rotated", wide),
        new=device("u-rotated", wide),
        expired=device("u-rotated", wide, days=-0.5),
        tracker=device("u-tracker", wide),
    )
    account.thing("u-pump")
    for number in range(1001):
        account.policy(f"u-own-{number}", CONNECT, statement("Publish", f"topic/u/own/{number}"))
        account.targets[f"u-own-{number}"] = [f"{account.arn}cert/{number}"]
    account.policy("u-quarantine", statement("*", "*", "Deny"))
    device(
        "u-inbox",
        account.policy("u-inbox", CONNECT, statement("Receive", "topic/in/${iot:Connection.Thing.ThingName}")),
    )
    body = json.loads(template({"Ref": "Policy"})["templateBody"])
    body["Parameters"]["Policy"] = {"Type": "String", "Default": "u-own-2"}
    account.templates["u-default"] = {"templateBody": json.dumps(body)}
    # Release 0.3 has copied this policy to the catalog.
    node.put("policies/u-own-1000", **account.policies["u-own-1000"])
    fleet.own = device("u-own", "u-own-1000")
    fleet.member = account.certificate([account.thing("u-member", [account.group("u-group", ["u-own-1"])])], [])
    account.shadow("u-tracker", 4, desired={"interval": 60})

    http, fleet.posts = webhook(node, "u-erp")
    url, fleet.calls = serve(lambda _: (202, {}))
    node.put("sinks/u-lambda", type="lambda", region=account.region, url=url, access_key_id="a", secret_access_key="b")
    account.events = ["THING"]
    account.rule("u_welcome", "SELECT thingName FROM '$aws/events/thing/u-new/created'", http)
    account.rule("u_lambda", "SELECT {'device': topic(3)} FROM 'u/call/+'", {"lambda": {"functionArn": FUNCTION}})
    lookup = "SELECT get_thing_shadow('u-tracker', '').state.desired.interval AS known FROM 'u/call/+'"
    account.rule("u_lake", lookup, {"firehose": {"deliveryStreamName": "l"}}, errorAction={"cloudwatchLogs": {}})
    accepted = "$aws/things/u-tracker/shadow/get/accepted"
    account.rule("u_trim", f"SELECT state.desired.interval AS cfg FROM '{accepted}'", republish("${topic()}/cfg"))
    account.rule("u_trimmed", f"SELECT * FROM '{accepted}/cfg'", http)
    summary = republish("$$aws/things/u-summary/shadow/update")
    account.rule("u_sum", "SELECT state FROM '$aws/things/+/shadow/name/u/update/accepted'", summary)

    options = ["--delete", "--ignore", "cluster/inline-policies"]
    fleet.summary = account.migrate(*options, "--map-action", "firehose=u-erp", "--drop-action", "cloudwatchLogs")
    return fleet


def test_untidy_policies_allow_what_they_allowed(node, untidy):
    assert not node.connect("u-jobs", untidy.jobs).may_subscribe("#")
    assert not node.connect("u-idle", untidy.idle).may_subscribe("u/orders")
    assert "inline policy u-idle" in subjects(untidy.summary, "warnings")
    assert node.connect("u-worker", untidy.worker).may_subscribe("$share/workers/u/+")
    assert node.connect("u-domain", untidy.domain).code == 0
    others = node.connect("u-others", untidy.others)
    assert [others.may_publish(topic) for topic in ["u/open", "u/secret"]] == [True, False]


def test_untidy_attachments_connect(node, untidy):
    for name, certificate in [("u-pump", untidy.pump), ("u-meter-1", untidy.meters), ("u-meter-2", untidy.meters)]:
        assert node.connect(name, certificate).code == 0
    for certificate in [untidy.old, untidy.new]:
        assert node.connect("u-rotated-jobs", certificate, persistent=True).code == 0
    main = node.connect("u-rotated", untidy.new)
    assert node.connect("", untidy.new).code == 0
    assert main.may_publish("u/alive")


def test_a_policy_per_device_stays_out_of_the_catalog(node, untidy):
    names = {item["name"] for item in node.api("GET", "policies?limit=1000")["items"]}
    assert {name for name in names if name.startswith("u-")} == {
        "u-wide",
        "u-own-1",
        "u-own-2",
        "u-quarantine",
    }
    assert any(name.startswith("downlink:") for name in names)
    assert "cluster inline-policies" in (node.folder / untidy.summary["warnings_file"]).read_text()
    own = node.connect("u-own", untidy.own)
    assert [own.may_publish(f"u/own/{number}") for number in [1000, 1]] == [True, False]
    assert node.connect("u-member", untidy.member).may_publish("u/own/1")


def test_rules_reach_their_consumers(node, untidy):
    tracker = node.connect("u-tracker", untidy.tracker)
    node.api("PUT", "devices/u-new", {})
    assert tracker.may_publish("u/call/7")
    assert tracker.may_publish("$aws/things/u-tracker/shadow/get")
    eventually(lambda: all(body in untidy.posts for body in [{"thingName": "u-new"}, {"known": 60}, {"cfg": 60}]))
    eventually(lambda: {"device": "7"} in untidy.calls)

    update(node, "u-summary", reported={"0": 1})
    for number in range(130):
        report = json.dumps({"state": {"reported": {number: 1}}}).encode()
        assert tracker.may_publish(f"$aws/things/u-sensor-{number}/shadow/name/u/update", report)
    eventually(lambda: len(state(node, "u-summary")["reported"]) == 130)


def test_the_dry_run_lists_everything_that_would_not_work(node):
    account = Account(node, 2)
    wide = account.policy("d-wide", EVERYTHING)
    account.device("d-expired", wide, days=-0.5)
    account.device("d-mute", account.policy("d-mute", statement("Publish", "topic/d")))
    rejected = account.device("d-vpc", wide, account.policy("d-vpc", UNSUPPORTED))
    account.device("d-hub", account.policy("d-hub", statement("Connect", f"client/{account.thing('d-leaf')}")))
    account.shadow(account.thing("d-large"), 1, reported={"log": "x" * 9000})
    account.forbidden.add(f"/things/{account.thing('d-forbidden')}/shadow")
    account.shadow(account.thing("d-readable"), 1, reported={"ok": True})
    account.templates["d-hook"] = template(wide, enabled=True, preProvisioningHook={"targetArn": FUNCTION})
    account.templates["d-orphan"] = template("d-missing")
    account.rule("d_queue", "SELECT * FROM 'd'", {"kinesis": {"streamName": "s"}})
    account.device("d-door-1", account.policy("d-doors", statement("Connect", "client/d-door-*")))
    account.thing("d-door-2")
    by_name = account.policy("d-named", statement("Connect", "client/${iot:Certificate.Subject.CommonName}"))
    account.device("d-named", by_name, subject="CN=d-door-1")
    url, _ = serve(lambda _: (403, {"Message": "not authorized to perform"}))
    node.put("sinks/d-lambda", type="lambda", region="eu-west-3", url=url, access_key_id="a", secret_access_key="b")
    account.rule("d_denied", "SELECT * FROM 'd'", {"lambda": {"functionArn": FUNCTION.replace("central-1", "west-3")}})
    account.jobs["d-tonight"] = "SCHEDULED"

    assert subjects(account.migrate(code=3)) == {
        *(f"device d-{name}" for name in ["expired", "mute", "vpc", "leaf", "hub", "named"]),
        *("policy d-vpc", "policy d-missing", f"certificate {rejected.id}", "shadow d-large", "shadow d-forbidden"),
        *("template d-hook", "template d-orphan", "rule d_queue", "job d-tonight"),
        *("client-id d-door-*", "rule d_denied", "renewal d-hook"),
    }
    assert state(node, "d-readable") == {"reported": {"ok": True}}


def test_the_dry_run_adds_up_the_limits_of_the_catalog(node):
    account = Account(node, 3)
    for number in range(101):
        account.group(f"l-{number}", queryString=f"attributes.floor:{number}")
    assert account.run("--dry-run", code=3)["problems"] == [
        "group l-100: the catalog is full: it holds at most 100 groups with a query"
    ]
    assert "group l-100" in subjects(account.run("--dry-run", "--ignore", "group/l-100"), "warnings")
    assert not [item for item in node.api("GET", "groups")["items"] if item["name"].startswith("l-")]


def test_a_repeat_takes_changes_and_runs_no_rules(node):
    account = Account(node, 4)
    http, alarms = webhook(node, "r-alarms")
    account.events = ["THING"]
    account.shadow(account.thing("r-oven"), 50, desired={"tenant": "former"})
    account.rule("r_shadow", "SELECT state.tenant AS tenant FROM '$aws/things/r-oven/shadow/update/delta'", http)
    account.rule("r_thing", "SELECT operation FROM '$aws/events/thing/r-oven/+'", http)
    account.migrate()

    account.shadow(account.thing("r-oven", attributes={"floor": "2"}), 2, desired={"tenant": "present"})
    assert account.migrate("--shadows-only")["imported"] == {"shadow": 1}
    assert state(node, "r-oven")["desired"] == {"tenant": "present"}
    account.migrate()
    assert node.api("GET", "devices/r-oven")["attributes"] == {"floor": "2"}
    update(node, "r-oven", desired={"tenant": "own"})
    eventually(lambda: {"tenant": "own"} in alarms)
    assert alarms == [{"tenant": "own"}]

    account.shadow("r-oven", 99, desired={"tenant": "next"})
    assert subjects(account.migrate(code=3)) == {"shadow r-oven"}
    assert state(node, "r-oven")["desired"] == {"tenant": "own"}
    account.migrate("--overwrite", "shadow/r-oven")
    assert state(node, "r-oven")["desired"] == {"tenant": "next"}


def test_a_repeat_keeps_the_withdrawals_of_both_sides(node):
    account, iot = Account(node, 5), node.boto("iot")
    wide = account.policy("w-wide", EVERYTHING)
    fleet = {name: account.device(name, wide) for name in ["w-inactive", "w-detached", "w-stricter"]}
    fleet["w-narrowed"] = account.device("w-narrowed", account.policy("w-narrowed", EVERYTHING))
    account.thing("w-deleted")
    account.rule("w_copy", "SELECT * FROM 'w'", republish("w/copy"))
    account.migrate()

    iot.update_certificate(certificateId=fleet["w-inactive"].id, newStatus="INACTIVE")
    node.api("DELETE", f"certificates/{fleet['w-detached'].id}/policies/{wide}")
    node.put("policies/w-narrowed", Version="2012-10-17", Statement=[statement("Publish", "topic/w")])
    node.api("DELETE", "devices/w-deleted")
    iot.disable_topic_rule(ruleName="w_copy")
    fleet["w-stricter"].policies = [account.policy("w-vpc", CONNECT, UNSUPPORTED)]
    assert subjects(account.migrate(code=3)) >= {"thing w-deleted", *(f"device {name}" for name in fleet)}
    assert all(node.connect(name, certificate).code != 0 for name, certificate in fleet.items())
    assert iot.get_topic_rule(ruleName="w_copy")["rule"]["ruleDisabled"]

    account.policy("w-vpc", CONNECT)
    account.migrate(code=3)
    assert [name for name, certificate in fleet.items() if node.connect(name, certificate).code == 0] == ["w-stricter"]


def test_deletions_are_listed_and_applied_only_for_their_source(node):
    east, west = Account(node, 6), Account(node, 6, "eu-west-1")
    kept = east.device("e-kept", east.policy("regional", CONNECT, statement("Publish", "topic/east")))
    other = west.device("e-west", west.policy("regional", CONNECT, statement("Publish", "topic/west")))
    scrapped = east.device("gone", east.policy("gone", EVERYTHING))
    east.group("gone-child", parent=east.group("gone"))
    east.types["gone"], east.templates["gone"] = {"thingTypeName": "gone"}, template("gone")
    east.shadow("e-kept", 4, "gone", desired={"open": True})
    east.rule("gone", "SELECT * FROM 'east'", republish("debug"))
    east.migrate()
    assert west.migrate("--delete")["deleted"] == {}

    del east.things["gone"], east.policies["gone"], east.certificates[scrapped.id]
    east.groups, east.types, east.templates, east.shadows, east.rules = {}, {}, {}, {}, {}
    deleted = [f"{kind} gone" for kind in ["thing", "policy", "group", "type", "template", "rule"]]
    deleted += ["group gone-child", "shadow e-kept/gone", f"certificate {scrapped.id}"]
    assert subjects(east.migrate(code=3)) == {f"deletion of {item}" for item in deleted}
    assert sum(east.migrate("--delete")["deleted"].values()) == len(deleted)

    east.migrate()
    assert node.connect("gone", scrapped).code != 0
    assert node.boto("iot-data").list_named_shadows_for_thing(thingName="e-kept")["results"] == []
    for collection in ["devices", "policies", "groups", "types", "templates", "rules"]:
        assert "gone" not in [
            item.get("name", item.get("id")) for item in node.api("GET", f"{collection}?limit=1000")["items"]
        ]
    for name, certificate, allowed in [("e-kept", kept, "east"), ("e-west", other, "west")]:
        client = node.connect(name, certificate)
        assert [topic for topic in ["east", "west"] if client.may_publish(topic)] == [allowed]


def test_a_claim_provisions_new_devices_but_no_imported_one(node):
    node.run("ca", "import", "default", "--dir", "ca")
    account = Account(node, 7)
    wide = account.policy("p-wide", EVERYTHING)
    account.device("p-imported", wide)
    account.templates["p"] = template(wide, enabled=True)
    claim = account.certificate([], [wide])
    assert "renewal p" in subjects(account.migrate("--ignore", "renewal"), "warnings")

    client = node.connect("p-factory", claim)
    keys = client.call("$aws/certificates/create/json", {})

    def provision(name):
        request = {"certificateOwnershipToken": keys["certificateOwnershipToken"], "parameters": {"Name": name}}
        return client.call("$aws/provisioning-templates/p/provision/json", request)

    assert provision("p-imported")["statusCode"] == 409
    assert provision("p-new")["thingName"] == "p-new"
    (file := node.folder / "p-new.pem").write_text(keys["certificatePem"] + keys["privateKey"])
    assert node.connect("p-new-jobs", SimpleNamespace(files=[file])).code == 0


def test_a_later_wave_keeps_the_devices_that_have_moved(node):
    account = Account(node, 8)
    moved = account.device("m-moved", account.policy("m-wide", EVERYTHING))
    account.shadow("m-moved", 10, at=1_700_000_000, reported={"level": 1})
    account.rule("m_edited", "SELECT * FROM 'm'", republish("m/copy"))
    account.migrate()

    assert node.connect("m-moved", moved).code == 0
    update(node, "m-moved", reported={"level": 3})
    account.shadow("m-moved", 60, at=1_700_000_100, reported={"level": 2})
    account.thing("m-late")
    assert subjects(account.migrate("--shadows-only", code=3)) == {"thing m-late"}

    node.boto("iot").disable_topic_rule(ruleName="m_edited")
    account.things, account.shadows, account.certificates, account.rules = {}, {}, {}, {}
    assert account.migrate("--delete", "--overwrite", "rule", code=3)["deleted"] == {"rule": 1}
    assert state(node, "m-moved") == {"reported": {"level": 3}}
    assert node.connect("m-moved", moved).code == 0


def test_an_unclear_or_unrelated_change_leaves_a_certificate_alone(node):
    account = Account(node, 9)
    first, second = (account.policy(name, EVERYTHING) for name in ["c-first", "c-second"])
    account.thing("c-old")
    member = account.device("c-member", first)
    account.migrate()

    old = account.device("c-old", second)
    for status in ["inactive", "active"]:
        item = {"pem": old.pem, "status": status, "thing": "c-old", "policies": [first]}
        assert node.api("POST", "imports/aws", {"items": [{"certificate": item}]})["errors"] == [None]
    account.thing("c-member", attributes={"note": "x" * 20_000})
    assert subjects(account.migrate(code=3)) >= {f"certificate {old.id}", "thing c-member"}
    assert node.api("GET", f"certificates/{old.id}")["policies"] == [first]
    assert node.connect("c-member", member).code == 0

    account.migrate("--overwrite", "certificate", code=3)
    assert node.api("GET", f"certificates/{old.id}")["policies"] == [second]


def test_a_change_in_umbel_hides_no_withdrawal(node):
    account = Account(node, 10)
    wide, connect = account.policy("h-wide", EVERYTHING), account.policy("h-connect", CONNECT)
    gateway = account.certificate([account.thing("h-gateway"), account.thing("h-sensor")], [wide, connect])
    detached, inactive, edited = (account.device(f"h-{name}", wide) for name in ["detached", "inactive", "edited"])
    account.migrate()

    node.api("DELETE", "devices/h-sensor")
    gateway.policies = [connect]
    late = account.certificate(["h-sensor"], [wide])
    node.api("DELETE", f"certificates/{detached.id}/policies/{wide}")
    detached.policies.append(account.policy("h-deny", statement("Publish", "topic/secret", "Deny")))
    node.boto("iot").update_certificate(certificateId=inactive.id, newStatus="INACTIVE")
    inactive.status = "INACTIVE"
    node.api("PUT", f"certificates/{edited.id}/inline-policies/h-own", account.policies[connect])
    edited.policies.append(account.policy("h-own", EVERYTHING))
    rotated = account.certificate(["h-edited"], ["h-own"])
    summary = account.migrate(code=3)
    assert node.api("GET", f"certificates/{gateway.id}")["policies"] == [connect]
    assert "device h-gateway" not in subjects(summary)
    assert any("h-own was edited in Umbel" in line for line in summary["problems"])

    inactive.status = "ACTIVE"
    detached.policies.append(connect)
    assert subjects(account.migrate(code=3)) >= {f"certificate {one.id}" for one in [detached, late]}
    assert node.api("GET", f"certificates/{detached.id}")["policies"] == ["h-deny"]
    client = node.connect("h-edited", rotated)
    assert client.code == 0
    assert not client.may_publish("h/wide")
    assert node.connect("h-inactive", inactive).code != 0


def test_a_rotation_restores_no_detached_policy(node):
    account = Account(node, 12)
    connect = account.policy("t-connect", CONNECT)
    wide, admin = (account.policy(name, EVERYTHING) for name in ["t-wide", "t-admin"])
    old, old_app = account.device("t-door", connect, wide), account.certificate([], [connect, admin])
    account.migrate()

    def policies(certificate):
        return set(node.api("GET", f"certificates/{certificate.id}")["policies"])

    node.api("DELETE", f"certificates/{old.id}/policies/{wide}")
    node.api("DELETE", f"certificates/{old_app.id}/policies/{admin}")
    old.things, old.policies, old.status = [], [], "INACTIVE"
    account.migrate("--ignore", "client-id")

    new, other = (account.device(name, connect, wide) for name in ["t-door", "t-other"])
    new_app = account.certificate([], [connect, admin])
    for _ in range(2):
        assert subjects(account.migrate(code=3)) == {f"certificate {new_app.id}"}
        assert [policies(one) for one in [new, new_app, other]] == [{connect}, {connect}, {connect, wide}]
    account.migrate("--ignore", "rotation")
    assert [policies(one) for one in [new, new_app]] == [{connect}, {connect, admin}]


def test_a_rotation_after_a_withdrawal_needs_acceptance(node):
    account = Account(node, 41)
    connect = account.policy("rw-connect", CONNECT)
    wide, renamed = (account.policy(name, EVERYTHING) for name in ["rw-wide", "rw-renamed"])
    old = [account.device(name, connect, wide) for name in ["rw-a", "rw-b"]]
    account.migrate()
    for one in old:
        node.api("DELETE", f"certificates/{one.id}/policies/{wide}")

    account.certificates = {}
    same, other = account.device("rw-a", connect, wide), account.device("rw-b", connect, renamed)
    for flags in [("--delete", "--overwrite", "certificate"), ()]:
        assert f"certificate {other.id}" in subjects(account.migrate(*flags, code=3))
        assert node.api("GET", f"certificates/{same.id}")["policies"] == [connect]
        assert node.connect("rw-b", other).code != 0
    account.migrate("--ignore", f"rotation/{other.id}")
    assert node.api("GET", f"certificates/{other.id}")["status"] == "active"


def test_a_deletion_keeps_a_used_certificate_without_a_thing(node):
    account = Account(node, 13)
    used, unused = (account.certificate([], [account.policy("k-wide", EVERYTHING)]) for _ in range(2))
    account.migrate()

    client = node.connect("k-backend", used)
    account.certificates = {}
    assert subjects(account.migrate("--delete", code=3)) == {f"deletion of certificate {used.id}"}
    assert client.may_publish("k/alive")
    assert node.connect("k-unused", unused).code != 0


def test_an_operator_cannot_import_an_inline_policy(node):
    account = Account(node, 11)
    inline = {"o-own": json.dumps(account.policies[account.policy("o-own", CONNECT)])}
    new = account.certificate([], [])
    node.put("users/otto", roles=["operator"])
    _, token = node.token("otto", user="otto", aws=False)

    common = {"pem": new.pem, "status": "active"}
    plain = {"certificate": common | {"policies": ["o-own"], "inline_policies": inline}}
    action = {"certificate": common | {"status": "Active", "things": [], "policies": inline}}
    item = {"key": {"kind": "certificate", "name": new.id}, "action": action}
    run = {"source": {"region": account.region, "endpoint": account.url}, "dry_run": False, "overwrite": []}
    for body in [{"items": [plain]}, {"items": [item], "run": run}]:
        url = "http://127.0.0.1:8080/api/v1/imports/aws"
        response = requests.post(url, json=body, headers={"Authorization": f"Bearer {token}"})
        assert "permission to write policies" in response.text
