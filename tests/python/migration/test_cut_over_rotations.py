"""Repeats imports while AWS rotates certificates. Like test_cut_over.py, it runs before test_import.py."""

import itertools

import pytest
from account import Account
from stand_ins import certificate, statement

NUMBERS = itertools.count(100)


@pytest.fixture
def account(node):
    number = next(NUMBERS)
    account = Account(node, number)
    account.door = account.thing(f"rotating-{number}")
    account.connect = account.policy(f"connect-{number}", statement("Connect", "client/*"))
    account.wide, account.renamed = (account.policy(f"{name}-{number}", statement("*", "*")) for name in "ab")
    account.deny = account.policy(f"deny-{number}", statement("Publish", "topic/secret", "Deny"))
    account.both = [account.connect, account.wide]
    return account


def access(node, one):
    """Returns the policies that are in effect."""
    record = node.api("GET", f"certificates/{one.id}")
    return set(record["policies"]) if record["status"] == "active" else set()


def withdraw(account, one, how):
    api, path = account.node.api, f"certificates/{one.id}"
    match how:
        case "detach":
            api("DELETE", f"{path}/policies/{account.wide}")
        case "deny":
            api("PUT", f"{path}/policies/{account.deny}")
        case "revoke":
            api("POST", f"{path}/revoke", {})
        case "delete":
            api("POST", f"{path}/deactivate", {})
            api("DELETE", path)
            del account.certificates[one.id]


def assert_withheld(account, one, remaining=(), options=()):
    problems = account.migrate(*options, code=3)["problems"]
    assert any(f"--ignore rotation/{one.id}" in line for line in problems)
    assert access(account.node, one) == set(remaining)


def test_ordinary_rotations_are_no_problem(node, account):
    attachments = [[], [account.door], *([account.thing(f"ordinary-{number}")] for number in range(12))]
    old = []
    for generation in range(3):
        account.certificates = {one.id: one for one in old}
        for one in old:
            one.things, one.policies, one.status = [], [], "INACTIVE"
        policies = [account.renamed] if generation == 2 else account.both
        old = [account.certificate(things, policies) for things in attachments]
        account.migrate("--delete")
        assert all(access(node, one) == set(policies) for one in old)


@pytest.mark.parametrize(
    ("how", "attached"), [("delete", ""), ("detach", ""), ("revoke", "old"), ("deny", "new"), ("delete", "old new")]
)
def test_a_successor_needs_acceptance_with_or_without_a_thing(node, account, how, attached):
    old = account.certificate([account.door] if "old" in attached else [], account.both)
    account.run()
    withdraw(account, old, how)

    new = account.certificate([account.door] if "new" in attached else [], [account.connect, account.renamed])
    assert_withheld(account, new)
    assert_withheld(account, new, options=["--overwrite", f"certificate/{new.id}"])
    account.run("--ignore", f"rotation/{new.id}", "--ignore", "device")
    assert access(node, new) == set(new.policies)


def test_a_predecessor_from_umbel_counts(node, account):
    account.run()
    iot, old = node.boto("iot"), certificate(node.folder)
    arn = iot.register_certificate_without_ca(certificatePem=old.pem, status="ACTIVE")["certificateArn"]
    iot.attach_thing_principal(thingName=account.door, principal=arn)
    withdraw(account, old, "revoke")
    assert_withheld(account, account.certificate([account.door], account.both))


def test_a_predecessor_from_release_0_3_counts(node, account):
    account.run()
    new, old = (account.certificate([account.door], account.both) for _ in range(2))
    item = {"pem": old.pem, "status": "active", "thing": account.door, "policies": account.both}
    assert node.api("POST", "imports/aws", {"items": [{"certificate": item}]})["errors"] == [None]
    withdraw(account, old, "detach")

    old.status = "INACTIVE"
    for _ in range(3):
        assert_withheld(account, new)


def test_an_overwrite_keeps_an_inherited_detachment(node, account):
    old = account.certificate([account.door], account.both)
    account.run()
    withdraw(account, old, "detach")
    new = account.certificate([account.door], account.both)
    account.run()

    overwrite = ["--overwrite", f"certificate/{new.id}"]
    for _ in range(2):
        account.migrate(*overwrite)
        assert access(node, new) == {account.connect}
    account.run(*overwrite, "--ignore", f"rotation/{new.id}")
    assert access(node, new) == set(account.both)


def test_an_active_certificate_regains_no_access_through_an_attachment(node, account):
    old, spare = account.certificate([account.door], account.both), account.certificate([], account.both)
    account.run()
    withdraw(account, old, "detach")

    old.policies, spare.things = [account.connect, account.renamed], [account.door]
    assert_withheld(account, old, [account.connect])
    assert_withheld(account, spare, account.both)
    assert not node.api("GET", f"certificates/{spare.id}").get("device")


def test_the_source_cannot_detach_a_users_deny_from_a_successor(node, account):
    old = account.certificate([account.door], account.both)
    account.run()
    withdraw(account, old, "deny")

    new = account.certificate([account.door], [*account.both, account.deny])
    account.run()
    new.policies = account.both
    account.run()
    assert access(node, new) == {*account.both, account.deny}


@pytest.mark.parametrize("how", ["widen", "join", "attach"])
def test_a_change_that_may_undo_a_detachment_is_a_problem(account, how):
    group = account.group(f"regained-{how}", [account.wide] if how == "join" else [])
    account.thing(account.door, [group] if how == "attach" else [])
    one = account.certificate([account.door], account.both)
    account.run()
    withdraw(account, one, "detach")
    account.run()

    if how == "widen":
        account.policy(account.connect, statement("*", "*"))
    else:
        account.thing(account.door, [account.group(group, [account.wide])])
    assert any(line.startswith(f"rotation {one.id}") for line in account.migrate(code=3)["problems"])
