"""Devices that keep updating their shadows through a Service, and remember each acknowledged update."""

import json
import queue
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import paho.mqtt.client as paho
from machine import Machine, eventually
from paho.mqtt.enums import CallbackAPIVersion
from release import Release

DEVICE_COUNT = 20
# Each update adds its own field, so that no later update can hide its loss. This many fit into one shadow.
FIELDS_PER_SHADOW = 400
RESPONSE_TIMEOUT_SECONDS = 5

# Device ID and field name.
Update = tuple[str, str]


class Fleet:
    def __init__(self, machine: Machine, address: str) -> None:
        self.machine = machine
        self.address = address
        self.devices = [f"device-{n}" for n in range(DEVICE_COUNT)]
        self.acknowledged: list[Update] = []
        self.stopping = threading.Event()

    def simulate(self, device: str) -> None:
        # Paho's thread inherits the network of this one.
        self.machine.join_network()
        files = self.machine.home / device
        accepted: queue.Queue[str] = queue.Queue()
        client = paho.Client(CallbackAPIVersion.VERSION2, device)
        client.tls_set(str(self.machine.home / "ca/ca.pem"), f"{files}.pem", f"{files}.key")
        # The server certificate does not name the Service's address.
        client.tls_insecure_set(True)
        client.reconnect_delay_set(1, 2)
        client.on_connect = lambda *_: client.subscribe(f"$aws/things/{device}/shadow/name/+/update/accepted")
        client.on_message = lambda _client, _data, message: accepted.put(json.loads(message.payload)["clientToken"])
        client.connect_async(self.address, 8883, keepalive=10)
        client.loop_start()

        number = 0
        while not self.stopping.wait(1):
            number += 1
            update = {"state": {"reported": {f"n{number}": 1}}, "clientToken": f"n{number}"}
            client.publish(
                f"$aws/things/{device}/shadow/name/s{number // FIELDS_PER_SHADOW}/update", json.dumps(update)
            )
            with suppress(queue.Empty):
                self.acknowledged.append((device, accepted.get(timeout=RESPONSE_TIMEOUT_SECONDS)))
                while True:
                    self.acknowledged.append((device, accepted.get_nowait()))
        client.disconnect()
        client.loop_stop()

    def wait_until_served(self) -> None:
        """Wait until each device gets a further acknowledgement."""
        start = len(self.acknowledged)
        eventually(lambda: {device for device, _ in self.acknowledged[start:]} == set(self.devices))

    @contextmanager
    def allowing_loss(self) -> Iterator[None]:
        """Forget the updates that are acknowledged in this block, which a restore or a repair may lose."""
        start = len(self.acknowledged)
        yield
        del self.acknowledged[start:]

    def assert_nothing_is_lost(self) -> None:
        self.wait_until_served()
        acknowledged = set(self.acknowledged)
        assert not acknowledged - Release(self.machine).reported_fields()
        print(f"{len(acknowledged)} acknowledged updates are stored")


@contextmanager
def running_fleet(machine: Machine, address: str) -> Iterator[Fleet]:
    """Issue certificates from the CA in the machine's folder `ca`, and start the devices."""
    fleet = Fleet(machine, address)
    threads = []
    for device in fleet.devices:
        machine.run(f"umbel ca --dir ca issue {device} --out .")
        threads.append(threading.Thread(target=fleet.simulate, args=[device]))

    for thread in threads:
        thread.start()
    try:
        yield fleet
    finally:
        fleet.stopping.set()
        for thread in threads:
            thread.join()
