"""An external CA with just-in-time registration of its devices."""

import json
import os
import subprocess
import tempfile
import time

from iot import args, client, everything, refused

folder = tempfile.mkdtemp()
with open(os.path.join(folder, "leaf.ext"), "w", encoding="utf-8") as leaf:
    leaf.write("basicConstraints=CA:FALSE\n")


def openssl(*words):
    subprocess.run(["openssl", *words], cwd=folder, check=True, capture_output=True)


def read(name):
    with open(os.path.join(folder, name), encoding="utf-8") as text:
        return text.read()


def authority(name):
    openssl("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", f"{name}.key", "-out", f"{name}.pem",
            "-days", "9", "-subj", f"/CN={name}", "-addext", "basicConstraints=critical,CA:TRUE")
    return read(f"{name}.pem")


def signed(by, name, subject):
    openssl("req", "-newkey", "rsa:2048", "-nodes", "-keyout", f"{name}.key", "-out", f"{name}.csr", "-subj", f"/CN={subject}")
    openssl("x509", "-req", "-in", f"{name}.csr", "-CA", f"{by}.pem", "-CAkey", f"{by}.key", "-CAcreateserial",
            "-days", "9", "-extfile", "leaf.ext", "-out", f"{name}.pem")
    return read(f"{name}.pem")


def is_accepted(name):
    """Returns whether the device is accepted. After a close without a response, clients retry until they time out."""
    command = ["timeout", "4", "mosquitto_pub", "-h", args.host, "-p", args.mqtts, "--cafile", args.ca, "-V", "311", "-q", "1"]
    command += ["--cert", f"{name}.pem", "--key", f"{name}.key", "-i", name, "-t", f"umbel/devices/{name}/x", "-m", "1"]
    return subprocess.run(command, cwd=folder, check=False, capture_output=True).returncode == 0


def known(ca):
    return {one["certificateId"]: one["status"] for one in everything("list_certificates_by_ca", "certificates", caCertificateId=ca)}


code = client.get_registration_code()["registrationCode"]
client.delete_registration_code()
assert len(code) == 64 and client.get_registration_code()["registrationCode"] == code

maker = authority("maker")
proof = signed("maker", "proof", code)
refused("InvalidRequestException", client.register_ca_certificate, caCertificate=maker)
wrong = signed("maker", "wrong", "0" * 64)
refused("RegistrationCodeValidationException", client.register_ca_certificate, caCertificate=maker, verificationCertificate=wrong)
authority("thief")
stolen = signed("thief", "stolen", code)
refused("RegistrationCodeValidationException", client.register_ca_certificate, caCertificate=maker, verificationCertificate=stolen)
refused("CertificateValidationException", client.register_ca_certificate, caCertificate=proof, verificationCertificate=proof)
brought = {"caCertificate": maker, "verificationCertificate": proof, "setAsActive": True, "allowAutoRegistration": True}
made = client.register_ca_certificate(**brought)
ca = made["certificateId"]
assert made["certificateArn"].endswith(f":cacert/{ca}"), made
again = refused("ResourceAlreadyExistsException", client.register_ca_certificate, **brought)
assert again["resourceId"] == ca, again
# Terraform reads the tags of every CA certificate.
client.tag_resource(resourceArn=made["certificateArn"], tags=[{"Key": "a", "Value": "1"}])
assert client.list_tags_for_resource(resourceArn=made["certificateArn"])["tags"] == [{"Key": "a", "Value": "1"}]

shown = client.describe_ca_certificate(certificateId=ca)
assert "registrationConfig" not in shown, shown
shown = shown["certificateDescription"]
assert (shown["status"], shown["autoRegistrationStatus"], shown["certificateMode"]) == ("ACTIVE", "ENABLE", "DEFAULT"), shown
assert shown["certificatePem"] == maker and shown["validity"]["notBefore"] < shown["validity"]["notAfter"], shown
refused("ResourceNotFoundException", client.describe_ca_certificate, certificateId="0" * 64)

