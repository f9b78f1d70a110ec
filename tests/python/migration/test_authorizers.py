"""The three dialects of external authentication."""

import base64
import json
import time
import urllib.parse

import requests
from awsiot import mqtt_connection_builder
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from stand_ins import PEM, policy, serve, statement

KEY = rsa.generate_private_key(65537, 2048)
ACL = [{"permission": "allow", "action": "publish", "topic": "own/${clientid}/#"}]
REJECTED, BUSY = 0x86, 0x89


def sign(text):
    return KEY.sign(text.encode(), padding.PKCS1v15(), hashes.SHA256())


def url_safe(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def test_an_aws_authorizer_gets_only_signed_tokens_and_is_asked_again(node):
    response = {
        "isAuthenticated": True,
        "principalId": "ada",
        "refreshAfterInSeconds": 1,
        "policyDocuments": [policy(statement("Connect", "client/*"), statement("Publish", "topic/open"))],
    }
    url, events = serve(lambda _: (200, response))
    node.put(
        "authorizers/signed",
        type="aws",
        url=url,
        token_key="token",
        signing_keys=[KEY.public_key().public_bytes(PEM, serialization.PublicFormat.SubjectPublicKeyInfo).decode()],
    )
    signature = base64.b64encode(sign("secret")).decode()
    parameters = {
        "x-amz-customauthorizer-name": "signed",
        "x-amz-customauthorizer-signature": signature,
        "token": "secret",
    }
    username = "ada?" + urllib.parse.urlencode(parameters)
    assert (node.connect("app", username=username + "2").code, events) == (REJECTED, [])
    for build in [
        mqtt_connection_builder.direct_with_custom_authorizer,
        mqtt_connection_builder.websockets_with_custom_authorizer,
    ]:
        connection = build(
            endpoint="localhost",
            ca_filepath=node.ca,
            client_id="sdk",
            auth_username="ada",
            auth_password="pw",
            auth_authorizer_name="signed",
            auth_authorizer_signature=signature,
            auth_token_key_name="token",
            auth_token_value="secret",
        )
        connection.connect().result(60)
        connection.disconnect().result(60)
    assert (events[0]["token"], events[0]["signatureVerified"], events[0]["protocolData"]["mqtt"]["password"]) == (
        "secret",
        True,
        "cHc=",
    )
    assert [
        requests.post(f"https://localhost/topics/{topic}", headers=parameters, verify=node.ca).status_code
        for topic in ["open", "closed"]
    ] == [200, 403]
    app = node.connect("app", username=username)
    assert (app.may_publish("open"), app.may_publish("closed")) == (True, False)
    response["isAuthenticated"] = False
    assert app.is_disconnected()


def test_an_http_authorizer_is_cached_and_its_failure_allows_nothing(node):
    responses = {
        "good": (200, {"result": "allow", "acl": ACL}),
        "bad": (200, {"result": "deny"}),
        "down": (503, {"result": "allow"}),
        "odd": (200, "allow"),
    }
    url, calls = serve(lambda request: responses[request["password"]])
    node.put("authorizers/default", type="http", url=url, cache_for="1h")
    assert [node.connect("phone", username="ada", password=password).code for password in responses] == [
        0,
        REJECTED,
        BUSY,
        BUSY,
    ]
    phone = node.connect("phone", username="ada", password="good")
    assert (len(calls), phone.may_publish("own/phone/a"), phone.may_publish("own/other")) == (4, True, False)
    node.put("authorizers/default", type="http", url="http://127.0.0.1:9/")
    assert phone.is_disconnected()
    assert node.connect("phone", username="ada", password="good").code == BUSY


def test_a_jwt_authenticates_the_device_that_it_names(node):
    url, _ = serve(
        lambda _: (
            200,
            {"keys": [{"kty": "RSA", "e": "AQAB", "n": url_safe(KEY.public_key().public_numbers().n.to_bytes(256))}]},
        )
    )
    node.put("authorizers/default", type="jwt", url=url, issuer="plant", audience="mqtt", clients="devices")

    def connect(damage="", **claims):
        parts = [
            {"alg": "RS256"},
            {"iss": "plant", "aud": "mqtt", "sub": "valve", "exp": int(time.time()) + 600} | claims,
        ]
        body = ".".join(url_safe(json.dumps(part).encode()) for part in parts)
        return node.connect("valve", username="any", password=f"{body}.{url_safe(sign(body + damage))}")

    valve = connect()
    assert valve.may_publish("$aws/things/valve/shadow/get")
    assert node.api("GET", "devices/valve")["state"] == "online"
    for wrong in [{"sub": "other"}, {"aud": "web"}, {"exp": int(time.time()) - 1}, {"damage": "x"}]:
        assert connect(**wrong).code == REJECTED, wrong
