"""Tokens, roles and cross-origin requests."""

import time
from urllib.parse import quote

import pytest
from clients import NOT_AUTHORIZED, Api
from common import eventually
from jwt_issuer import Issuer
from vendor import PASSWORD, RIGHTS, Customer, shadow, telemetry, unique

ORIGIN = {"Origin": "https://app.example.com"}
PREFLIGHT = ORIGIN | {"Access-Control-Request-Method": "PATCH", "Access-Control-Request-Headers": "authorization"}
ALLOW_ORIGIN = "Access-Control-Allow-Origin"


def test_one_token_works_everywhere_without_a_user_in_the_catalog(vendor, anna, device):
    for node in vendor.nodes:
        assert Api(node, anna.token).get("me")["customer"] == anna.id
    for listener in ("tls", "wss"):
        anna.connect(listener, listener).subscribe(telemetry(device))
    assert vendor.staff.status("GET", f"users/{anna.id}") == 404


@pytest.mark.parametrize(
    "claims", [{"exp": 1}, {"aud": "other"}, {"iss": "other"}, {"sub": ""}, {"sub": "x" * 256}, {}]
)
def test_an_invalid_token_is_rejected(vendor, claims):
    signer = vendor.issuer if claims else Issuer()
    person = Customer(vendor, "", signer.token("anna", "customer", **{"iss": vendor.issuer.url} | claims))
    assert person.status("GET", "devices") == 401
    assert person.connect().code in (0x86, NOT_AUTHORIZED)


def test_an_acl_claim_grants_nothing(vendor, device):
    person = vendor.customer(acl=[{"permission": "allow", "action": "all", "topic": "#"}], is_superuser=True)
    assert person.connect().try_subscribe(telemetry(device)) == [NOT_AUTHORIZED]


def test_connections_and_streams_close_when_the_token_expires(vendor):
    def connect():
        person = vendor.customer(exp=int(time.time()) + 2)
        app, stream = person.connect(), person.stream()
        return app.code == 0 and stream.status == 200 and (person, app, stream)

    person, app, stream = eventually("a connect before the expiry", connect)
    app.wait_until_closed()
    stream.wait_until_closed()
    assert person.status("GET", "devices") == 401


def test_a_change_of_the_role_closes_connections_and_applies_to_new_ones(vendor):
    person = vendor.customer(role=vendor.role())
    device = vendor.device(person)
    app, stream = person.connect().subscribe(shadow(device, "#")), person.stream()
    assert stream.status == 200

    vendor.put(f"roles/{person.role}", end_user=True, rights=RIGHTS[:1])
    app.wait_until_closed()
    stream.wait_until_closed()
    assert person.devices() == {device}
    assert person.status("GET", f"devices/{device}/shadows") == 403
    assert person.status("POST", f"devices/{device}/commands", {"name": "defrost"}) == 403
    assert person.connect().try_subscribe(shadow(device, "#"), telemetry(device)) == [NOT_AUTHORIZED, 1]


def test_disabling_the_authorizer_locks_its_customers_out(vendor):
    person = vendor.customer(role=vendor.role())
    app, stream = person.connect().subscribe("#"), person.stream()

    vendor.staff.call("PATCH", "authorizers/trial", {"spec": {"disabled": True}})
    app.wait_until_closed()
    stream.wait_until_closed()
    assert person.status("GET", "devices") == 401


@pytest.mark.parametrize("scope", ["customer:${umbel:Subject}", "tags.tenant:${umbel:Subject}"])
def test_a_subject_matches_only_itself(vendor, anna, scope):
    role = vendor.role(devices=scope)
    device = vendor.device(anna, tags={"tenant": anna.id})
    subjects = ["*", "anna*", anna.id.upper(), f"{anna.id} ", f'"{anna.id}"', 'x" OR id:"*', "x OR *", "#", "+", "\\"]
    subjects += ["${umbel:Subject}", "auth0|5f7c/8e", "änna@example.com"]

    for subject in subjects:
        person = vendor.customer(subject=subject, role=role)
        own = vendor.device(person, tags={"tenant": subject})
        assert person.devices() == {own}, subject
        assert person.status("GET", f"devices/{device}") == 404, subject
        assert person.connect().try_subscribe(telemetry(device), telemetry(own)) == [NOT_AUTHORIZED, 1], subject
        vendor.staff.call("DELETE", f"devices/{own}")


