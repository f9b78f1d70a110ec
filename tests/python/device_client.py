"""Provisions and renews a camera with RSA keys, using the request sequence of the AWS IoT Device Client."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from mqtt import Client

folder, port, source = sys.argv[1:]
os.chdir(folder)


def connect(name: str, pair: str) -> Client:
    return Client(port, name, ("ca/ca.pem", f"{pair}.pem", f"{pair}.key"), source)


def ask(client: Client, topic: str, payload: object, answer: str) -> Any:
    client.subscribe(f"{topic}/accepted")
    client.subscribe(f"{topic}/rejected")
    client.publish(topic, payload)
    return client.receive(f"{topic}/{answer}")


def provision(client: Client, pair: str, serial: str, answer: str = "accepted") -> Any:
    openssl = f"openssl req -new -newkey rsa:2048 -nodes -subj /CN=camera -keyout {pair}.key"
    request = subprocess.run(openssl.split(), check=True, capture_output=True, text=True).stdout
    made = ask(client, "$aws/certificates/create-from-csr/json", {"certificateSigningRequest": request}, "accepted")
    Path(f"{pair}.pem").write_text(made["certificatePem"], encoding="ascii")
    wish = {"certificateOwnershipToken": made["certificateOwnershipToken"], "parameters": {"SerialNumber": serial}}
    told = ask(client, "$aws/provisioning-templates/lamps/provision/json", wish, answer)
    client.close()
    return told


# The device connects with its future name as the client ID, and keeps its session.
assert provision(connect("lamp-1", "factory/batch-7"), "first", "1")["thingName"] == "lamp-1"
other = provision(connect("lamp-1", "first"), "other", "2", "rejected")
assert (other["statusCode"], other["errorCode"]) == (403, "AccessDenied") and "lamp-1" in other["errorMessage"], other
assert provision(connect("lamp-1", "first"), "next", "1")["thingName"] == "lamp-1"
assert ask(connect("lamp-1", "next"), "$aws/things/lamp-1/shadow/get", {}, "rejected")["code"] == 404
print("ok")
