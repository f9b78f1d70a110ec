"""Imports an account from moto, and uses it with the SDKs of AWS."""

import json
import threading
from types import SimpleNamespace

import boto3
import pytest
from awscrt import mqtt_request_response
from awsiot import iotshadow, mqtt_connection_builder
from AWSIoTPythonSDK.MQTTLib import AWSIoTMQTTShadowClient
from moto.core.config import default_user_config
from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
from stand_ins import certificate, eventually, policy, statement
from werkzeug.serving import make_server

THING = "${iot:Connection.Thing.ThingName}"
DOORS = policy(
    statement("Connect", "client/*", Bool={"iot:Connection.Thing.IsAttached": "true"}),
    statement("Publish Receive Subscribe", f"topic*/$aws/things/{THING}/shadow/*"),
    statement(
        "Publish",
        "topic/floors/${iot:Connection.Thing.Attributes[floor]}",
        StringEquals={"iot:Connection.Thing.ThingTypeName": "door"},
    ),
)
# Calls that moto does not implement.
LISTS = {
    "/provisioning-templates": {"templates": [{"templateName": "doors"}]},
    "/cacertificates": {},
    "/event-configurations": {},
    "/authorizers/": {"authorizers": [{"authorizerName": "legacy"}]},
}
TEMPLATE = {
    "Parameters": {"Name": {"Type": "String"}},
    "Resources": {
        "thing": {"Type": "AWS::IoT::Thing", "Properties": {"ThingName": {"Ref": "Name"}}},
        "certificate": {
            "Type": "AWS::IoT::Certificate",
            "Properties": {"CertificateId": {"Ref": "AWS::IoT::Certificate::Id"}},
        },
        "policy": {"Type": "AWS::IoT::Policy", "Properties": {"PolicyName": "device"}},
    },
}
LISTS["/provisioning-templates/doors"] = {"templateBody": json.dumps(TEMPLATE), "enabled": True}


@pytest.fixture(scope="module")
def account(node):
    default_user_config["iot"] = {"use_valid_cert": True}
    moto, failures, paths = DomainDispatcherApplication(create_backend_app), {}, []

    def application(request, respond):
        paths.append(path := request["PATH_INFO"])
        if path == "/things":
            request["QUERY_STRING"] = request["QUERY_STRING"].replace("250", "2")
        if failures.get(path):
            respond("400 Bad Request", [("x-amzn-ErrorType", failures[path].pop(0))])
        elif path in LISTS:
            respond("200 OK", [])
        else:
            return moto(request, respond)
        return [json.dumps(LISTS.get(path, {})).encode()]

    server = make_server("127.0.0.1", 0, application, threaded=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}"
    iot, data, certificates = boto3.client("iot", endpoint_url=url), boto3.client("iot-data", endpoint_url=url), {}
    iot.create_thing_type(thingTypeName="door")
    for name, document in [
        ("device", DOORS),
        ("site", policy(statement("Publish", "topic/site"))),
        ("vpc", policy(statement("*", "*", "Deny", StringEquals={"aws:SourceVpc": "a"}))),
    ]:
        iot.create_policy(policyName=name, policyDocument=json.dumps(document))
    iot.attach_policy(policyName="site", target=iot.create_thing_group(thingGroupName="site")["thingGroupArn"])
    iot.create_thing_group(thingGroupName="hall", parentGroupName="site")
    for name, policies in [
        ("door-1", ["device"]),
        ("door-2", ["device"]),
        ("door-3", ["device", "vpc"]),
        ("door-4", []),
    ]:
        iot.create_thing(thingName=name, thingTypeName="door", attributePayload={"attributes": {"floor": "3"}})
        certificates[name] = certificate(node.folder)
        arn = iot.register_certificate_without_ca(certificatePem=certificates[name].pem, status="ACTIVE")[
            "certificateArn"
        ]
        iot.attach_thing_principal(thingName=name, principal=arn)
        for attached in policies:
            iot.attach_policy(policyName=attached, target=arn)
        for level in range(3):
            data.update_thing_shadow(thingName=name, payload=json.dumps({"state": {"desired": {"level": level}}}))
    iot.add_thing_to_thing_group(thingGroupName="hall", thingName="door-1")
    iot.deprecate_thing_type(thingTypeName="door")
    data.update_thing_shadow(
        thingName="door-1", shadowName="modem", payload='{"state":{"reported":{"sim":89490200001234567890}}}'
    )
    for name, action in [
        ("copy", {"republish": {"topic": "copies", "roleArn": "r"}}),
        ("queue", {"sqs": {"queueUrl": "q", "roleArn": "r"}}),
    ]:
        iot.create_topic_rule(
            ruleName=name,
            topicRulePayload={"sql": "SELECT * FROM 'site'", "awsIotSqlVersion": "2016-03-23", "actions": [action]},
        )

    def run(*options, code=3):
        return node.run("import", "aws", "--endpoint-url", url, *options, code=code)

    dry_run = run("--dry-run")
    assert node.api("GET", "devices/count?q=type:door")["count"] == 0
    failures["/things/door-3/shadow"] = ["ThrottlingException", "ThrottlingException", "ExpiredTokenException"]
    assert "ExpiredTokenException" in run(code=1)
    paths.clear()
    report = run()
    assert "import resumed: it paused" in (node.folder / "aws-import/warnings.txt").read_text()
    assert "/things/door-1/shadow" not in paths, "the import did not resume"
    return SimpleNamespace(iot=iot, data=data, certificates=certificates, run=run, dry_run=dry_run, report=report)