def test_the_owner_removes_a_guest_whose_subject_has_reserved_characters(vendor, anna, device):
    guest = vendor.customer(subject=unique("auth0|a/b?c"))
    anna.share(device, guest, "view")
    anna.call("DELETE", f"devices/{device}/guests/{quote(guest.id, safe='')}")
    assert guest.devices() == set()


def test_a_customer_with_the_name_of_an_administrator_gains_nothing(vendor):
    name = unique("admin")
    vendor.user("admin", name=name)
    for subject in (name, f"token:{name}", "local"):
        person = vendor.customer(subject=subject)
        assert (person.devices(), person.status("GET", "users")) == (set(), 403)


def test_an_end_user_role_grants_nothing_beyond_its_five_permissions(vendor):
    role = vendor.role()
    rights = [{"kinds": ["devices", "certificates", "commands", "roles"], "verbs": ["read", "write"]}]
    assert "no effect" in vendor.put(f"roles/{role}", end_user=True, rights=rights)["warnings"][0]
    person = vendor.customer(role=role)
    device = vendor.device(person)

    assert person.status("POST", f"devices/{device}/commands", {"name": "defrost"}) == 201
    assert person.status("POST", f"devices/{device}/certificates", {}) == 403
    assert person.status("PATCH", f"devices/{device}", {"tags": {"a": "b"}}) == 403
    assert person.status("PUT", "commands/defrost", {"spec": {}}) == 403


def test_write_on_commands_sends_no_command_for_other_roles(vendor, device):
    role = unique("definitions")
    vendor.put(f"roles/{role}", rights=RIGHTS)
    staff = Api(vendor.app_node, vendor.user(role))
    assert staff.status("POST", f"devices/{device}/commands", {"name": "defrost"}) == 403
    assert staff.status("PUT", f"commands/{role}", {"spec": {"payload": {}}}) == 201


@pytest.mark.parametrize(
    "spec",
    [
        {"end_user": True, "devices": "NOT owner:${umbel:Subject}"},
        {"end_user": True, "devices": "tags.tenant:x${umbel:Subject}"},
        {"end_user": True, "devices": "state:online"},
        {"end_user": True, "policy": "any"},
        {"devices": "owner:${umbel:Subject}"},
    ],
)
def test_a_role_with_an_unsafe_scope_or_a_policy_is_rejected(vendor, spec):
    assert vendor.staff.status("PUT", f"roles/{unique('role')}", {"spec": {"rights": RIGHTS} | spec}) == 400


def test_an_authorizer_needs_an_end_user_role_and_the_issuer_of_the_others(vendor):
    for change in ({"role": "admin"}, {"role": "missing"}, {"issuer": "https://other.example.com"}):
        spec = vendor.issuer.authorizer("customer") | change
        assert vendor.staff.status("PUT", "authorizers/second", {"spec": spec}) == 400, change


def test_a_role_that_loses_end_user_grants_nothing_to_its_tokens(vendor):
    person = vendor.customer(role=vendor.role())
    if vendor.staff.request("PUT", f"roles/{person.role}", {"spec": {"rights": RIGHTS}}).ok:
        eventually("the rejection", lambda: person.status("GET", "devices") == 401)
        assert person.connect().code != 0


def test_a_role_gets_a_warning_if_it_gives_more_than_its_scope(vendor):
    def warnings(**spec):
        return " ".join(vendor.staff.put(f"roles/{unique('role')}", devices="type:pump", **spec).get("warnings", []))

    policy = unique("all")
    vendor.put(
        f"policies/{policy}", Version="2012-10-17", Statement=[{"Effect": "Allow", "Action": "iot:*", "Resource": "*"}]
    )

    assert warnings(rights=RIGHTS[:2]) == warnings(rights=RIGHTS, end_user=True) == ""
    assert f"`{policy}` reaches devices outside" in warnings(rights=RIGHTS[:2], policy=policy)
    assert "private key" in warnings(rights=[{"kinds": ["devices"], "verbs": ["read", "write"]}])


