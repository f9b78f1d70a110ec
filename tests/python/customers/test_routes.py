"""Every HTTP route, as the owner, both kinds of guest, the former owner and a stranger."""

import re
from pathlib import Path
from typing import NamedTuple

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from clients import Api
from household import EVERYONE, NOBODY, OWNER, PEOPLE, READERS, WRITERS, Household
from vendor import PASSWORD, unique


class Open(NamedTuple):
    """A route that is open to end users. The others get `denied`, or else 403 if they see the device and 404 if not."""

    allowed: set[str]
    status: int = 200
    body: object = None
    query: str = ""
    denied: int | None = None


DEVICE = "devices/{id}"
OPEN = {
    "GET me": Open(EVERYONE),
    "GET login": Open(EVERYONE),
    "POST login": Open(NOBODY, body={"name": "nobody", "password": PASSWORD}, denied=401),
    "POST logout": Open(EVERYONE, 204, {}),
    "PUT me/password": Open(NOBODY, body={"present": PASSWORD, "next": PASSWORD + "2"}, denied=403),
    "GET devices": Open(EVERYONE),
    "GET events": Open(EVERYONE),
    f"GET {DEVICE}": Open(READERS),
    f"GET {DEVICE}/fields": Open(READERS),
    f"GET {DEVICE}/metrics": Open(READERS),
    f"GET {DEVICE}/history": Open(READERS, query="?metric=flow"),
    f"GET {DEVICE}/history/metrics": Open(READERS),
    f"GET {DEVICE}/states": Open(READERS),
    f"GET {DEVICE}/shadows": Open(READERS),
    f"GET {DEVICE}/shadows/{{name}}": Open(READERS),
    f"GET {DEVICE}/shadows/{{name}}/contract": Open(READERS),
    f"GET {DEVICE}/shadows/{{name}}/versions": Open(READERS),
    f"PATCH {DEVICE}/shadows/{{name}}": Open(WRITERS, body={"desired": {"setpoint": 22}}),
    f"POST {DEVICE}/shadows/{{name}}/undo": Open(WRITERS, body={}, query="?dry_run=true"),
    f"GET {DEVICE}/commands": Open(READERS),
    f"POST {DEVICE}/commands": Open(WRITERS, 201, {"name": "defrost"}),
    f"GET {DEVICE}/commands/{{execution}}": Open(READERS),
    f"POST {DEVICE}/commands/{{execution}}/cancel": Open(WRITERS, body={}),
    f"GET {DEVICE}/events": Open(READERS),
    f"GET {DEVICE}/events/{{event}}": Open(READERS),
    f"GET {DEVICE}/events/{{event}}/attachments/{{name}}": Open(READERS),
    f"GET {DEVICE}/customers": Open(READERS),
    f"POST {DEVICE}/claim": Open(NOBODY, body={"code": "WRONG-CODE-1234"}, denied=403),
    f"POST {DEVICE}/invitations": Open(OWNER, 201, {"access": "view"}),
    f"DELETE {DEVICE}/invitations": Open(OWNER, 204),
    f"DELETE {DEVICE}/guests/{{customer}}": Open(OWNER, 204),
    f"DELETE {DEVICE}/owner": Open(OWNER, 204),
}
CATALOG_KINDS = """
alert-rules artifacts authorities authorizers channels commands configurations groups policies profiles roles rollouts
rules settings silences sinks sites streams templates tokens types users
"""
# The OpenAPI document has neither EST nor the AWS API.
EST = ["GET cacerts", "GET csrattrs", "POST simpleenroll", "POST simplereenroll"]
AWS = [
    "GET /things/{id}/shadow",
    "POST /things/{id}/shadow",
    "DELETE /things/{id}/shadow",
    "GET /api/things/shadow/ListNamedShadowsForThing/{id}",
    "POST /topics/umbel/devices/{id}/telemetry",
    "GET /retainedMessage",
    "GET /things",
    "GET /things/{id}",
    "GET /things/{id}/jobs",
    "POST /indices/search",
    "POST /command-executions",
    "POST /keys-and-certificate",
]


def closed_routes():
    lines = (Path(__file__).parent / "closed_routes.txt").read_text().splitlines()[1:]
    for kind in CATALOG_KINDS.split():
        lines += [f"{kind} GET POST", f"{kind}/{{name}} GET PUT PATCH DELETE", f"{kind}/{{name}}/revisions GET"]
    return [f"{method} {path}" for path, *methods in map(str.split, lines) for method in methods]


