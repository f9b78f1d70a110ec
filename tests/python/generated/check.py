"""Generates a Python and a TypeScript client with default settings, and uses them: check.py URL NODE_FOLDER."""

import importlib
import importlib.resources
import json
import shutil
import socket
import subprocess
import sys
import tempfile
import urllib.request
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
from examples import EDITS, FIRMWARE, Json, specs
from jsonschema import Draft202012Validator

HERE = Path(__file__).resolve().parent
NODE_MODULES = HERE.parents[2] / "node/console/node_modules"


def run(folder: Path, *command: str | Path) -> str:
    result = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout[-4000:] + result.stderr[-4000:]
    return result.stdout


def type_name(kind: str) -> str:
    return kind.title().replace("_", "")


def generate_python(folder: Path) -> None:
    jar = importlib.resources.files("openapi_generator_cli") / "openapi-generator.jar"
    java = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-jar", str(jar)]
    only_code = "--global-property=apiDocs=false,modelDocs=false,apiTests=false,modelTests=false"
    run(folder, *java, "generate", "-g", "python", "-i", "openapi.json", "-o", "python", only_code)
    sys.path.insert(0, str(folder / "python"))


def compile_typescript(folder: Path, examples: dict[str, list[Json]]) -> None:
    lines = ["import type { components } from './schema';"]
    for kind, kind_specs in examples.items():
        lines.append(
            f"const {kind}_specs: components['schemas']['{type_name(kind)}Spec'][] = {json.dumps(kind_specs)};"
        )
    (folder / "specs.ts").write_text("\n".join(lines))
    shutil.copy(HERE / "client.ts", folder)
    (folder / "node_modules").symlink_to(NODE_MODULES)

    run(folder, NODE_MODULES / ".bin/openapi-typescript", "openapi.json", "-o", "schema.ts")
    options = ["--strict", "--noEmit", "--skipLibCheck", "--target", "es2022", "--module", "preserve"]
    run(folder, NODE_MODULES / ".bin/tsc", *options, "client.ts", "specs.ts")


class PythonClient:
    def __init__(self, url: str, token: str, document: Json) -> None:
        self.package = importlib.import_module("openapi_client")
        self.client = self.package.ApiClient(self.package.Configuration(host=url, access_token=token))
        self.catalog = self.package.CatalogApi(self.client)
        self.components = document["components"]

    def call(self, verb: str, kind: str, *arguments: object) -> Json:
        """Return the spec as the node sent it, after the client and the schema have accepted the response."""
        response = getattr(self.catalog, f"{verb}_{kind}_with_http_info")(*arguments)
        body = json.loads(response.raw_data)
        schema = {"$ref": f"#/components/schemas/{type_name(kind)}Resource", "components": self.components}
        Draft202012Validator(schema).validate(body)
        return dict(body["spec"])

    def check_resource(self, kind: str, name: str, spec: Json) -> None:
        fields = self.components["schemas"][f"{type_name(kind)}Spec"]["properties"]
        created = self.call("create", kind, {"name": name, "spec": spec})
        for field in spec | created:
            if fields[field].get("x-secret"):
                assert created[field] == "set", (name, field)
            elif fields[field].get("format") == "date-time":
                assert datetime.fromisoformat(created[field]) == datetime.fromisoformat(spec[field])
            else:
                assert created.get(field) == spec.get(field), (name, field, created)

        parsed = getattr(self.catalog, f"get_{kind}")(name).spec
        assert self.call("put", kind, name, {"spec": parsed}) == created, name

        edit = EDITS.get(kind, {"description": "edited"})
        assert self.call("patch", kind, name, {"spec": edit}) == created | edit, name
        rest = {field: value for field, value in created.items() if field not in edit}
        assert self.call("patch", kind, name, {"spec": dict.fromkeys(edit)}) == rest, name

    def check_nested_patches(self) -> None:
        sink = self.call("patch", "sink", "sink-0", {"spec": {"spool": {"when_full": "drop_newest"}}})
        assert sink["spool"] == {"size": "2MiB", "when_full": "drop_newest"}
        profile = self.call("patch", "profile", "profile-0", {"spec": {"commands": {"toggle": None}}})
        assert not profile.get("commands")

        devices = self.package.DevicesApi(self.client)
        devices.put_device("lamp", {"site": "hq", "tags": {"old": "1", "kept": "2"}})
        device = devices.patch_device("lamp", {"tags": {"old": None}})
        assert device.site == "hq"
        assert device.tags == {"kept": "2"}

    def check_from_dict_removes_nothing(self) -> None:
        patch = self.package.UserDefinitionPatch.from_dict({"spec": {"roles": ["viewer"]}})
        with pytest.raises(self.package.ApiException, match="unset fields"):
            self.catalog.patch_user("user-0", patch)
        assert self.call("get", "user", "user-0")["disabled"]

        shadows = self.package.ShadowsApi(self.client)
        sections = self.package.ShadowSections
        shadows.put_shadow("lamp", "main", sections.from_dict({"reported": {"on": False}}))
        with pytest.raises(self.package.ApiException, match="unset fields"):
            shadows.patch_shadow("lamp", "main", sections.from_dict({"desired": {"on": True}}))
        shadows.patch_shadow("lamp", "main", sections(desired={"on": True}))
        shadow = shadows.get_shadow("lamp", "main")
        assert shadow.desired == {"on": True}
        assert shadow.reported == {"on": False}

    def check_change_feed(self) -> None:
        devices = self.package.DevicesApi(self.client)
        cursor = devices.list_changes().cursor
        devices.put_device("door", {"site": "hq"})

        changes = [item.actual_instance for item in devices.list_changes(cursor=cursor, wait=20).items]
        assert any(change.kind == "attributes" and change.device == "door" for change in changes), changes


def check_coverage(schemas: dict[str, Any], examples: dict[str, list[Json]]) -> None:
    kinds = {name.removesuffix("Revisions") for name in schemas if name.endswith("Revisions")}
    assert set(map(type_name, examples)) == kinds
    for kind, kind_specs in examples.items():
        types = schemas[f"{type_name(kind)}Spec"]["properties"].get("type", {}).get("x-values", [])
        assert set(types) <= {spec.get("type") for spec in kind_specs}, kind


def main(url: str, node_folder: Path, folder: Path, port: int) -> None:
    with urllib.request.urlopen(f"{url}/api/openapi.json") as response:
        document = json.load(response)
    (folder / "openapi.json").write_text(json.dumps(document))
    ca = run(folder, "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", "key", "-subj", "/CN=CA")
    examples = specs(port, ca)
    check_coverage(document["components"]["schemas"], examples)

    generate_python(folder)
    token = (node_folder / "data/state/local-admin-token").read_text().strip()
    client = PythonClient(url, token, document)
    client.catalog.upload_artifact("uploaded", "1.0.0", examples["artifact"][0]["sha256"], FIRMWARE)
    for kind, kind_specs in examples.items():
        for number, spec in enumerate(kind_specs):
            client.check_resource(kind, "events" if kind == "setting" else f"{kind}-{number}", spec)
    client.check_change_feed()
    client.check_nested_patches()
    client.check_from_dict_removes_nothing()

    compile_typescript(folder, examples)
    print(f"ok: {sum(map(len, examples.values()))} resources of {len(examples)} kinds")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch, socket.create_server(("127.0.0.1", 0)) as destination:
        main(sys.argv[1], Path(sys.argv[2]), Path(scratch), destination.getsockname()[1])