signed("maker", "door-1", "door-1")
until = time.monotonic() + 30
while not known(ca):
    assert time.monotonic() < until, "it goes on record"
    assert not is_accepted("door-1"), "nobody activated it"
[(door, status)] = known(ca).items()
assert status == "PENDING_ACTIVATION", status
client.update_certificate(certificateId=door, newStatus="ACTIVE")
assert is_accepted("door-1")

client.update_ca_certificate(certificateId=ca, newStatus="INACTIVE")
signed("maker", "door-2", "door-2")
assert is_accepted("door-1") and not is_accepted("door-2") and len(known(ca)) == 1, "only nobody new comes in"
refused("CertificateStateException", client.delete_ca_certificate, certificateId=ca)
client.update_certificate(certificateId=door, newStatus="INACTIVE")
client.delete_ca_certificate(certificateId=ca)
refused("ResourceNotFoundException", client.describe_ca_certificate, certificateId=ca)

other = authority("other")
template = {"Resources": {
    "thing": {"Type": "AWS::IoT::Thing", "Properties": {"ThingName": {"Ref": "AWS::IoT::Certificate::CommonName"}}},
    "certificate": {"Type": "AWS::IoT::Certificate", "Properties": {
        "CertificateId": {"Ref": "AWS::IoT::Certificate::Id"}, "Status": "ACTIVE"}}}}
own = "topic/umbel/devices/${iot:Connection.Thing.ThingName}/*"
rights = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "iot:*", "Resource": ["client/*", own]}]}
client.create_policy(policyName="own", policyDocument=json.dumps(rights))
template["Resources"]["policy"] = {"Type": "AWS::IoT::Policy", "Properties": {"PolicyName": "own"}}
config = {"templateBody": json.dumps(template), "roleArn": "arn:aws:iam::123456789012:role/jitp"}
refused("InvalidRequestException", client.register_ca_certificate, caCertificate=other, certificateMode="SNI_ONLY",
        verificationCertificate=signed("other", "more", code))
missing = {"templateName": "nothing"}
refused("ResourceNotFoundException", client.register_ca_certificate, caCertificate=other, certificateMode="SNI_ONLY",
        registrationConfig=missing)
ca = client.register_ca_certificate(caCertificate=other, certificateMode="SNI_ONLY", registrationConfig=config)["certificateId"]
shown = client.describe_ca_certificate(certificateId=ca)
assert shown["registrationConfig"] == config, shown
shown = shown["certificateDescription"]
assert (shown["status"], shown["autoRegistrationStatus"], shown["certificateMode"]) == ("INACTIVE", "DISABLE", "SNI_ONLY"), shown
client.update_ca_certificate(certificateId=ca, newStatus="ACTIVE", newAutoRegistrationStatus="ENABLE")
signed("other", "lamp-1", "lamp-1")
until = time.monotonic() + 30
while not is_accepted("lamp-1"):
    assert time.monotonic() < until, "the template makes it a thing"
assert client.list_thing_principals(thingName="lamp-1")["principals"], "with its certificate"
client.update_ca_certificate(certificateId=ca, removeAutoRegistration=True)
shown = client.describe_ca_certificate(certificateId=ca)
assert shown["certificateDescription"]["autoRegistrationStatus"] == "DISABLE" and "registrationConfig" not in shown, shown

# The cluster's own CA accepts every certificate that it signed. AWS has no equivalent mode.
listed = [one["certificateId"] for one in everything("list_ca_certificates", "certificates")]
assert len(listed) == 2 and ca in listed, listed
[own] = [one for one in listed if one != ca]
for is_ascending, expected in [(True, [own, ca]), (False, [ca, own])]:
    listed = everything("list_ca_certificates", "certificates", ascendingOrder=is_ascending)
    assert [one["certificateId"] for one in listed] == expected, listed
refused("InvalidRequestException", client.update_ca_certificate, certificateId=own, newStatus="INACTIVE")
print("ok")
