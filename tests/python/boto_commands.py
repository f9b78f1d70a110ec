"""Commands, from boto3 to a device on MQTT and back."""

import json
from typing import Any

import boto3
from common import eventually
from iot import args, client, everything, forbidden, refused, signed_by
from mqtt import Client

INVALID, UNKNOWN, CONFLICT = "ValidationException", "ResourceNotFoundException", "ConflictException"
EXECUTIONS = "$aws/commands/things/door-9/executions"
LEVEL = "${aws:iot:commandexecution::parameter:level}"

sender = boto3.client("iot-jobs-data")
door = client.create_thing(thingName="door-9", thingTypeName="door")["thingArn"]
lamp = client.create_thing(thingName="lamp-1")["thingArn"]
device = Client(args.mqtts, "door-9", (args.ca, args.cert, args.key))
device.subscribe(f"{EXECUTIONS}/+/request/#")
device.subscribe(f"{EXECUTIONS}/+/response/accepted/json")
payload = {"content": b'{"open": true}', "contentType": "application/json"}
opening = client.create_command(commandId="open", payload=payload, displayName="Open")["commandArn"]


def start(command: str, target: str = door, seconds: int = 600, **more: Any) -> str:
    return sender.start_command_execution(commandArn=command, targetArn=target, executionTimeoutSeconds=seconds, **more)["executionId"]


def execution(name: str, target: str = door) -> dict[str, Any]:
    return client.get_command_execution(executionId=name, targetArn=target, includeResult=True)


def executions(**wanted: Any) -> list[str]:
    return [one["executionId"] for one in everything("list_command_executions", "commandExecutions", **wanted)]


def a_command_is_sent_once_and_answered() -> None:
    first = start(opening, clientToken="once")
    assert start(opening, clientToken="once") == first
    assert device.receive(f"{EXECUTIONS}/{first}/request/json") == {"open": True}
    assert execution(first)["status"] == "CREATED"
    refused(CONFLICT, client.delete_command_execution, executionId=first, targetArn=door)
    reason = {"reasonCode": "200", "reasonDescription": "it is open"}
    result = {"angle": {"s": "90"}, "photo": {"bin": "AAE="}}
    device.publish(f"{EXECUTIONS}/{first}/response/json", {"status": "SUCCEEDED", "statusReason": reason, "result": result})
    device.receive(f"{EXECUTIONS}/{first}/response/accepted/json")
    done = execution(first)
    assert (done["status"], done["statusReason"], done["commandArn"]) == ("SUCCEEDED", reason, opening), done
    assert done["result"] == {"angle": {"S": "90"}, "photo": {"BIN": b"\0\1"}}, done

    later = [start(opening) for _ in range(3)]
    assert executions(targetArn=door) == [*reversed(later), first]
    assert executions(commandArn=opening, sortOrder="ASCENDING") == [first, *later]
    assert executions(commandArn=opening, status="CREATED") == sorted(later)
    assert executions(targetArn=door, completedTimeFilter={"after": "2020-01-01T00:00"}) == [first]
    assert executions(targetArn=door, startedTimeFilter={"before": "2020-01-01T00:00"}) == []
    for _ in range(2):
        client.delete_command_execution(executionId=first, targetArn=door)
    refused(UNKNOWN, execution, name=first)


def a_client_that_does_not_answer_times_out() -> None:
    panel = door.replace("thing/door-9", "client/panel")
    sent = start(opening, panel, seconds=1)
    eventually("it times out", lambda: execution(sent, panel)["status"] == "TIMED_OUT")
    late = execution(sent, panel)
    assert (late["targetArn"], late["statusReason"]["reasonCode"]) == (panel, "$NO_RESPONSE_FROM_DEVICE"), late


