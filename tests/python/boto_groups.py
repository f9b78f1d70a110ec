"""Groups, types and tags of things over the control plane."""

from iot import client, everything, refused

NOBODY = {"thingName": "nothing"}


def names(call, member="thingGroups", name="groupName", **parameters):
    return [one[name] for one in everything(call, member, **parameters)]


# Nested groups.
properties = {"thingGroupDescription": "All floors", "attributePayload": {"attributes": {"street": "Main"}}}
building = {
    "thingGroupName": "building",
    "thingGroupProperties": properties,
    "tags": [{"Key": "cost", "Value": "7"}],
}
made = client.create_thing_group(**building)
assert made["thingGroupArn"].endswith(":thinggroup/building"), made
assert client.create_thing_group(**building)["thingGroupId"] == made["thingGroupId"]
taken = refused("ResourceAlreadyExistsException", client.create_thing_group, thingGroupName="building")
assert taken["resourceArn"] == made["thingGroupArn"], taken
client.create_thing_group(thingGroupName="floor-1", parentGroupName="building")
client.create_thing_group(thingGroupName="room-1", parentGroupName="floor-1")
client.create_thing_group(thingGroupName="other")
refused("ResourceNotFoundException", client.create_thing_group, thingGroupName="x", parentGroupName="nothing")

shown = client.describe_thing_group(thingGroupName="room-1")
above = [one["groupName"] for one in shown["thingGroupMetadata"]["rootToParentThingGroups"]]
assert above == ["building", "floor-1"], shown
assert shown["thingGroupMetadata"]["parentGroupName"] == "floor-1" and "queryString" not in shown, shown
refused("ResourceNotFoundException", client.describe_thing_group, thingGroupName="nothing")
shown = client.describe_thing_group(thingGroupName="building")
assert shown["thingGroupProperties"] == properties, shown
properties = {"thingGroupDescription": "Two floors", "attributePayload": {"attributes": {"zip": "1"}, "merge": True}}
change = {"thingGroupName": "building", "thingGroupProperties": properties, "expectedVersion": shown["version"]}
version = client.update_thing_group(**change)["version"]
assert version > shown["version"]
refused("VersionConflictException", client.update_thing_group, **change)
shown = client.describe_thing_group(thingGroupName="building")
assert shown["version"] == version, shown
assert shown["thingGroupProperties"]["attributePayload"]["attributes"] == {"street": "Main", "zip": "1"}, shown

# Terraform changes the tags first, and then sends the version that it read before.
client.create_thing_group(thingGroupName="spares")
shown = client.describe_thing_group(thingGroupName="spares")
client.tag_resource(resourceArn=shown["thingGroupArn"], tags=[{"Key": "stage", "Value": "test"}])
replaced = {"thingGroupDescription": "Spares", "attributePayload": {"attributes": {}}}
client.update_thing_group(thingGroupName="spares", thingGroupProperties=replaced, expectedVersion=shown["version"])
shown = client.describe_thing_group(thingGroupName="spares")
assert shown["thingGroupProperties"] == {"thingGroupDescription": "Spares"}, shown
client.delete_thing_group(thingGroupName="spares")

assert names("list_thing_groups") == ["building", "floor-1", "other", "room-1"]
assert names("list_thing_groups", recursive=False) == ["building", "other"]
assert names("list_thing_groups", parentGroup="building") == ["floor-1", "room-1"]
assert names("list_thing_groups", parentGroup="building", recursive=False) == ["floor-1"]
assert names("list_thing_groups", namePrefixFilter="ro") == ["room-1"]
refused("ResourceNotFoundException", client.list_thing_groups, parentGroup="nothing")

# Static group membership.
for number in range(4):
    client.create_thing(thingName=f"lamp-{number}", thingTypeName="lamp")
for _ in range(2):
    client.add_thing_to_thing_group(thingGroupName="room-1", thingName="lamp-1")
client.add_thing_to_thing_group(
    thingGroupArn=made["thingGroupArn"], thingArn=client.describe_thing(thingName="lamp-0")["thingArn"]
)
client.update_thing_groups_for_thing(thingName="lamp-2", thingGroupsToAdd=["other", "floor-1"])
client.update_thing_groups_for_thing(
    thingName="lamp-2", thingGroupsToAdd=["building"], thingGroupsToRemove=["other"]
)
refused("ResourceNotFoundException", client.add_thing_to_thing_group, thingGroupName="other", **NOBODY)
refused("ResourceNotFoundException", client.add_thing_to_thing_group, thingGroupName="x", thingName="lamp-1")
refused("InvalidRequestException", client.add_thing_to_thing_group, thingGroupName="other")
assert names("list_thing_groups_for_thing", thingName="lamp-2") == ["building", "floor-1"]
refused("ResourceNotFoundException", client.list_thing_groups_for_thing, **NOBODY)


def things(group, **parameters):
    return sorted(everything("list_things_in_thing_group", "things", thingGroupName=group, **parameters))


assert things("building") == ["lamp-0", "lamp-2"]
assert things("building", recursive=True) == ["lamp-0", "lamp-1", "lamp-2"]
refused("ResourceNotFoundException", client.list_things_in_thing_group, thingGroupName="nothing")
for _ in range(2):
    client.remove_thing_from_thing_group(thingGroupName="building", thingName="lamp-0")
assert things("building") == ["lamp-2"]

