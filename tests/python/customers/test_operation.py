"""Failures, restarts, backups and upgrades."""

import signal

from clients import Api
from common import eventually
from vendor import RIGHTS, Node, cluster_address, run, shadow, telemetry


def test_customers_claim_and_sell_while_a_node_is_down(vendor, anna, ben):
    # Enough devices that the failed node owns the shard of some.
    devices = [vendor.device(anna) for _ in range(9)]
    codes = {device: vendor.label(device) for device in devices}
    failed = vendor.nodes[2]
    seller = anna.with_spare().connect().subscribe(telemetry("+"))

    failed.kill()
    try:
        for device in devices:
            eventually("the release", lambda d=device: anna.status("DELETE", f"devices/{d}/owner") in (204, 404))
            eventually("the claim", lambda d=device: ben.try_claim(d, codes[d]) == 200)
        assert ben.devices() == set(devices)

        buyer = eventually("the connect", lambda: (app := ben.connect()).code == 0 and app).subscribe(telemetry("+"))
        backend = vendor.connect_backend(vendor.app_node)
        for device in [*devices, anna.spare]:
            backend.publish(telemetry(device), "spare" if device == anna.spare else "sold")
        for device in devices:
            buyer.receive(telemetry(device))
        # A node that has missed announcements disconnects its apps.
        eventually("the seller's messages", lambda: seller.has_seen("spare") or not seller.paho.is_connected())
        assert not seller.has_seen("sold")
    finally:
        failed.start()
        vendor.wait_for_replicas()
    anna.node = ben.node = failed
    assert (anna.devices(), ben.devices()) == ({anna.spare}, set(devices))


def test_a_restart_and_a_restore_keep_customers_codes_and_the_start_of_history(standalone):
    vendor = standalone
    vendor.start()
    vendor.role("customer")
    anna, ben, guest = (vendor.customer() for _ in range(3))
    device = vendor.device(ben)
    label = vendor.label(device)
    ben.desire(device, mode="earlier")
    vendor.transfer(device, anna)
    anna.share(device, ben, "view")
    anna.desire(device, mode="later")
    invitation = anna.invite(device, "control")
    stored = vendor.staff.get(f"devices/{device}/customers")

    original = vendor.nodes[0]
    server = ["--server", f"http://{original.ports['http']}", "--token", original.local_token, "--contexts", "contexts"]
    run(vendor.folder, "backup", "--out", "backup", *server)
    original.kill()
    restored = Node(vendor.folder, "restored")
    vendor.nodes.append(restored)
    run(vendor.folder, "restore", "--in", "backup", "--config", restored.config)

    for node in (original, restored):
        node.start()
        anna.node = ben.node = guest.node = node
        # The guest may have used the invitation after the backup, and been removed.
        expected = stored | {"invitations": []} if node is restored else stored
        assert node.staff.get(f"devices/{device}/customers") == expected
        assert anna.devices() == ben.devices() == {device}
        versions = anna.items(f"devices/{device}/shadows/$classic/versions")
        authors = [version["author"] for version in versions if "author" in version]
        assert authors == [{"kind": "customer", "name": anna.id}], versions
        status = guest.status("POST", f"devices/{device}/claim", {"code": invitation})
        assert status == (403 if node is restored else 200)
        anna.release(device)
        ben.claim(device, label)
        node.kill()


def test_a_held_upgrade_rejects_customers_until_it_is_final(standalone):
    vendor = standalone
    node = vendor.nodes[0]
    node.config.write_text(f'{node.config.read_text()}cluster.bind = "{cluster_address()}"')
    run(vendor.folder, "cluster", "init", "--config", node.config)
    vendor.start(UMBEL__CLUSTER__HOLD_RELEASE="0.4")
    device = vendor.device()
    role = ("PUT", "roles/customer", {"spec": {"end_user": True, "rights": RIGHTS}})
    transfer = ("PUT", f"devices/{device}/owner", {"customer": "anna"})
    scope = ("PUT", "roles/support", {"spec": {"rights": RIGHTS, "devices": "owner:anna"}})

    for request in (role, transfer, scope):
        response = vendor.staff.request(*request)
        assert response.status_code in (400, 409), response.text
        assert "upgrade" in response.text
    response = vendor.staff.request("POST", "claim-codes", {"devices": [{"id": device}]})
    assert "upgrade" in response.text
    assert vendor.staff.get(f"devices/{device}/customers")["has_claim_code"] is False

    vendor.stop()
    vendor.start()
    for request in (role, transfer, scope):
        eventually("the final upgrade", lambda r=request: vendor.staff.request(*r).ok)


def test_the_request_rate_of_one_customer_leaves_room_for_others(standalone):
    standalone.start(UMBEL__API__REQUESTS_PER_MINUTE="10")
    standalone.role("customer")
    anna, ben = standalone.customer(), standalone.customer()

    eventually("the rate limit", lambda: anna.status("GET", "devices") == 429)
    # A new token does not reset the limit.
    renewed = Api(standalone.app_node, standalone.issuer.token(anna.id, "customer"))
    assert 429 in [renewed.status("GET", "devices") for _ in range(5)]
    assert ben.status("GET", "devices") == 200


def test_a_node_that_was_paused_during_a_sale_hides_the_device_from_the_seller(vendor, anna, ben):
    devices = [vendor.device(anna) for _ in range(6)]
    paused = vendor.nodes[1]
    seller = anna.with_spare().connect(node=paused).subscribe(telemetry("+"))
    backend = vendor.connect_backend()

    paused.process.send_signal(signal.SIGSTOP)
    try:
        for device in devices:
            change = {"customer": ben.id}
            eventually(
                "the sale", lambda d=device, c=change: vendor.staff.status("PUT", f"devices/{d}/owner", c) == 200
            )
        for device in devices:
            backend.paho.publish(telemetry(device), "sold")
            seller.paho.publish(shadow(device, "update"), '{"state": {"desired": {"by": "seller"}}}')
    finally:
        paused.process.send_signal(signal.SIGCONT)

    def has_caught_up():
        backend.paho.publish(telemetry(anna.spare), "spare")
        return seller.has_seen("spare") or not seller.paho.is_connected()

    eventually("the seller's messages", has_caught_up)
    assert not seller.has_seen("sold")
    for device in devices:
        eventually("no shadow", lambda d=device: vendor.staff.status("GET", f"devices/{d}/shadows/$classic") == 404)
