"""Claims, guests, transfers and claim codes."""

import json
import ssl

import pytest
from clients import Api, Mqtt
from common import eventually
from vendor import telemetry, unique


def customers(api, device):
    return [(item["id"], item["access"]) for item in api.items(f"devices/{device}/customers")]


def test_a_label_code_serves_each_owner_but_takes_no_device_from_its_owner(vendor, anna, ben):
    device = vendor.device()
    code = vendor.label(device)

    assert anna.try_claim(device, "AAAA-AAAA-AAAA-AAAA") == anna.try_claim("missing", code) == 403
    assert anna.try_claim(vendor.device(), code) == 403
    anna.claim(device, code.lower().replace("-", " "))
    assert anna.try_claim(device, code) == 200
    assert ben.try_claim(device, code) == 409
    assert (anna.devices(), ben.devices()) == ({device}, set())

    anna.release(device)
    ben.claim(device, code)
    assert (anna.devices(), ben.devices()) == (set(), {device})


def test_only_one_of_two_customers_gets_an_invitation(vendor, anna, ben, device):
    code = anna.invite(device, "view")
    assert anna.try_claim(device, code) == 409

    ben.claim(device, code)
    assert vendor.customer().try_claim(device, code) == 403
    assert customers(anna, device) == [(anna.id, "owner"), (ben.id, "view")]
    assert customers(ben, device) == [(ben.id, "view")]
    assert ben.get(f"devices/{device}")["access"] == "view"


def test_the_owner_withdraws_invitations_and_changes_or_removes_a_guest(anna, ben, device):
    code = anna.invite(device, "control")
    anna.call("DELETE", f"devices/{device}/invitations")
    assert ben.try_claim(device, code) == 403

    anna.share(device, ben, "control")
    ben.desire(device, setpoint=20)
    anna.share(device, ben, "view")
    assert ben.status("PATCH", f"devices/{device}/shadows/$classic", {"desired": {"setpoint": 30}}) == 403

    anna.call("DELETE", f"devices/{device}/guests/{ben.id}")
    assert ben.status("GET", f"devices/{device}") == 404


def test_a_guest_can_leave_but_cannot_remove_the_owner(anna, ben, device):
    anna.share(device, ben, "control")
    assert ben.status("DELETE", f"devices/{device}/guests/{anna.id}") == 403
    ben.call("DELETE", f"devices/{device}/guests/{ben.id}")
    assert customers(anna, device) == [(anna.id, "owner")]


def test_a_device_has_at_most_16_guests_and_invitations(anna, device):
    statuses = [anna.status("POST", f"devices/{device}/invitations", {"access": "view"}) for _ in range(17)]
    assert statuses == [201] * 16 + [409]


def test_a_transfer_drops_the_guests_and_invitations_of_the_seller(vendor, anna, ben, device):
    guest = vendor.customer("guest")
    anna.share(device, guest, "control")
    code = anna.invite(device, "control")

    vendor.transfer(device, ben)
    assert anna.try_claim(device, code) == 403
    assert customers(vendor.staff, device) == [(ben.id, "owner")]
    assert vendor.staff.get(f"devices/{device}")["owner"] == ben.id
    assert [item["id"] for item in vendor.staff.items("devices", q=f"owner:{ben.id}")] == [device]
    assert vendor.staff.items("devices", q=f"customer:{guest.id}") == []


@pytest.mark.parametrize("protocol", ["MQTT", "HTTPS"])
def test_a_device_sets_its_own_code_for_one_claim(vendor, anna, ben, protocol):
    device, other = vendor.device(), vendor.device()
    if protocol == "MQTT":
        client = vendor.connect_device(device)
        client.publish(f"umbel/devices/{device}/claim-code", "482913")
        client.try_publish(f"umbel/devices/{other}/claim-code", "482913")
        vendor.connect_backend().try_publish(f"umbel/devices/{other}/claim-code", "482913")
    else:
        api = Api(vendor.nodes[-1])
        api.session.cert = vendor.certificate(device)
        api.call("PUT", f"devices/{device}/claim-code", {"code": "482913"})
        assert api.status("PUT", f"devices/{device}/claim-code", {"code": "48291"}) == 400
        assert api.status("PUT", f"devices/{other}/claim-code", {"code": "482913"}) in (403, 404)
        assert api.status("GET", f"devices/{device}/customers") == 403

    assert anna.try_claim(other, "482913") == 403
    anna.claim(device, "482 913")
    anna.release(device)
    assert ben.try_claim(device, "482913") == 403


def test_the_code_of_a_device_allows_five_attempts_by_all_customers(vendor, anna):
    device = vendor.device()
    client = vendor.connect_device(device)
    client.publish(f"umbel/devices/{device}/claim-code", "482913")
    for attempt in range(5):
        assert vendor.customer().try_claim(device, f"00000{attempt}") == 403

    client.publish(f"umbel/devices/{device}/claim-code", "482913")
    assert anna.try_claim(device, "482913") == 403
    client.publish(f"umbel/devices/{device}/claim-code", "771204")
    anna.claim(device, "771204")


def test_the_code_of_a_device_cannot_take_it_from_its_owner(vendor, ben, device):
    vendor.connect_device(device).publish(f"umbel/devices/{device}/claim-code", "482913")
    assert ben.try_claim(device, "482913") == 409