# Dynamic group membership, by query.
make = client.create_dynamic_thing_group
refused("InvalidQueryException", make, thingGroupName="odd", queryString="thingless:x")
refused("InvalidRequestException", make, thingGroupName="odd", queryString="*", indexName="x")
lamps = {"thingGroupName": "lamps", "queryString": "thingTypeName:lamp AND NOT thingName:lamp-3"}
assert make(**lamps)["indexName"] == "AWS_Things"
assert things("lamps") == ["lamp-0", "lamp-1", "lamp-2"]
assert names("list_thing_groups_for_thing", thingName="lamp-1") == ["lamps", "room-1"]
refused("InvalidRequestException", client.add_thing_to_thing_group, thingGroupName="lamps", thingName="lamp-3")
refused("InvalidRequestException", client.create_thing_group, thingGroupName="x", parentGroupName="lamps")
refused("InvalidRequestException", client.update_thing_group, thingGroupName="lamps", thingGroupProperties={})
client.update_dynamic_thing_group(
    thingGroupName="lamps", thingGroupProperties={}, queryString="thingName:lamp-3"
)
shown = client.describe_thing_group(thingGroupName="lamps")
assert (shown["queryString"], shown["status"]) == ("thingName:lamp-3", "ACTIVE"), shown
assert things("lamps") == ["lamp-3"]

refused("InvalidRequestException", client.delete_thing_group, thingGroupName="floor-1")
refused("InvalidRequestException", client.delete_dynamic_thing_group, thingGroupName="floor-1")
refused("VersionConflictException", client.delete_thing_group, thingGroupName="room-1", expectedVersion=1)
client.create_dynamic_thing_group(thingGroupName="in-room", queryString="thingGroupNames:room-1")
refused("InvalidRequestException", client.delete_thing_group, thingGroupName="room-1")
client.delete_dynamic_thing_group(thingGroupName="in-room")
for _ in range(2):
    client.delete_dynamic_thing_group(thingGroupName="lamps")
    client.delete_thing_group(thingGroupName="room-1")
    client.delete_thing_group(thingGroupName="floor-1")
assert names("list_thing_groups_for_thing", thingName="lamp-2") == ["building"]

# Types.
lamp = {
    "thingTypeName": "lamp",
    "thingTypeProperties": {"thingTypeDescription": "Gives light", "searchableAttributes": ["colour"]},
}
made = client.create_thing_type(**lamp)
assert client.create_thing_type(**lamp)["thingTypeId"] == made["thingTypeId"]
refused("ResourceAlreadyExistsException", client.create_thing_type, thingTypeName="lamp")
client.create_thing_type(thingTypeName="door")
assert names("list_thing_types", "thingTypes", "thingTypeName") == ["door", "lamp"]
assert names("list_thing_types", "thingTypes", "thingTypeName", thingTypeName="lamp") == ["lamp"]
client.update_thing_type(thingTypeName="lamp", thingTypeProperties={"thingTypeDescription": "Shines"})
refused("ResourceNotFoundException", client.update_thing_type, thingTypeName="nothing")
refused("InvalidRequestException", client.delete_thing_type, thingTypeName="lamp")
client.deprecate_thing_type(thingTypeName="lamp")
shown = client.describe_thing_type(thingTypeName="lamp")
assert shown["thingTypeMetadata"]["deprecated"] and shown["thingTypeMetadata"]["deprecationDate"], shown
assert shown["thingTypeProperties"]["thingTypeDescription"] == "Shines", shown
refused("InvalidRequestException", client.create_thing, thingName="lamp-4", thingTypeName="lamp")
refused("InvalidRequestException", client.delete_thing_type, thingTypeName="lamp")
client.deprecate_thing_type(thingTypeName="lamp", undoDeprecate=True)
client.create_thing(thingName="lamp-4", thingTypeName="lamp")
client.deprecate_thing_type(thingTypeName="door")
client.delete_thing_type(thingTypeName="door")
refused("ResourceNotFoundException", client.describe_thing_type, thingTypeName="door")


# Tags of things, groups and types.
def tags(arn):
    pages = client.get_paginator("list_tags_for_resource").paginate(resourceArn=arn)
    return {tag["Key"]: tag["Value"] for page in pages for tag in page["tags"]}


thing = client.describe_thing(thingName="lamp-2")["thingArn"]
group = client.describe_thing_group(thingGroupName="building")["thingGroupArn"]
assert (tags(thing), tags(group)) == ({}, {"cost": "7"})
for arn in (thing, group, made["thingTypeArn"]):
    wanted = [{"Key": "cost", "Value": "8"}, {"Key": "Größe cm", "Value": "anna"}]
    client.tag_resource(resourceArn=arn, tags=wanted)
    client.untag_resource(resourceArn=arn, tagKeys=["cost", "nothing"])
    assert tags(arn) == {"Größe cm": "anna"}, tags(arn)
assert names("list_thing_groups_for_thing", thingName="lamp-2") == ["building"]
assert client.describe_thing(thingName="lamp-2")["version"] == 1, "groups and tags do not count"
other = client.create_thing_group(thingGroupName="other")["thingGroupArn"]
client.tag_resource(resourceArn=other, tags=wanted)
assert client.create_thing_group(thingGroupName="other")["thingGroupArn"] == other and tags(other)
refused("ResourceNotFoundException", client.tag_resource, resourceArn=thing + "9", tags=[])
refused("InvalidRequestException", client.list_tags_for_resource, resourceArn=thing.replace(":thing/", ":cert/"))

refused("InvalidRequestException", client.create_billing_group, billingGroupName="x")
refused("InvalidRequestException", client.list_billing_groups)
print("ok")