def fill(path, household, **values):
    name = "note" if "attachments" in path else "$classic" if "shadows" in path else "customer"
    values = {"id": household.device, "name": name, "execution": "current", "event": "current"} | values
    return re.sub(r"\{(\w+)\}", lambda match: values.get(match[1], "1"), path)


@pytest.fixture(scope="module")
def household(cluster):
    return Household(cluster)


def test_the_table_lists_every_route_once(vendor):
    paths = vendor.staff.get("/api/openapi.json")["paths"]
    served = [f"{method.upper()} {path.removeprefix('/api/v1/')}" for path in paths for method in paths[path]]
    listed = [*OPEN, *closed_routes()]

    assert set(served) - set(listed) == set(), "add these routes to OPEN or to closed_routes.txt"
    assert sorted(listed) == sorted(served)


@pytest.mark.parametrize("route", OPEN)
def test_an_open_route_serves_only_the_people_in_its_row(vendor, household, route):
    row, (method, path) = OPEN[route], route.split()
    if route.endswith("/owner"):
        household = Household(vendor)
    owner, guest = household.people["owner"], vendor.customer("guest")
    if "/guests/" in route:
        owner.share(household.device, guest, "view")

    for name, person in household.people.items():
        values = {"customer": guest.id}
        if route.endswith("/cancel"):
            sender = person if name in WRITERS else owner
            values["execution"] = sender.call("POST", fill(f"{DEVICE}/commands", household), {"name": "defrost"})["id"]
        is_stream = route == "GET events"
        with person.request(method, fill(path, household, **values) + row.query, row.body, stream=True) as response:
            text = "" if is_stream else response.text

        expected = row.status if name in row.allowed else row.denied or (403 if name in READERS else 404)
        assert response.status_code == expected, (name, text)
        # An error repeats the device ID of the request.
        text = text if response.ok else text.replace(household.device, "")
        assert [hidden for hidden in household.hidden_from(name) if hidden in text] == [], (name, text)


@pytest.mark.parametrize("name", PEOPLE)
def test_all_other_routes_are_forbidden(household, name):
    est = [route.replace(" ", f" /.well-known/est/{label}") for route in EST for label in ("", "customer/")]
    statuses = {}
    for route in closed_routes() + est:
        method, path = route.split()
        with household.people[name].request(method, fill(path, household), stream=True) as response:
            statuses[route] = response.status_code
            # Reading the body keeps the connection open.
            assert response.ok or response.content is not None

    # For an end user, these paths name a device.
    assert statuses.pop("GET devices/count") == statuses.pop("GET devices/counts") == 404
    assert {route: status for route, status in statuses.items() if status != 403} == {}


def test_a_foreign_device_looks_like_a_missing_one(household):
    def problem(device):
        body = household.people["stranger"].request("GET", f"devices/{device}").json()
        return body["status"], body["title"], body["detail"].replace(device, "")

    assert problem(household.device) == problem("missing")


def test_the_device_list_has_no_filter_that_reveals_hidden_fields(household):
    owner = household.people["owner"]
    for query in ("q=tags.contract:internal-tag", "tag=contract=internal-tag", "sort=site"):
        assert owner.status("GET", f"devices?{query}") in (400, 403), query

    selected = owner.items("devices", id=[household.device, household.neighbor])
    assert [device["id"] for device in selected] == [household.device]


def test_the_aws_api_rejects_the_signing_token_of_an_end_user(vendor, household):
    aws = Api(vendor.app_node, listener="aws")

    def status(route, key, secret):
        method, path = fill(route, household).split()
        request = AWSRequest(method, f"https://{vendor.app_node.ports['aws']}{path}")
        SigV4Auth(Credentials(key, secret), "iot", "us-east-1").add_auth(request)
        return aws.status(method, path, headers=dict(request.headers))

    admin = unique("admin")
    assert status(AWS[0], admin, vendor.user("admin", name=admin, aws=True)) == 200
    for name, person in household.people.items():
        secret = vendor.user("customer", name=person.id, aws=True)
        assert {status(route, person.id, secret) for route in AWS} <= {401, 403}, name
        assert Api(vendor.app_node, person.token, "aws").status(*fill(AWS[0], household).split()) in (401, 403)