def test_the_code_of_a_device_is_not_routed_to_subscribers(vendor):
    device = vendor.device()
    backend = vendor.connect_backend().subscribe(f"umbel/devices/{device}/#")
    client = vendor.connect_device(device)

    client.publish(f"umbel/devices/{device}/claim-code", "482913")
    client.publish(telemetry(device), {})
    backend.receive(telemetry(device))
    assert not backend.has_seen("482913")


def test_each_device_of_a_bulk_request_succeeds_or_fails_on_its_own(vendor, anna):
    generated, printed, short, labeled = (vendor.device() for _ in range(4))
    old_code = vendor.label(labeled)
    rows = [{"id": generated}, {"id": printed, "code": "7K3MQ0ZD48XW"}, {"id": short, "code": "1234567"}]
    rows += [{"id": labeled}, {"id": "missing"}]

    items = vendor.staff.call("POST", "claim-codes", {"devices": rows})["items"]
    assert [item["id"] for item in items] == [row["id"] for row in rows]
    assert ["error" in item for item in items] == [False, False, True, True, True]
    anna.claim(generated, items[0]["code"])
    anna.claim(printed, "7K3M-Q0ZD-48XW")

    (item,) = vendor.staff.call("POST", "claim-codes", {"devices": [{"id": labeled}], "replace": True})["items"]
    assert anna.try_claim(labeled, old_code) == 403
    anna.claim(labeled, item["code"])
    assert vendor.staff.status("POST", "claim-codes", {"devices": [{"id": f"d{n}"} for n in range(1001)]}) == 400


def test_staff_without_permission_on_shadows_cannot_make_anyone_a_customer(vendor, anna, device):
    role = unique("registry")
    vendor.put(f"roles/{role}", rights=[{"kinds": ["devices"], "verbs": ["read", "write"]}])
    clerk = Api(vendor.app_node, vendor.user(role))

    assert clerk.status("PUT", f"devices/{device}/owner", {"customer": "clerk"}) == 403
    assert clerk.status("POST", f"devices/{device}/invitations", {"access": "view"}) == 403
    assert clerk.status("PUT", f"devices/{device}/claim-code", {"code": "482913"}) == 403
    (item,) = clerk.call("POST", "claim-codes", {"devices": [{"id": device}]})["items"]
    assert item.keys() == {"id", "error"}
    assert customers(clerk, device) == [(anna.id, "owner")]


def test_staff_manage_customers_only_within_their_device_scope(vendor, device):
    role, own = unique("regional"), vendor.device(tags={"area": "north"})
    rights = [{"kinds": ["devices", "shadows", "events"], "verbs": ["read", "write"]}]
    vendor.put(f"roles/{role}", rights=rights, devices="tags.area:north")
    support = Api(vendor.app_node, vendor.user(role))

    assert support.status("PUT", f"devices/{own}/owner", {"customer": "buyer"}) == 200
    assert support.status("PUT", f"devices/{device}/owner", {"customer": "buyer"}) == 404
    items = support.call("POST", "claim-codes", {"devices": [{"id": own}, {"id": device}]})["items"]
    assert ["code" in item for item in items] == [True, False]


def test_customers_survive_an_edit_and_a_hardware_replacement(vendor, anna, ben, device):
    def connect_new_hardware():
        tls = ssl.create_default_context(cafile=vendor.app_node.ca)
        tls.load_cert_chain(*vendor.certificate(device))
        return vendor.keep(Mqtt(vendor.nodes[-1], "certificates", device, tls=tls))

    connect_new_hardware().close()
    anna.share(device, ben, "view")
    before = vendor.staff.get(f"devices/{device}/customers")
    app = ben.connect().subscribe(telemetry("+"))

    vendor.staff.call("PUT", f"devices/{device}", {"tags": {"repaired": "yes"}})
    vendor.staff.call("POST", f"devices/{device}/binding/replace", {})
    connect_new_hardware().publish(telemetry(device), {"flow": 7})
    app.receive(telemetry(device))
    assert vendor.staff.get(f"devices/{device}/customers") == before


def test_a_new_device_with_the_id_of_a_deleted_one_has_no_customers(vendor, anna, device):
    code = vendor.label(device)
    vendor.staff.call("DELETE", f"devices/{device}")
    vendor.staff.call("PUT", f"devices/{device}", {})
    assert anna.devices() == set()
    assert anna.try_claim(device, code) == 403


def test_the_audit_log_has_changes_of_ownership_without_codes_or_setpoints(vendor, anna, ben):
    device = vendor.device()
    label = vendor.label(device)
    anna.claim(device, label)
    anna.desire(device, setpoint=20)
    anna.call("POST", f"devices/{device}/commands", {"name": "defrost"})
    assert anna.status("DELETE", f"devices/{device}") == 403
    invitation = anna.invite(device, "view")
    vendor.transfer(device, ben)
    ben.release(device)

    def entries():
        found = vendor.staff.items("audit", device=device)
        return found if {"claim", "invite", "transfer", "release"} <= {entry["verb"] for entry in found} else None

    found = eventually("the audit entries", entries)
    by_anna = {(entry["verb"], entry["proof"]) for entry in found if entry["by"] == f"customer:{anna.id}"}
    assert by_anna == {("claim", "jwt"), ("invite", "jwt")}
    assert [entry["after"] for entry in found if entry["verb"] == "transfer"] == [{"owner": ben.id}]
    log = json.dumps(found + vendor.staff.items("audit", kind="customer"))
    assert [secret for secret in (label, invitation, anna.token) if secret in log] == []