def test_an_end_user_role_has_no_effect_beside_another_role(vendor):
    name = unique("mixed")
    token = vendor.user("customer", "viewer", name=name)
    assert "no effect" in vendor.staff.get(f"users/{name}")["warnings"][0]

    user = Customer(vendor, name, token)
    assert "customer" not in user.get("me")
    assert user.status("PATCH", f"devices/{vendor.device(user)}/shadows/$classic", {"desired": {"on": 1}}) == 403


def test_cors_allows_bearer_tokens_and_shows_their_errors(vendor, anna):
    preflight = Api(vendor.app_node).request("OPTIONS", "devices/any/shadows/$classic", headers=PREFLIGHT)
    assert preflight.status_code == 204
    assert "authorization" in preflight.headers["Access-Control-Allow-Headers"]

    responses = [anna.request("GET", path, headers=ORIGIN) for path in ("devices", "devices/missing", "users")]
    responses += [Api(vendor.app_node, "expired").request("GET", "devices", headers=ORIGIN)]
    assert [response.status_code for response in responses] == [200, 404, 403, 401]
    for response in [preflight, *responses, anna.stream(headers=ORIGIN).response]:
        assert response.headers[ALLOW_ORIGIN] == "*"
        assert "Access-Control-Allow-Credentials" not in response.headers


def test_a_page_of_another_origin_writes_with_a_bearer_token(anna, device):
    headers = ORIGIN | {"Sec-Fetch-Site": "cross-site"}
    assert anna.status("PATCH", f"devices/{device}/shadows/$classic", {"desired": {"on": 1}}, headers=headers) == 200


def test_cors_never_allows_cookies_logins_or_the_plain_listener(vendor, anna):
    user = vendor.customer("user")
    device = vendor.device(user)
    vendor.put(f"users/{user.id}", roles=["customer"], password=PASSWORD)
    login = {"name": user.id, "password": PASSWORD}
    browser, plain = Api(vendor.app_node), Api(vendor.app_node, anna.token, "http")
    browser.call("POST", "login", login)
    assert [item["id"] for item in browser.items("devices")] == [device]

    responses = [
        browser.request("GET", "devices", headers=ORIGIN),
        browser.request("GET", "devices", headers=ORIGIN | {"Authorization": "Bearer anything"}),
        browser.request("OPTIONS", "devices", headers=PREFLIGHT | {"Access-Control-Request-Headers": "content-type"}),
        anna.request("OPTIONS", "login", headers=PREFLIGHT),
        anna.request("POST", "login", login, headers=ORIGIN),
        plain.request("OPTIONS", "devices", headers=PREFLIGHT),
        plain.request("GET", "devices", headers=ORIGIN),
    ]
    assert [response.headers.get(ALLOW_ORIGIN) for response in responses] == [None] * len(responses)


def test_nobody_inherits_the_devices_of_a_user_in_the_catalog(vendor):
    name, device = unique("smith"), vendor.device()
    vendor.user("customer", name=name)
    vendor.staff.call("PUT", f"devices/{device}/owner", {"customer": name})

    namesake = vendor.customer(subject=name)
    eventually("the rejection", lambda: namesake.status("GET", "devices") == 401)
    assert vendor.staff.status("DELETE", f"users/{name}") == 409

    vendor.staff.call("DELETE", f"devices/{device}/owner")
    vendor.staff.call("DELETE", f"users/{name}")


def test_a_claim_that_would_give_no_access_is_rejected(vendor):
    role = unique("tenant")
    vendor.put(f"roles/{role}", end_user=True, rights=RIGHTS, devices="tags.tenant:${umbel:Subject}")
    device = vendor.device()
    tenant = Api(vendor.nodes[0], vendor.user(role))
    assert tenant.status("POST", f"devices/{device}/claim", {"code": vendor.label(device)}) == 403
    assert vendor.staff.items(f"devices/{device}/customers") == []
