"""Certificates in the control plane API, and the access that they grant."""

import os
import subprocess
import tempfile

import boto3
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import ClientError
from iot import args, client, everything, refused

folder = tempfile.mkdtemp()


def file(name, text):
    path = os.path.join(folder, name)
    with open(path, "w", encoding="utf-8") as out:
        out.write(text)
    return path


def opens(made, thing):
    """Whether this certificate authorizes reading the thing's shadow."""
    pair = file("cert.pem", made["certificatePem"]), file("cert.key", made["keyPair"]["PrivateKey"])
    device = boto3.client(
        "iot-data",
        endpoint_url=f"https://{args.host}:{args.port}",
        config=Config(client_cert=pair, signature_version=UNSIGNED),
    )
    try:
        device.get_thing_shadow(thingName=thing)
    except ClientError as error:
        return error.response["Error"]["Code"] == "ResourceNotFoundException"
    return True


client.create_thing(thingName="lamp")
client.create_thing(thingName="other")
made = client.create_keys_and_certificate(setAsActive=True)
arn, name = made["certificateArn"], made["certificateId"]
assert arn.endswith(f":cert/{name}") and "PUBLIC KEY" in made["keyPair"]["PublicKey"], made
assert not opens(made, "lamp"), "it is nobody's yet"

client.attach_thing_principal(thingName="lamp", principal=arn)
client.attach_thing_principal(thingName="lamp", principal=arn)
assert opens(made, "lamp") and not opens(made, "other")
assert everything("list_thing_principals", "principals", thingName="lamp") == [arn]
assert everything("list_principal_things", "things", principal=arn) == ["lamp"]
exclusive = {"thingPrincipalType": "EXCLUSIVE_THING"}
assert everything("list_thing_principals_v2", "thingPrincipalObjects", thingName="lamp") == [{"principal": arn, **exclusive}]
assert everything("list_principal_things_v2", "principalThingObjects", principal=arn) == [{"thingName": "lamp", **exclusive}]
assert not everything("list_principal_things_v2", "principalThingObjects", principal=arn, thingPrincipalType="NON_EXCLUSIVE_THING")
refused("InvalidRequestException", client.attach_thing_principal, thingName="other", principal=arn)
refused("ResourceNotFoundException", client.attach_thing_principal, thingName="nothing", principal=arn)
unknown = arn.replace(name, "0" * 64)
refused("ResourceNotFoundException", client.attach_thing_principal, thingName="lamp", principal=unknown)

shown = client.describe_certificate(certificateId=name)["certificateDescription"]
assert (shown["status"], shown["certificatePem"]) == ("ACTIVE", made["certificatePem"]), shown
assert shown["validity"]["notBefore"] < shown["validity"]["notAfter"], shown
refused("ResourceNotFoundException", client.describe_certificate, certificateId="0" * 64)

asked = []
for key in ["rsa:2048", "ec -pkeyopt ec_paramgen_curve:P-256", "ec -pkeyopt ec_paramgen_curve:P-384", "ed25519"]:
    request = ["openssl", "req", "-new", "-newkey", *key.split(), "-nodes", "-subj", "/CN=any"]
    request += ["-keyout", os.path.join(folder, "own.key")]
    request = subprocess.run(request, check=True, capture_output=True, text=True).stdout
    second = client.create_certificate_from_csr(certificateSigningRequest=request)
    asked.append(second["certificateId"])
shown = client.describe_certificate(certificateId=second["certificateId"])["certificateDescription"]
assert shown["status"] == "INACTIVE", shown
refused("InvalidRequestException", client.create_certificate_from_csr, certificateSigningRequest="x")

with open(args.cert, encoding="utf-8") as issued:
    issued = issued.read()
brought = client.register_certificate(certificatePem=issued, status="ACTIVE")
again = refused("ResourceAlreadyExistsException", client.register_certificate, certificatePem=issued)
assert again["resourceId"] == brought["certificateId"], again
refused("CertificateValidationException", client.register_certificate_without_ca, certificatePem="x")

known = {one["certificateId"] for one in everything("list_certificates", "certificates")}
assert known == {name, brought["certificateId"], *asked}, known
by_age = [name, *asked, brought["certificateId"]]
for is_ascending, expected in [(True, by_age), (False, by_age[::-1])]:
    listed = everything("list_certificates", "certificates", ascendingOrder=is_ascending)
    assert [one["certificateId"] for one in listed] == expected, listed
refused("InvalidRequestException", client.list_certificates, marker="AAAA")

# Delete in the order that cleanup scripts use.
refused("InvalidRequestException", client.delete_thing, thingName="lamp")
refused("CertificateStateException", client.delete_certificate, certificateId=name)
client.update_certificate(certificateId=name, newStatus="INACTIVE")
assert not opens(made, "lamp")
refused("DeleteConflictException", client.delete_certificate, certificateId=name)
refused("InvalidRequestException", client.update_certificate, certificateId=name, newStatus="PENDING_TRANSFER")
for _ in range(2):
    client.detach_thing_principal(thingName="lamp", principal=arn)
client.delete_thing(thingName="lamp")
client.delete_certificate(certificateId=name)
refused("ResourceNotFoundException", client.describe_certificate, certificateId=name)
print("ok")
