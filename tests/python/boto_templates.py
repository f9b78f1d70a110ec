"""Provisioning templates, claims and RegisterThing over the control plane."""

import json
import os
import subprocess
import tempfile
import time

from iot import args, client, everything, refused

folder = tempfile.mkdtemp()
ROLE = "arn:aws:iam::000000000000:role/provisioning"
HOOK = {"payloadVersion": "2020-04-01", "targetArn": "arn:aws:lambda:eu-central-1:000000000000:function:inventory"}


def document(name, certificate, **parameters):
    certificate = {"Type": "AWS::IoT::Certificate", "Properties": {**certificate, "Status": "ACTIVE"}}
    thing = {"ThingName": name, "ThingTypeName": "lamp", "AttributePayload": {"made": "here"}}
    policy = {"Type": "AWS::IoT::Policy", "Properties": {"PolicyName": "device"}}
    thing = {"Type": "AWS::IoT::Thing", "Properties": thing}
    resources = {"lamp": thing, "paper": certificate, "rights": policy}
    return json.dumps({"Parameters": parameters, "Resources": resources}, indent=2)


def of_fleet(prefix):
    name = {"Fn::Join": ["", [prefix, {"Ref": "SerialNumber"}]]}
    certificate = {"CertificateId": {"Ref": "AWS::IoT::Certificate::Id"}}
    return document(name, certificate, SerialNumber={"Type": "String"})


def file(name, text):
    path = os.path.join(folder, name)
    with open(path, "w", encoding="utf-8") as out:
        out.write(text)
    return path


# Create, update and describe.
lamps = {"templateName": "lamps", "templateBody": of_fleet("lamp-"), "provisioningRoleArn": ROLE}
made = client.create_provisioning_template(**lamps, description="Lamps", enabled=True, tags=[{"Key": "a", "Value": "1"}])
assert client.list_tags_for_resource(resourceArn=made["templateArn"])["tags"] == [{"Key": "a", "Value": "1"}]
assert made["defaultVersionId"] == 1 and made["templateArn"].endswith(":provisioningtemplate/lamps"), made
taken = refused("ResourceAlreadyExistsException", client.create_provisioning_template, **lamps)
assert taken["resourceArn"] == made["templateArn"], taken
spoilt = {**lamps, "templateName": "spoilt", "templateBody": lamps["templateBody"].replace("Fn::Join", "Fn::Joined")}
why = refused("InvalidRequestException", client.create_provisioning_template, **spoilt)
assert "templateBody/Resources/lamp" in why["Error"]["Message"], why
refused("InvalidRequestException", client.create_provisioning_template, **{**lamps, "templateName": "a.b"})
client.create_provisioning_template(**{**lamps, "templateName": "doors"}, type="JITP")

shown = client.describe_provisioning_template(templateName="lamps")
assert (shown["templateBody"], shown["provisioningRoleArn"]) == (lamps["templateBody"], ROLE), shown
assert (shown["enabled"], shown["type"], shown["description"]) == (True, "FLEET_PROVISIONING", "Lamps"), shown
client.update_provisioning_template(templateName="lamps", enabled=False, preProvisioningHook=HOOK)
shown = client.describe_provisioning_template(templateName="lamps")
assert (shown["enabled"], shown["preProvisioningHook"]) == (False, HOOK), shown
client.update_provisioning_template(templateName="lamps", enabled=True, removePreProvisioningHook=True)
assert "preProvisioningHook" not in client.describe_provisioning_template(templateName="lamps")
refused("InvalidRequestException", client.update_provisioning_template, templateName="doors", preProvisioningHook=HOOK)
refused("ResourceNotFoundException", client.update_provisioning_template, templateName="nothing", enabled=True)
names = [one["templateName"] for one in everything("list_provisioning_templates", "templates")]
assert names == ["doors", "lamps"], names


# At most five versions. Version numbers are never reused, and the default version cannot be deleted.
def versions():
    pages = everything("list_provisioning_template_versions", "versions", templateName="lamps")
    return [(one["versionId"], one["isDefaultVersion"]) for one in pages]


def add(prefix, **more):
    body = of_fleet(prefix)
    return client.create_provisioning_template_version(templateName="lamps", templateBody=body, **more)["versionId"]


assert [add("bulb-", setAsDefault=True), add("c-"), add("d-"), add("e-")] == [2, 3, 4, 5]
refused("VersionsLimitExceededException", add, prefix="f-")
client.delete_provisioning_template_version(templateName="lamps", versionId=5)
assert add("f-") == 6
assert versions() == [(1, False), (2, True), (3, False), (4, False), (6, False)], versions()
refused("DeleteConflictException", client.delete_provisioning_template_version, templateName="lamps", versionId=2)
refused("ResourceNotFoundException", client.describe_provisioning_template_version, templateName="lamps", versionId=5)
first = client.describe_provisioning_template_version(templateName="lamps", versionId=1)
assert (first["templateBody"], first["isDefaultVersion"]) == (lamps["templateBody"], False), first
client.update_provisioning_template(templateName="lamps", defaultVersionId=6)
shown = client.describe_provisioning_template(templateName="lamps")
assert (shown["defaultVersionId"], shown["templateBody"]) == (6, of_fleet("f-")), shown


