"""Policies in the control plane API: versions, attachment to certificates, and the resulting permissions."""

import json
import os
import tempfile

import boto3
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import ClientError
from common import eventually
from iot import args, client, everything, refused

folder = tempfile.mkdtemp()


def allowing(*things):
    shadows = [f"arn:aws:iot:eu-central-1:000000000000:thing/{thing}" for thing in things]
    statement = {"Effect": "Allow", "Action": "iot:GetThingShadow", "Resource": shadows}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def names(policies):
    return [policy["policyName"] for policy in policies]


# Create, get and list.
made = client.create_policy(policyName="lamps", policyDocument=allowing("1"))
assert made["policyVersionId"] == "1" and made["policyArn"].endswith(":policy/lamps"), made
taken = refused("ResourceAlreadyExistsException", client.create_policy, policyName="lamps", policyDocument=allowing("2"))
assert taken["resourceArn"] == made["policyArn"], taken
refused("MalformedPolicyException", client.create_policy, policyName="bad", policyDocument="{}")
shown = client.get_policy(policyName="lamps")
assert json.loads(shown["policyDocument"]) == json.loads(allowing("1")), shown
assert shown["defaultVersionId"] == "1" and shown["creationDate"] <= shown["lastModifiedDate"], shown
refused("ResourceNotFoundException", client.get_policy, policyName="nothing")
for name in ["doors", "gates"]:
    client.create_policy(policyName=name, policyDocument=allowing(name))
assert names(everything("list_policies", "policies")) == ["doors", "gates", "lamps"]
assert names(everything("list_policies", "policies", ascendingOrder=True)) == ["lamps", "doors", "gates"]


# At most five versions. Version numbers are never reused.
def versions():
    listed = client.list_policy_versions(policyName="lamps")["policyVersions"]
    return {one["versionId"]: one["isDefaultVersion"] for one in listed}


def add(thing, **parameters):
    return client.create_policy_version(policyName="lamps", policyDocument=allowing(thing), **parameters)


for number in range(2, 6):
    added = add(str(number), setAsDefault=number == 3)
    assert (added["policyVersionId"], added["isDefaultVersion"]) == (str(number), number == 3), added
assert versions() == {str(number): number == 3 for number in range(1, 6)}, versions()
refused("VersionsLimitExceededException", add, thing="6")
refused("DeleteConflictException", client.delete_policy_version, policyName="lamps", policyVersionId="3")
client.delete_policy_version(policyName="lamps", policyVersionId="5")
refused("ResourceNotFoundException", client.delete_policy_version, policyName="lamps", policyVersionId="5")
assert add("6")["policyVersionId"] == "6"
refused("ResourceNotFoundException", client.set_default_policy_version, policyName="lamps", policyVersionId="5")
client.set_default_policy_version(policyName="lamps", policyVersionId="6")
assert [number for number, holds in versions().items() if holds] == ["6"], versions()
shown = client.get_policy_version(policyName="lamps", policyVersionId="1")
assert json.loads(shown["policyDocument"]) == json.loads(allowing("1")) and not shown["isDefaultVersion"], shown
refused("ResourceNotFoundException", client.get_policy_version, policyName="lamps", policyVersionId="9")
refused("MalformedPolicyException", client.create_policy_version, policyName="lamps", policyDocument="{}")
refused("DeleteConflictException", client.delete_policy, policyName="lamps")

# A device gets its permissions from the policies attached to its certificate.
for thing in ["lamp", "6", "doors", "gates"]:
    client.create_thing(thingName=thing)
keys = client.create_keys_and_certificate(setAsActive=True)
arn, name = keys["certificateArn"], keys["certificateId"]
client.attach_thing_principal(thingName="lamp", principal=arn)


def file(name, text):
    path = os.path.join(folder, name)
    with open(path, "w", encoding="utf-8") as out:
        out.write(text)
    return path


pair = file("cert.pem", keys["certificatePem"]), file("cert.key", keys["keyPair"]["PrivateKey"])
device = boto3.client(
    "iot-data",
    endpoint_url=f"https://{args.host}:{args.port}",
    config=Config(client_cert=pair, signature_version=UNSIGNED),
)


def reads():
    """Returns the things whose shadows the device may read."""

    def may(thing):
        try:
            device.get_thing_shadow(thingName=thing)
        except ClientError as error:
            return error.response["Error"]["Code"] == "ResourceNotFoundException"
        return True

    return [thing for thing in ["lamp", "6", "doors", "gates"] if may(thing)]


