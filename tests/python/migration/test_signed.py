"""Back ends that sign with the keys of an API token."""

import json
import socket

import pytest
from awscrt import auth, exceptions, mqtt
from awsiot import mqtt_connection_builder
from AWSIoTPythonSDK.MQTTLib import AWSIoTMQTTClient
from botocore.exceptions import ClientError
from stand_ins import V1_WEBSOCKET_HOST, certificate, eventually, policy, statement


def websocket(node, keys, **options):
    provider = auth.AwsCredentialsProvider.new_static(*keys)
    connection = mqtt_connection_builder.websockets_with_default_aws_signing(
        "any", provider, endpoint="localhost", ca_filepath=node.ca, client_id=keys[0], **options
    )
    connection.connect().result(60)
    return connection


def test_a_presigned_websocket_receives_messages_until_its_token_is_deleted(node, monkeypatch):
    received, interruptions = [], []
    connection = websocket(
        node,
        (*node.token("browser"), "session+token"),
        on_connection_interrupted=lambda **event: interruptions.append(event),
    )
    connection.subscribe("news/#", mqtt.QoS.AT_LEAST_ONCE, lambda topic, **_: received.append(topic))[0].result(60)
    node.put("policies/unrelated", **policy())
    node.boto("iot-data").publish(topic="news/a b", qos=1, payload="1")
    old = AWSIoTMQTTClient("v1", useWebsocket=True)
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *rest: resolve("127.0.0.1", *rest))
    old.configureEndpoint(V1_WEBSOCKET_HOST, 443)
    old.configureCredentials(node.ca)
    old.configureIAMCredentials(*node.keys)
    old.configureMQTTOperationTimeout(60)
    old.connect()
    old.publish("news/v1", "1", 1)
    old.disconnect()
    eventually(lambda: received == ["news/a b", "news/v1"])
    assert not interruptions
    node.api("DELETE", "tokens/browser")
    eventually(lambda: interruptions)
    connection.disconnect()
    with pytest.raises(exceptions.AwsCrtError, match="UPGRADE_FAILURE"):
        websocket(node, ("backend", "wrong"))


def test_a_deleted_tokens_session_survives_a_rotation_but_blocks_no_other_token(node):
    def resumes(keys):
        provider = auth.AwsCredentialsProvider.new_static(*keys)
        connection = mqtt_connection_builder.websockets_with_default_aws_signing(
            "any", provider, endpoint="localhost", ca_filepath=node.ca, client_id="app.rotated", clean_session=False
        )
        is_present = connection.connect().result(60)["session_present"]
        connection.disconnect().result(60)
        return is_present

    assert not resumes(node.token("rotated"))
    node.api("DELETE", "tokens/rotated")
    assert resumes(node.token("rotated"))
    node.api("DELETE", "tokens/rotated")
    assert not resumes(node.token("replacement"))


def test_a_scoped_token_reaches_only_its_devices(node):
    for site in ["hq", "plant"]:
        node.api("PUT", f"devices/{site}-lamp", {"site": site})
    by_role = statement("Publish", "topic/*", StringEquals={"iot:Connection.Thing.Attributes[role]": "admin"})
    node.put("policies/by-role", **policy(by_role))
    keys, update = node.token("scoped", devices="site:hq"), '{"state":{"desired":{"on":true}}}'
    data, iot = node.boto("iot-data", keys), node.boto("iot", keys)
    assert json.load(data.update_thing_shadow(thingName="hq-lamp", payload=update)["payload"])["version"] == 1
    iot.update_thing(thingName="hq-lamp", attributePayload={"attributes": {"color": "red"}})
    for call in [
        lambda: data.update_thing_shadow(thingName="plant-lamp", payload=update),
        lambda: data.publish(topic="$aws/things/plant-lamp/shadow/update", payload=update),
        data.list_retained_messages,
        lambda: iot.update_thing(thingName="hq-lamp", attributePayload={"attributes": {"role": "admin"}}),
        lambda: iot.register_certificate_without_ca(certificatePem=certificate(node.folder, "CN=hq-lamp").pem),
        lambda: iot.create_topic_rule(ruleName="spy", topicRulePayload={"sql": "SELECT * FROM '#'", "actions": []}),
    ]:
        with pytest.raises(ClientError, match=r"Forbidden|Unauthorized|ResourceNotFound"):
            call()
    with pytest.raises(exceptions.AwsCrtError):
        websocket(node, keys)


def test_topic_rules_read_back_as_they_were_written(node):
    iot, url = node.boto("iot"), "https://example.com/in"
    node.put("sinks/in", type="webhook", url=url, paused=True)
    actions = [{"republish": {"topic": "b/${topic(2)}", "qos": 1, "roleArn": "r"}}, {"http": {"url": url}}]
    payload = {
        "sql": "SELECT * FROM 'a/+'",
        "awsIotSqlVersion": "2016-03-23",
        "actions": actions,
        "errorAction": actions[1],
        "ruleDisabled": False,
    }
    iot.create_topic_rule(ruleName="route", topicRulePayload=payload, tags="team=a")
    stored = iot.get_topic_rule(ruleName="route")
    assert {field: stored["rule"][field] for field in payload} == payload
    assert iot.list_tags_for_resource(resourceArn=stored["ruleArn"])["tags"] == [{"Key": "team", "Value": "a"}]
    iot.disable_topic_rule(ruleName="route")
    assert [rule["topicPattern"] for rule in iot.list_topic_rules(ruleDisabled=True, topic="a/+")["rules"]] == ["a/+"]
    with pytest.raises(iot.exceptions.SqlParseException, match="column 8"):
        iot.replace_topic_rule(ruleName="route", topicRulePayload=payload | {"sql": "SELECT FROM"})
    iot.delete_topic_rule(ruleName="route")