def test_the_report_names_what_was_not_imported_and_the_dry_run_predicts_it(account):
    for line in [
        "4  thing",
        "5  shadow",
        "3  certificate",
        "2  group",
        "1  template",
        "1  rule",
        "${aws:SourceVpc}",
        "its policy vpc was not imported",
        "`sqs`",
        "authorizer legacy",
    ]:
        assert line in account.report, account.report
        assert line in account.dry_run, account.dry_run


def test_sdk_v2_finds_its_shadow(node, account):
    connection = mqtt_connection_builder.mtls_from_path(
        *account.certificates["door-1"].files, endpoint="localhost", ca_filepath=node.ca, client_id="door-1"
    )
    connection.connect().result(60)
    shadows = iotshadow.IotShadowClientV2(connection, mqtt_request_response.ClientOptions(2, 2, 60))
    shadow = shadows.get_shadow(iotshadow.GetShadowRequest(thing_name="door-1")).result(60)
    assert (connection.port, shadow.version, shadow.state.desired) == (443, 3, {"level": 2})
    connection.disconnect().result(60)


def test_sdk_v1_finds_its_shadow(node, account):
    client, responses = AWSIoTMQTTShadowClient("door-2"), []
    client.configureEndpoint("localhost", 443)
    client.configureCredentials(node.ca, *reversed(account.certificates["door-2"].files))
    client.configureMQTTOperationTimeout(60)
    client.connect()
    client.createShadowHandlerWithName("door-2", True).shadowGet(lambda payload, *_: responses.append(payload), 60)
    assert json.loads(eventually(lambda: responses)[0])["version"] == 3
    client.disconnect()


def test_devices_have_the_permissions_that_they_had(node, account):
    door = node.connect("door-1", account.certificates["door-1"])
    assert [door.may_publish(topic) for topic in ["floors/3", "site", "floors/4"]] == [True, True, False]
    for client_id, thing in [("other", "door-1"), ("door-3", "door-3"), ("door-4", "door-4")]:
        assert node.connect(client_id, account.certificates[thing]).code == 0x87


def test_a_second_import_keeps_shadow_contracts(node, account):
    shadows = {"lock": {"reported_by": "device"}}
    node.api("PUT", "types/door", {"spec": {"shadows": shadows}})
    account.run()
    assert node.api("GET", "types/door")["spec"]["shadows"] == shadows


def test_a_second_import_brings_changes_and_keeps_newer_shadows(node, account):
    data = node.boto("iot-data")
    assert b"89490200001234567890" in data.get_thing_shadow(thingName="door-1", shadowName="modem")["payload"].read()
    data.update_thing_shadow(thingName="door-3", payload='{"state":{"desired":{"level":7}}}')
    account.data.update_thing_shadow(thingName="door-4", payload='{"state":{"desired":{"level":8}}}')
    door = node.connect("door-2", account.certificates["door-2"])
    for thing in ["door-2", "door-4"]:
        account.iot.update_certificate(certificateId=account.certificates[thing].id, newStatus="INACTIVE")
    account.iot.detach_thing_principal(
        thingName="door-4", principal=account.iot.list_thing_principals(thingName="door-4")["principals"][0]
    )
    # moto cannot delete a certificate while a group has a policy.
    account.iot.detach_policy(
        policyName="site", target=account.iot.describe_thing_group(thingGroupName="site")["thingGroupArn"]
    )
    account.iot.delete_certificate(certificateId=account.certificates["door-4"].id)
    report = account.run()
    assert "shadow door-3: the shadow has changed" in report
    assert f"deletion of certificate {account.certificates['door-4'].id}" in report
    assert door.is_disconnected()
    for thing, level in [("door-3", 7), ("door-4", 8)]:
        shadow = json.load(data.get_thing_shadow(thingName=thing)["payload"])
        assert (shadow["version"], shadow["state"]["desired"]) == (4, {"level": level})


def test_deleted_certificates_are_found_on_every_page(node, account):
    extra = [certificate(node.folder) for _ in range(1001)]
    items = [{"certificate": {"pem": one.pem, "status": "active", "policies": ["site"]}} for one in extra]
    for first in range(0, len(items), 100):
        assert set(node.api("POST", "imports/aws", {"items": items[first : first + 100]})["errors"]) == {None}
    account.run()
    problems = (node.folder / "aws-import/problems.txt").read_text()
    assert all(one.id in problems for one in extra)
