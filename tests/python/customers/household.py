"""A device with an owner, two guests and a former owner, and a stranger who owns another one."""

from vendor import telemetry, unique

PEOPLE = ["stranger", "former", "viewer", "controller", "owner"]
EVERYONE = set(PEOPLE)
READERS = {"viewer", "controller", "owner"}
WRITERS = {"controller", "owner"}
OWNER = {"owner"}
NOBODY = set()
# Part of each value that only staff may see.
INTERNAL = "internal"
# Part of each value that dates from the former owner's time.
EARLIER = "earlier"


class Household:
    def __init__(self, vendor):
        self.people = {name: vendor.customer(name) for name in PEOPLE}
        stranger, former, viewer, controller, owner = self.people.values()
        self.neighbor = vendor.device(stranger, type="pump")
        self.device = device = vendor.device(
            former,
            type="pump",
            tags={"contract": f"{INTERNAL}-tag"},
            attributes={"cost": f"{INTERNAL}-attribute"},
            location={"description": f"{INTERNAL}-address"},
        )
        self.label = vendor.label(device)
        vendor.staff.desire(device, "config", wifi=f"{INTERNAL}-password")
        former.desire(device, mode=EARLIER)
        former.desire(device, mode="off")
        former.call("POST", f"devices/{device}/commands", {"name": "defrost", "id": EARLIER})
        vendor.staff.call("POST", f"devices/{device}/events", {"events": [{"id": EARLIER, "kind": "opened"}]})

        vendor.transfer(device, owner)
        owner.share(device, controller, "control")
        owner.share(device, viewer, "view")

        owner.desire(device, setpoint=20)
        controller.desire(device, setpoint=21)
        controller.call("POST", f"devices/{device}/commands", {"name": "defrost", "id": "current"})
        attachment = {"name": "note", "content_type": "text/plain", "base64": "b3Blbg=="}
        event = {"id": "current", "kind": "opened", "attachments": [attachment]}
        vendor.staff.call("POST", f"devices/{device}/events", {"events": [event]})
        self.client = vendor.connect_device(device)
        self.client.publish(telemetry(device), {"flow": 41.5, "fault": unique("E")})

    def hidden_from(self, name):
        """Returns the texts that this person must never receive."""
        known = {name} | (READERS if name == "owner" else NOBODY)
        hidden = [person.id for other, person in self.people.items() if other not in known]
        hidden += [INTERNAL, "PRIVATE KEY", "BEGIN CERTIFICATE", "umbel_", self.label]
        hidden += [self.neighbor] * (name != "stranger") + [self.device] * (name not in READERS)
        return [*hidden, EARLIER]
