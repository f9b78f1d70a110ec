"""Runs the manual's examples, changing only the addresses to those of a test node."""

import re
import signal
import sys
from pathlib import Path

import iot_integration
import umbel_edge
from support import Program, eventually, run

PAGES = Path(__file__).parents[3]


def examples(page, node):
    text = (PAGES / page).read_text().replace("http://localhost:8080", node.url)
    text = text.replace("https://localhost:8444", node.api).replace("umbel-data/ca/ca.pem", node.ca)
    text = text.replace("localhost:8883", node.at["mqtts"])
    return re.findall(r"```python\n(.*?)```", text, re.DOTALL)


def test_the_packages_come_from_the_wheel_with_their_types():
    for package in (umbel_edge, iot_integration):
        assert Path(package.__file__).is_relative_to(sys.prefix)
        assert Path(package.__file__).with_name("py.typed").exists()
    assert Path(umbel_edge.__file__).with_name("_native.pyi").exists()
    assert umbel_edge.__version__ in run(Path(sys.prefix, "bin/umbel-edge"), "--version")
    run(sys.executable, "-I", "-c", "import sys, umbel_edge; assert 'numpy' not in sys.modules")


def test_the_device_example_runs_until_ctrl_c(node, token, monkeypatch):
    monkeypatch.setenv("UMBEL_TOKEN", token)
    [example] = [text for text in examples("docs/python.md", node) if "from umbel_edge" in text]
    with Program(example) as program:
        eventually("its event arrives", lambda: node.ask("GET", "/devices/door-7")[0] == 200 and node.events("door-7"))
        node.umbel("ctl", "command", "door-7", "open", "--wait")
        program.process.send_signal(signal.SIGINT)
        _, errors = program.ended()
    assert errors.endswith("KeyboardInterrupt\n")


def test_the_face_recognition_example_runs(node):
    node.call("PUT", "/devices/cam-001", {"site": "hq"})
    pages = examples("docs/reference/iot-integration.md", node) + examples("edge/python/README.md", node)
    with Program("\n".join(text for text in pages if "from iot_integration" in text)) as program:
        assert program.ended() == (0, "")
    assert {(event["person"], len(event["attachments"])) for event in node.events("cam-001")} >= {("EMP-123", 1)}
