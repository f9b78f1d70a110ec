"""Registry events and connectivity, with the credentials that `umbel dev` saved."""

import boto3
from iot import args, refused
from iot import client as signed
from mqtt import Client

client = boto3.Session(profile_name="default").client("iot")


def enabled() -> set[str]:
    switches = client.describe_event_configurations()["eventConfigurations"]
    return {name for name, switch in switches.items() if switch["Enabled"]}


def switch(names: set[str], is_on: bool) -> None:
    signed.update_event_configurations(eventConfigurations={name: {"Enabled": is_on} for name in names})


listener = Client(args.mqtt, "listener")
for family in ("thing", "thingType", "thingGroup", "thingGroupMembership", "thingGroupHierarchy", "thingTypeAssociation"):
    listener.subscribe(f"$aws/events/{family}/#")


def event(topic: str) -> dict:
    return listener.receive(f"$aws/events/{topic}")


assert enabled() == set()
client.create_thing(thingName="unheard")
everything = {"THING", "THING_TYPE", "THING_GROUP", "THING_GROUP_MEMBERSHIP", "THING_GROUP_HIERARCHY", "THING_TYPE_ASSOCIATION"}
switch(everything | {"POLICY"}, True)
assert enabled() == everything
refused("InvalidRequestException", switch, names={"THINGS"}, is_on=True)

kind = client.create_thing_type(thingTypeName="lamp")
assert event("thingType/lamp/created")["thingTypeId"] == kind["thingTypeId"]
house = client.create_thing_group(thingGroupName="house")
client.create_thing_group(thingGroupName="hall", parentGroupName="house")
assert event("thingGroup/house/created")["eventType"] == "THING_GROUP_EVENT"
assert event("thingGroup/hall/created")["parentGroupId"] == house["thingGroupId"]
assert event("thingGroupHierarchy/thingGroup/house/childThingGroup/hall/added")["operation"] == "ADDED"
lamp = client.create_thing(thingName="lamp-1", thingTypeName="lamp")
assert event("thing/lamp-1/created")["thingId"] == lamp["thingId"]
event("thingTypeAssociation/thing/lamp-1/thingType/lamp/added")
client.add_thing_to_thing_group(thingName="lamp-1", thingGroupName="hall")
event("thingGroupMembership/thingGroup/hall/thing/lamp-1/added")
client.update_thing(thingName="lamp-1", attributePayload={"attributes": {"watts": "9"}}, expectedVersion=1)
updated = event("thing/lamp-1/updated")
assert (updated["versionNumber"], updated["attributes"]) == (2, {"watts": "9"}), updated
switch({"THING_TYPE_ASSOCIATION"}, False)
client.delete_thing(thingName="lamp-1", expectedVersion=2)
event("thing/lamp-1/deleted")
event("thingGroupMembership/thingGroup/hall/thing/lamp-1/removed")
assert listener.messages.empty(), "nothing that is switched off was told"

online = client.get_thing_connectivity_data(thingName="listener", includeSocketInformation=True)
assert (online["connected"], online["disconnectReason"], online["sourceIp"]) == (True, "NONE", "127.0.0.1"), online
assert not client.get_thing_connectivity_data(thingName="unheard")["connected"]
refused("ResourceNotFoundException", signed.get_thing_connectivity_data, thingName="nothing")
print("ok")
