"""Compares a node's CPU time for creating N and 10 N resources: measure_growth.py BINARY [KIND...]."""

import http.client
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ALLOW = {"Effect": "Allow", "Action": "iot:Connect", "Resource": "*"}
THING = {"Type": "AWS::IoT::Thing", "Properties": {"ThingName": "a"}}
CERTIFICATE = {"Type": "AWS::IoT::Certificate", "Properties": {"CertificateId": {"Ref": "AWS::IoT::Certificate::Id"}}}
# `@` stands for the name of the resource.
SPECS = {
    "sites": {},
    "groups": {"query": "site:@"},
    "types": {},
    "policies": {"Version": "2012-10-17", "Statement": [ALLOW]},
    "roles": {"rights": [{"kinds": ["devices"], "verbs": ["read"]}]},
    "users": {"roles": ["viewer"]},
    "tokens": {"user": "admin"},
    "templates": {"document": {"Resources": {"device": THING, "certificate": CERTIFICATE}}},
    "configurations": {"site": "@", "versions": {"v1.0": {f"key_{n}": n for n in range(60)}}},
    "commands": {"payload": {}},
    "rollouts": {"targets": {"query": "site:@"}, "action": {"command": {"name": "reboot"}}},
    "streams": {"topics": ["@/{device}"]},
    "channels": {"type": "mqtt", "topic": "alerts/@"},
    "alert-rules": {"type": "offline", "devices": "site:@"},
    "silences": {"devices": "site:@", "ends_at": time.strftime("%FT%TZ", time.gmtime(time.time() + 86_400))},
}


def cpu_seconds(pid):
    """Reads the CPU clock of a process, which is more precise than /proc."""
    return time.clock_gettime((~pid << 3) | 2)


def measure(kind, home):
    """Returns the CPU time after each resource, up to 1,000 or the limit of the kind."""
    ports = Path(home, "ports.json")
    command = [sys.argv[1], "dev", "--any-port", "--data", home, "--ports-file", ports]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as node:
        try:
            while not (ports.exists() and ports.stat().st_size):
                assert node.poll() is None, "the node ended"
                time.sleep(0.05)
            # The first seconds of a node would inflate the smaller sample.
            time.sleep(2)
            connection = http.client.HTTPConnection(json.loads(ports.read_text())["http"], timeout=30)
            token = Path(home, "state/local-admin-token").read_text().strip()
            headers = {"content-type": "application/json", "authorization": f"Bearer {token}"}
            start, used = cpu_seconds(node.pid), []
            for number in range(1_000):
                body = json.dumps({"spec": SPECS[kind]}).replace("@", f"n{number}")
                connection.request("PUT", f"/api/v1/{kind}/n{number}", body, headers)
                response = connection.getresponse()
                text = response.read()
                if response.status != 201:
                    print(f"{kind}: stopped at {number}: {json.loads(text)['detail']}")
                    break
                used.append(cpu_seconds(node.pid) - start)
            return used
        finally:
            node.terminate()


for kind in sys.argv[2:] or SPECS:
    with tempfile.TemporaryDirectory() as home:
        used = measure(kind, home)
    if count := len(used) // 10:
        few, many = used[count - 1], used[10 * count - 1]
        print(f"{kind}: {few:.3f} s for {count}, {many:.3f} s for {10 * count}: {many / few:.1f} times", flush=True)
