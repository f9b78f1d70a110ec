"""The customers of a device at an edge site."""

import time

import pytest
from common import eventually
from vendor import unique


class Site:
    """A site that syncs only on request."""

    def __init__(self, cloud, standalone):
        self.name = unique("site")
        cloud.put(f"sites/{self.name}")
        urls = [f"https://{cloud.nodes[0].ports['api']}"]
        token = cloud.staff.call("POST", f"sites/{self.name}/link/token", {"urls": urls})["token"]
        standalone.start()
        self.staff = standalone.staff
        self.staff.call("POST", "site-links", {"token": token, "every_seconds": 3600, "live": False})

    def sync(self):
        self.staff.call("POST", f"sites/{self.name}/link/sync")


@pytest.fixture
def site(vendor, standalone):
    return Site(vendor, standalone)


@pytest.fixture
def device(vendor, anna, site):
    device = vendor.device(anna, site=site.name)
    site.sync()
    assert site.staff.get(f"devices/{device}")
    return device


def test_a_buyer_sees_no_event_that_the_site_received_before_the_sale(vendor, ben, site, device):
    path = f"devices/{device}/events"
    clock_ahead = round(time.time() * 1000) + 60_000
    site.staff.call("POST", path, {"events": [{"id": "seller", "kind": "x", "at": clock_ahead}]})
    # The cloud knows an event's age only to within the delay of the link.
    time.sleep(2)
    vendor.transfer(device, ben)
    site.staff.call("POST", path, {"events": [{"id": "buyer", "kind": "x"}]})
    assert not vendor.staff.items(path)

    site.sync()
    eventually("both events", lambda: len(vendor.staff.items(path)) == 2)
    assert [event["id"] for event in ben.items(path)] == ["buyer"]
    assert ben.status("GET", f"{path}/seller") == 404


def test_a_deletion_at_the_site_ends_the_ownership_although_the_device_returns_at_once(anna, site, device):
    path = f"devices/{device}"
    site.staff.call("PATCH", path, {"tags": {"floor": "2"}})
    site.sync()
    assert anna.get(path)["access"] == "owner"

    site.staff.call("DELETE", path)
    site.staff.call("PUT", path, {})
    site.sync()
    assert anna.status("GET", path) == 404


def test_a_site_rejects_changes_of_customers(ben, site, device):
    assert site.staff.status("DELETE", f"devices/{device}/owner") == 409
    assert site.staff.status("PUT", f"devices/{device}/owner", {"customer": ben.id}) == 409

    local = unique("pump")
    site.staff.call("PUT", f"devices/{local}", {})
    assert site.staff.status("PUT", f"devices/{local}/owner", {"customer": ben.id}) == 409
