"""One cluster of three nodes for all tests. Each test has its own customers and devices."""

import pytest
from jwt_issuer import Issuer

pytest.register_assert_rewrite("clients", "vendor")
from vendor import Vendor  # noqa: E402

PUMP = {"telemetry": {"properties": {"flow": {"type": "number"}, "fault": {"type": "string"}}}}


@pytest.fixture(scope="session")
def issuer():
    return Issuer()


@pytest.fixture(scope="session")
def cluster(tmp_path_factory, issuer):
    vendor = Vendor(tmp_path_factory.mktemp("cluster"), issuer, 3)
    try:
        vendor.start()
        vendor.role("customer")
        vendor.put("types/pump", **PUMP)
        vendor.put("commands/defrost", payload={"minutes": 5})
        yield vendor
    finally:
        vendor.stop()


@pytest.fixture
def vendor(cluster):
    yield cluster
    cluster.close_connections()


@pytest.fixture
def standalone(tmp_path, issuer):
    """A single node that the test starts."""
    vendor = Vendor(tmp_path, issuer, 1)
    yield vendor
    vendor.stop()


@pytest.fixture
def anna(vendor):
    return vendor.customer("anna")


@pytest.fixture
def ben(vendor):
    return vendor.customer("ben")


@pytest.fixture
def device(vendor, anna):
    """A device that Anna owns."""
    return vendor.device(anna, type="pump")
