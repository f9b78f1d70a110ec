import json
from pathlib import Path

import pytest

import iot_integration
from iot_integration import ConfigError, EventValidator, IoTClientConfig, SyncManagerFactory, load_config

EXAMPLE = Path(iot_integration.__file__).with_name("config_example.json")
NEEDED = {"device_id": "cam-001", "broker_url": "http://localhost:8080"}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
def test_the_example_matches_the_defaults_in_every_encoding(encoding):
    Path("config.json").write_text(EXAMPLE.read_text(), encoding=encoding, newline="\r\n")
    assert load_config("config.json") == load_config(NEEDED)
    assert IoTClientConfig.from_config("config.json") == IoTClientConfig(**NEEDED)


def test_values_are_parsed_leniently(tmp_path, caplog):
    typed = NEEDED | {
        "DEV_MODE": "False",
        "db_path": "faces.db",
        "sync": {"intervalMinutes": "5", "model": "Facenet"},
        "event_validation": {"consistency_threshold": "0,6", "cooldown_second": 1},
        "connection": {"verify_ssl": "no"},
        "camera": {"index": 2},
    }
    Path("etc").mkdir()
    Path("etc/config.json").write_text(json.dumps(typed))
    manager, db, client = SyncManagerFactory.from_config("etc/config.json")
    assert (db.dev_mode, db.db_path) == (False, tmp_path / "etc/faces.db")
    assert (manager.interval_minutes, manager.model, client.config.verify_ssl) == (5, "Facenet", False)
    assert EventValidator.from_config(typed).consistency_threshold == 0.6
    assert load_config(typed)["camera"] == {"index": 2}
    assert "did you mean cooldown_seconds?" in caplog.text


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"", "line 1, column 1"),
        (b'{\n"device_id": "a",}', "line 2"),
        (b'{"device_id": "T\xfcr"}', "save the file as UTF-8"),
        (b"[]", "must be an object"),
        (b'{"device_id": "a"}', "broker_url is missing"),
        (b'{"dev_mode": true, "dev_mode": false}', "dev_mode is given twice"),
        (json.dumps(NEEDED | {"event_queue": {"max_size": "1,000"}}).encode(), "event_queue.max_size"),
        (json.dumps(NEEDED | {"event_validation": {"consistency_threshold": 80}}).encode(), "from 0 to 1, not 80"),
    ],
)
def test_an_invalid_file_is_rejected_with_the_cause(content, cause):
    Path("config.json").write_bytes(content)
    with pytest.raises(ConfigError, match=f"config.json: .*{cause}"):
        load_config("config.json")


def test_invalid_settings_are_rejected_without_revealing_secrets():
    for url in ("localhost:8080", "ftp://localhost", "http://", "http://localhost:x", "http://me:secret@localhost"):
        with pytest.raises(ValueError, match="broker_url") as refusal:
            IoTClientConfig("cam-1", url)
        assert "secret" not in str(refusal.value)
    config = IoTClientConfig(**NEEDED, api_key="secret\n")
    assert config.api_key == "secret"
    assert "secret" not in repr(config)


def test_top_level_settings_apply_unless_their_section_overrides_them(caplog):
    flat = {"confirmation_frames": "3", "cooldownSeconds": 7, "sync_interval_minutes": 2, "image_quality": 40}
    settings = load_config(NEEDED | flat | {"image_compression": {"quality": 50}})
    rules = settings["event_validation"]
    assert (rules["confirmation_frames"], rules["cooldown_seconds"], settings["sync"]["interval_minutes"]) == (3, 7, 2)
    assert settings["image_compression"]["quality"] == 50
    assert "image_quality is ignored" in caplog.text
    assert load_config(settings) == settings
