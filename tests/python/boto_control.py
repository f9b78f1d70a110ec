"""Things and request signing in the control plane API."""

import boto3
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import ClientError
from iot import args, client, everything, refused


def denied(code, client, call="list_things"):
    try:
        getattr(client, call)()
    except ClientError as error:
        assert error.response["Error"]["Code"] == code, error
        return error.response["Error"]["Message"]
    raise AssertionError(f"{code} was expected")


# Device endpoints.
assert client.describe_endpoint(endpointType="iot:Data-ATS")["endpointAddress"] == args.host
refused("InvalidRequestException", client.describe_endpoint, endpointType="iot:Nothing")

# Things: repeated create, update, search and repeated delete.
door = {
    "thingName": "door:1",
    "thingTypeName": "door",
    "attributePayload": {"attributes": {"floor": "2", "colour": "red"}},
}
made = client.create_thing(**door)
assert made["thingArn"].endswith(":thing/door:1"), made
again = client.create_thing(**door)
assert again["thingId"] == made["thingId"]
taken = refused("ResourceAlreadyExistsException", client.create_thing, thingName="door:1")
assert taken["resourceArn"] == made["thingArn"], taken
refused("InvalidRequestException", client.create_thing, thingName="x", billingGroupName="y")

shown = client.describe_thing(thingName="door:1")
assert shown["attributes"] == {"floor": "2", "colour": "red"}, shown
assert (shown["thingTypeName"], shown["defaultClientId"]) == ("door", "door:1"), shown
refused("ResourceNotFoundException", client.describe_thing, thingName="nothing")


def change(**parameters):
    client.update_thing(thingName="door:1", **parameters)
    return client.describe_thing(thingName="door:1")


merged = {"attributes": {"colour": "", "key": "a b"}, "merge": True}
shown = change(attributePayload=merged, expectedVersion=shown["version"])
assert shown["attributes"] == {"floor": "2", "key": "a b"}, shown
shown = change(attributePayload={"attributes": {"floor": "3"}}, removeThingType=True)
assert shown["attributes"] == {"floor": "3"} and "thingTypeName" not in shown, shown
refused("VersionConflictException", client.update_thing, thingName="door:1", expectedVersion=99)
refused("ResourceNotFoundException", client.update_thing, thingName="nothing")

for number in range(3):
    attributes = {"attributes": {"floor": str(number), "Part": f"A{number}"}}
    client.create_thing(thingName=f"lamp-{number}", thingTypeName="lamp", attributePayload=attributes)


def listed(**parameters):
    return [thing["thingName"] for thing in everything("list_things", "things", **parameters)]


lamps = [f"lamp-{number}" for number in range(3)]
assert sorted(listed()) == ["door:1", *lamps], listed()
assert sorted(listed(thingTypeName="lamp")) == lamps
assert listed(attributeName="Part", attributeValue="A1") == ["lamp-1"]
assert listed(attributeName="Part", attributeValue="a1") == []
assert sorted(listed(attributeName="Part", attributeValue="A", usePrefixAttributeValue=True)) == lamps
refused("InvalidRequestException", client.list_things, nextToken="never given")

version = client.describe_thing(thingName="door:1")["version"]
refused("VersionConflictException", client.delete_thing, thingName="door:1", expectedVersion=version + 1)
for _ in range(2):
    client.delete_thing(thingName="door:1")
assert client.create_thing(thingName="door:1")["thingId"] != made["thingId"]

# An unknown operation is distinguishable from a missing resource.
assert "GET /streams" in denied("UnknownOperationException", client, "list_streams")

# A request with a wrong or missing signature gets an error that explains the cause.
wrong = boto3.client("iot", aws_secret_access_key="umbel_pat_wrong", aws_access_key_id="boto")
assert "the secret is the token itself" in denied("InvalidSignatureException", wrong)
nobody = boto3.client("iot", aws_secret_access_key="x", aws_access_key_id="nobody")
denied("UnrecognizedClientException", nobody)
unsigned = boto3.client("iot", config=Config(signature_version=UNSIGNED))
assert "umbel token create" in denied("MissingAuthenticationTokenException", unsigned)
# Leftover environment settings from another account are harmless.
session = boto3.client(
    "iot", aws_secret_access_key=args.token, aws_access_key_id="boto", aws_session_token="left over"
)
assert session.list_things()["things"]
print("ok")