# A claim certificate provisions devices only with its own template, and does not appear in listings.
def asked(topic, payload, claim, answer="accepted"):
    topic = f"$aws/{topic}"
    pair = ["--cert", file("claim.pem", claim["certificatePem"])]
    pair += ["--key", file("claim.key", claim["keyPair"]["PrivateKey"])]
    line = ["mosquitto_rr", "-h", args.host, "-p", args.mqtts, "--cafile", args.ca, *pair, "-q", "1", "-W", "20"]
    line += ["-i", "box", "-t", topic, "-e", f"{topic}/{answer}", "-m", json.dumps(payload)]
    return json.loads(subprocess.run(line, check=True, capture_output=True, text=True).stdout)


def provision(template, claim, answer="accepted"):
    token = asked("certificates/create/json", {}, claim)["certificateOwnershipToken"]
    payload = {"certificateOwnershipToken": token, "parameters": {"SerialNumber": "1"}}
    return asked(f"provisioning-templates/{template}/provision/json", payload, claim, answer)


claim = client.create_provisioning_claim(templateName="lamps")
left = claim["expiration"].timestamp() - time.time()
assert 240 < left <= 301, claim["expiration"]
assert claim["certificateId"] not in {one["certificateId"] for one in everything("list_certificates", "certificates")}
assert provision("lamps", claim)["thingName"] == "f-1"
other = provision("doors", claim, "rejected")
assert other["errorCode"] == "AccessDenied", other
refused("ResourceNotFoundException", client.create_provisioning_claim, templateName="nothing")


# RegisterThing: with a CSR, with a registered certificate, and with conflicts.
def registered(certificate, **parameters):
    wanted = {name: {"Type": "String"} for name in parameters}
    return {"templateBody": document({"Ref": "Name"}, certificate, **wanted), "parameters": parameters}


request = ["openssl", "req", "-new", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=any"]
request += ["-keyout", os.path.join(folder, "own.key")]
request = subprocess.run(request, check=True, capture_output=True, text=True).stdout
made = client.register_thing(**registered({"CertificateSigningRequest": {"Ref": "Csr"}}, Name="hall", Csr=request))
assert "BEGIN CERTIFICATE" in made["certificatePem"], made
assert made["resourceArns"]["lamp"].endswith(":thing/hall"), made
assert everything("list_thing_principals", "principals", thingName="hall") == [made["resourceArns"]["paper"]]
hall = client.describe_thing(thingName="hall")
assert (hall["thingTypeName"], hall["attributes"]["made"]) == ("lamp", "here"), hall

known = client.create_keys_and_certificate()["certificateId"]
by_id = {"CertificateId": {"Ref": "Id"}}
client.register_thing(**registered(by_id, Name="porch", Id=known))
status = client.describe_certificate(certificateId=known)["certificateDescription"]["status"]
assert status == "ACTIVE", status
refused("ResourceRegistrationFailureException", client.register_thing, **registered(by_id, Name="attic", Id=known))
missing = registered(by_id, Name="attic", Id=known)
refused("InvalidRequestException", client.register_thing, **{**missing, "parameters": {"Name": "attic"}})
missing["templateBody"] = missing["templateBody"].replace('"device"', '"nothing"')
refused("ResourceRegistrationFailureException", client.register_thing, **missing)
grouped = registered({"CertificateSigningRequest": {"Ref": "Csr"}}, Name="attic", Csr=request)
grouped["templateBody"] = grouped["templateBody"].replace('"ThingTypeName"', '"ThingGroups": ["roof"], "ThingTypeName"')
assert "roof" in refused("ResourceRegistrationFailureException", client.register_thing, **grouped)["Error"]["Message"]
refused("ResourceNotFoundException", client.describe_thing, thingName="attic")
client.create_thing_group(thingGroupName="roof")
client.register_thing(**grouped)
assert everything("list_things_in_thing_group", "things", thingGroupName="roof") == ["attic"]
task = {"templateBody": "{}", "inputFileBucket": "bucket", "inputFileKey": "key", "roleArn": ROLE}
refused("InvalidRequestException", client.start_thing_registration_task, **task)

client.delete_provisioning_template(templateName="lamps")
refused("ResourceNotFoundException", client.delete_provisioning_template, templateName="lamps")
print("ok")