def templates_are_filled() -> None:
    in_range = {"comparisonOperator": "IN_RANGE", "operand": {"numberRange": {"min": "0", "max": "100"}}}
    said = {
        "payloadTemplate": json.dumps({"level": LEVEL, "say": [f"to {LEVEL}%"], "in": "${aws:iot:commandexecution::executionTimeoutSec}"}),
        "preprocessor": {"awsJsonSubstitution": {"outputFormat": "JSON"}},
        "mandatoryParameters": [{"name": "level", "type": "INTEGER", "defaultValue": {"I": 50}, "valueConditions": [in_range]}],
    }
    dim = client.create_command(commandId="dim", **said)["commandArn"]
    assert client.get_command(commandId="dim").items() >= said.items()
    assert device.receive(f"{EXECUTIONS}/{start(dim)}/request/json") == {"level": 50, "say": ["to 50%"], "in": 600}
    sent = start(dim, parameters={"level": {"I": 7}}, clientToken="seven")
    assert device.receive(f"{EXECUTIONS}/{sent}/request/json")["level"] == 7
    assert execution(sent)["parameters"] == {"level": {"I": 7}}
    refused(CONFLICT, sender.start_command_execution, commandArn=dim, targetArn=door, clientToken="seven")
    for wrong in ({"level": {"I": 101}}, {"level": {"S": "7"}}, {"colour": {"S": "red"}}):
        refused(INVALID, sender.start_command_execution, commandArn=dim, targetArn=door, parameters=wrong)

    cool = client.create_command(
        commandId="cool",
        payloadTemplate=json.dumps([LEVEL, 1.5]),
        preprocessor={"awsJsonSubstitution": {"outputFormat": "CBOR"}},
        mandatoryParameters=[{"name": "level"}],
    )["commandArn"]
    refused(INVALID, sender.start_command_execution, commandArn=cool, targetArn=door)
    topic = f"{EXECUTIONS}/{start(cool, parameters={'level': {'L': -2}})}/request/cbor"
    assert device.messages.take(topic, lambda message: message[0] == topic)[1].hex() == "8221fb3ff8000000000000"
    for broken in ({}, {"payloadTemplate": "{"}, {"payloadTemplate": json.dumps([LEVEL])}, said | {"payload": payload}):
        refused(INVALID, client.create_command, commandId="wrong", **broken)


def rights_hold() -> None:
    forbidden(signed_by("viewer").create_command, commandId="theirs", payload=payload)
    forbidden(signed_by("viewer", "iot-jobs-data").start_command_execution, commandArn=opening, targetArn=door)
    send = signed_by("doors", "iot-jobs-data").start_command_execution
    send(commandArn=opening, targetArn=door)
    for other in (lamp, lamp.replace("thing/", "client/")):
        refused(UNKNOWN, send, commandArn=opening, targetArn=other)
    start(opening, lamp)
    seen = signed_by("doors").list_command_executions(commandArn=opening)["commandExecutions"]
    assert {one["targetArn"] for one in seen} == {door}, seen


def commands_are_listed_deprecated_and_deleted() -> None:
    assert [one["commandId"] for one in everything("list_commands", "commands")] == ["cool", "dim", "open"]
    assert len(everything("list_commands", "commands", commandParameterName="level")) == 2
    refused(CONFLICT, client.create_command, commandId="open", payload=payload)
    assert client.update_command(commandId="open", deprecated=True)["displayName"] == "Open"
    assert client.get_command(commandId="open").items() >= {"payload": payload, "deprecated": True}.items()
    refused(INVALID, sender.start_command_execution, commandArn=opening, targetArn=door)
    for _ in range(2):
        client.delete_command(commandId="open")
    refused(UNKNOWN, client.get_command, commandId="open")
    refused(UNKNOWN, sender.start_command_execution, commandArn=opening, targetArn=door)


a_command_is_sent_once_and_answered()
a_client_that_does_not_answer_times_out()
templates_are_filled()
rights_hold()
commands_are_listed_deprecated_and_deleted()
device.close()
print("ok")
