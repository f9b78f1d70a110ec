"""Specs of every kind. Some use a shorthand, because responses return it as written."""

import hashlib
import json
from typing import Any

Json = dict[str, Any]

FIRMWARE = bytes(range(256))
END = "2099-01-01T00:00:00Z"
TEMPLATE = {
    "Parameters": {"Serial": {"Type": "String"}, "AWS::IoT::Certificate::Id": {"Type": "String"}},
    "Resources": {
        "thing": {"Type": "AWS::IoT::Thing", "Properties": {"ThingName": {"Ref": "Serial"}}},
        "certificate": {
            "Type": "AWS::IoT::Certificate",
            "Properties": {"CertificateId": {"Ref": "AWS::IoT::Certificate::Id"}, "Status": "ACTIVE"},
        },
    },
}
TYPE_WITH_FIELDS = {"telemetry": {"properties": {"fault": {"type": "string"}}}, "view": {"states": ["fault"]}}
PROFILE = {
    "history": False,
    "certificate": {"shared": "plugs", "client_ids": "{device}"},
    "policy": {"publish": "plugs/{device}/#", "subscribe": ["plugs/{device}/set"]},
    "messages": [{"topics": "plugs/{device}/state", "shadow": {"on": "{/on}"}}],
    "commands": {"toggle": {"topic": "plugs/{device}/set", "text": "toggle"}},
}
READ_DEVICES = [{"kinds": ["devices"], "verbs": ["read"]}]
END_USER_ROLE = {"rights": READ_DEVICES, "end_user": True, "devices": "owner:${umbel:Subject}"}
ROLLOUT = {
    "draft": True,
    "targets": {"query": "type:camera"},
    "stages": [{"size": 1}, {"size": "100%", "gate": {"offline": {"query": "*", "max": "5%"}}}],
    "abort": [{"threshold": "10%", "min_finished": 5}],
    "schedule": {"end": END, "windows": [{"days": ["mon"], "start": "22:00", "duration": "1h"}]},
}
ACTIONS: list[Json] = [
    {"command": {"name": "reboot"}},
    {"configuration": {"name": "configuration-0", "version": "v1.0"}},
    {"job": {"document": {"step": 1}}},
    {"shadow": {"desired": {"on": True, "old": None}}},
    {"renew_certificate": {}},
    {"edit": {"tags": {"old": None}}},
    {"firmware": {"artifact": "artifact-0"}},
]
ALERT_RULES: list[Json] = [
    *(
        {"type": name}
        for name in [
            "rollout",
            "rollout_failures",
            "certificate",
            "node",
            "sink",
            "site",
            "device_import",
        ]
    ),
    {"type": "sink", "worker_pools": True},
    {"type": "offline", "above": "10%", "for": "1m"},
    {"type": "query", "match": "site:hq"},
    {"type": "metric", "metric": "m", "value_above": 1.5},
    {"type": "absent", "metric": "m", "silent_for": "1m"},
    {"type": "state", "state": "fault", "is_not": ["OK", False]},
    {"type": "stream", "stream": "telemetry", "silent_for": "1m"},
]
# The other kinds get a description.
EDITS: dict[str, Json] = {
    "user": {"roles": ["viewer"]},
    "policy": {"Id": "edited"},
    "setting": {"job": True},
    "silence": {"comment": "edited"},
}


def _destinations(port: int) -> dict[str, list[Json]]:
    address = f"127.0.0.1:{port}"
    url = f"https://{address}"
    aws = {"region": "us-east-1", "access_key_id": "a", "secret_access_key": "b", "url": url}
    sinks: list[Json] = [
        {"type": "webhook", "url": url, "secret": "hush", "streams": "telemetry", "spool": {"size": "2MiB"}},
        {"type": "kafka", "brokers": [address], "topic": "t", "compression": "none"},
        {"type": "postgres", "url": f"postgres://me@{address}/db"},
        {"type": "mqtt", "url": f"mqtt://{address}", "in": [{"filter": "a"}], "mqtt_version": 5},
        {"type": "lambda", **aws},
        {"type": "sqs", **aws},
    ]
    channels: list[Json] = [
        {"type": "webhook", "url": url},
        {"type": "slack", "webhook_url": url},
        {"type": "telegram", "token": "1:a", "chat_id": 1, "base_url": url},
        {"type": "email", "host": "127.0.0.1", "port": port, "from": "a@example.com", "to": "b@example.com"},
        {"type": "mqtt", "topic": "alerts"},
    ]
    authorizers = [{"type": "aws"}, {"type": "http"}, {"type": "jwt", "issuer": url, "audience": "a"}]
    return {
        "sink": [spec | {"paused": True} for spec in sinks],
        "channel": [spec | {"disabled": True} for spec in channels],
        "authorizer": [{"url": url, "disabled": True, **spec} for spec in authorizers],
    }


def specs(port: int, ca: str) -> dict[str, list[Json]]:
    """Return the specs by kind, dependencies first. Every destination is the given local port."""
    statement = {"Effect": "Allow", "Action": "iot:Connect", "Resource": "*"}
    destinations = _destinations(port)
    jwt = next(spec for spec in destinations["authorizer"] if spec["type"] == "jwt")
    destinations["authorizer"].append(jwt | {"role": "role-1"})
    return {
        "role": [{"rights": READ_DEVICES, "devices": "site:hq"}, END_USER_ROLE],
        **destinations,
        "site": [{"zones": [{"name": "hall", "floors": [1, "B"]}], "gps": {"lat": 1.5, "lng": 2.5}}],
        "group": [{"tags": {"a": "b"}}],
        "type": [
            {"deprecated": True, "shadows": {"$classic": {"desired": {"type": "object"}, "metadata": False}}},
            TYPE_WITH_FIELDS,
        ],
        "policy": [{"Version": "2012-10-17", "Statement": [statement]}],
        "user": [{"roles": ["operator"], "disabled": True, "email": "anna@example.com"}],
        "token": [{"user": "user-0", "expires_at": END}],
        "setting": [{"thing": True}],
        "template": [{"document": TEMPLATE, "enabled": True}, {"document": json.dumps(TEMPLATE)}],
        "authority": [{"certificate": ca, "newcomers": "register", "template": "template-0"}],
        "stream": [{"topics": ["meters/{device}"], "history": False, "metrics": [{"pointer": "/watts"}]}],
        "profile": [PROFILE],
        "rule": [{"sql": "SELECT * FROM 'a'", "actions": [{"type": "republish", "topic": "b"}]}],
        "alert_rule": ALERT_RULES,
        "silence": [{"ends_at": END}],
        "configuration": [{"versions": {"v1.0": {"interval": 30}}}],
        "command": [{"payload": {"delay": 5}}],
        "artifact": [{"version": "1.0.0", "size": len(FIRMWARE), "sha256": hashlib.sha256(FIRMWARE).hexdigest()}],
        "rollout": [ROLLOUT | {"action": action} for action in ACTIONS],
    }