assert reads() == ["lamp"], "without a policy of its own it speaks for itself"
for _ in range(2):
    client.attach_policy(policyName="lamps", target=arn)
assert reads() == ["6"], reads()
client.attach_principal_policy(policyName="doors", principal=arn)
assert reads() == ["6", "doors"], reads()
assert names(everything("list_attached_policies", "policies", target=arn)) == ["doors", "lamps"]
assert names(everything("list_principal_policies", "policies", principal=arn)) == ["doors", "lamps"]
assert everything("list_targets_for_policy", "targets", policyName="lamps") == [arn]
assert everything("list_policy_principals", "principals", policyName="doors") == [arn]
assert everything("list_targets_for_policy", "targets", policyName="gates") == []
refused("ResourceNotFoundException", client.list_targets_for_policy, policyName="nothing")
refused("ResourceNotFoundException", client.attach_policy, policyName="nothing", target=arn)
unknown = arn.replace(name, "0" * 64)
refused("ResourceNotFoundException", client.attach_policy, policyName="lamps", target=unknown)
group = arn.split(":cert/")[0] + ":thinggroup/lamps"
refused("ResourceNotFoundException", client.attach_policy, policyName="lamps", target=group)

# The device also inherits the policies of its groups and their ancestors.
client.create_thing_group(thingGroupName="lamps")
hall = client.create_thing_group(thingGroupName="hall", parentGroupName="lamps")["thingGroupArn"]
for policy in ["gates", "doors", "doors"]:
    client.attach_policy(policyName=policy, target=group)
assert everything("list_targets_for_policy", "targets", policyName="doors") == [group, arn]
assert client.list_targets_for_policy(policyName="doors")["targets"] == [group, arn]
assert everything("list_attached_policies", "policies", target=hall) == []
assert names(everything("list_attached_policies", "policies", target=hall, recursive=True)) == ["doors", "gates"]
refused("DeleteConflictException", client.delete_policy, policyName="gates")
client.add_thing_to_thing_group(thingName="lamp", thingGroupName="hall")
eventually("the policy of the group holds", lambda: reads() == ["6", "doors", "gates"])
client.remove_thing_from_thing_group(thingName="lamp", thingGroupName="hall")
assert reads() == ["6", "doors"], reads()
for policy in ["gates", "doors"]:
    client.detach_policy(policyName=policy, target=group)

# A policy change applies to the next request.
client.set_default_policy_version(policyName="lamps", policyVersionId="1")
assert reads() == ["doors"], reads()
for number in ["2", "3", "4", "6"]:
    client.delete_policy_version(policyName="lamps", policyVersionId=number)
refused("DeleteConflictException", client.delete_policy, policyName="lamps")
client.detach_principal_policy(policyName="doors", principal=arn)
assert reads() == [], reads()

# Delete in the order that cleanup scripts use.
client.update_certificate(certificateId=name, newStatus="INACTIVE")
client.detach_thing_principal(thingName="lamp", principal=arn)
refused("DeleteConflictException", client.delete_certificate, certificateId=name)
for policy in ["lamps", "lamps", "nothing"]:
    client.detach_policy(policyName=policy, target=arn)
client.delete_certificate(certificateId=name)
for policy in ["lamps", "doors", "gates"]:
    client.delete_policy(policyName=policy)
refused("ResourceNotFoundException", client.delete_policy, policyName="lamps")
assert everything("list_policies", "policies") == []

# Terraform reads the tags of every policy. The condition is the one that AWS recommends for devices.
attached = {"Bool": {"iot:Connection.Thing.IsAttached": "true"}}
statement = {"Effect": "Allow", "Action": "iot:Connect", "Resource": "*", "Condition": attached}
document = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
arn = client.create_policy(policyName="tagged", policyDocument=document, tags=[{"Key": "a", "Value": "1"}])["policyArn"]
client.tag_resource(resourceArn=arn, tags=[{"Key": "b", "Value": "2"}])
assert [tag["Key"] for tag in client.list_tags_for_resource(resourceArn=arn)["tags"]] == ["a", "b"]
client.untag_resource(resourceArn=arn, tagKeys=["a"])
assert client.list_tags_for_resource(resourceArn=arn)["tags"] == [{"Key": "b", "Value": "2"}]
client.delete_policy(policyName="tagged")
client.create_policy(policyName="tagged", policyDocument=document)
assert client.list_tags_for_resource(resourceArn=arn)["tags"] == []
print("ok")
