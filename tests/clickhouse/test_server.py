"""The HTTP adapter."""

from http.client import IncompleteRead

import pytest
from client import START, Client, QueryError, Report


def test_parameters_stay_text(client: Client) -> None:
    for text in ["", "\\N", "a'b\\", "\t\r\n--=umbel\r\n\0", " é%20+{x:String};", "NULL"]:
        found = client.query("SELECT {one:String}, {all:Array(String)}", {"one": text, "all": [text]})
        assert found == [[text, [text]]]


def test_errors_have_the_status_and_code_of_a_server(client: Client) -> None:
    with pytest.raises(QueryError, match="403 Code: 516"):
        Client(client.port, password="wrong").query("SELECT 1")
    with pytest.raises(QueryError, match="404 Code: 81"):
        Client(client.port, "missing").run("migrations/version")
    with pytest.raises(QueryError, match="404 Code: 60"):
        Client(client.port).run("migrations/version")
    with pytest.raises(QueryError, match="Code: 33"):
        client.post(client.path(query="INSERT INTO erasures FORMAT RowBinary"), b"\x01a\x00")


def test_binary_data_can_begin_with_white_space(client: Client) -> None:
    for length in b"\t\n\r ":
        client.insert("reports", [Report("a" * length, START, START, 0, {"x": 1})])
    assert [len(name) for [name] in client.run("read/devices")] == list(b"\t\n\r ")


def test_faults_lose_the_request_or_the_response(client: Client) -> None:
    for fault in ["down", "read_only", "lose_response"]:
        client.post("/fault", fault.encode())
        with pytest.raises((ConnectionError, QueryError)):
            client.insert("reports", [Report(fault, START, START, 0, {"x": 1})])

    client.post("/fault", b"mid_response")
    with pytest.raises(QueryError, match="500 Code: 241"):
        client.run("read/devices")
    client.settings.clear()
    with pytest.raises(IncompleteRead):
        client.run("read/devices")

    client.post("/fault", b"none")
    assert client.run("read/devices") == [["lose_response"]]
