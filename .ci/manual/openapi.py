"""The references of the HTTP API and of the resource kinds, from the OpenAPI document."""

import json
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

from common import link, page, prose, sentence, table

Json = dict[str, Any]

SOURCE = "the OpenAPI document"
FIELDS = ["Field", "Type", "Description"]
LIMITS = {
    "minimum": "Minimum",
    "maximum": "Maximum",
    "maxLength": "Maximum length",
    "maxItems": "Maximum items",
    "maxProperties": "Maximum entries",
    "default": "Default",
    "x-default": "Default",
    "x-values": "Values",
    "example": "Example",
}
SHORTHANDS = {"list": "string or list of string", "map": "object or scalar"}
API_INTRODUCTION = """\
This page lists every operation of Umbel's HTTP API. [HTTP API schemas](http-schemas.md) describes the JSON bodies.
Each node serves the same reference in its console at `/reference`, and the OpenAPI 3.1 document at `/api/openapi.json`.
For the AWS-compatible API, see [From AWS IoT Core](../from-aws-iot-core.md).

Authenticate with an [API token](../users.md#api-tokens):

```sh
curl --cacert ca.pem -H "Authorization: Bearer $UMBEL_TOKEN" https://umbel.example.com:8444/api/v1/devices
```

* Times are RFC 3339 strings in UTC.
* Lists are paginated. To get the next page, pass the response's `next` as the parameter `cursor`.
* Versions are entity tags. Send `If-Match` to make a write conditional.
* In paths, `{kinds}` is the plural of a [resource kind](resources.md), such as `sites`."""
RESOURCES_INTRODUCTION = """\
This page lists the fields of `spec` for each kind of resource. [The catalog](../catalog.md) explains how to apply
resources. In field names, `[]` is an item of a list and `*` is any key of an object."""


def _target(schema: Json) -> str:
    return str(schema.get("$ref", "")).rpartition("/")[2]


def _variants(schema: Json) -> list[Json]:
    return [one for one in schema.get("oneOf", []) if one.get("type") != "null"]


def _description(schema: Json) -> str:
    if "description" not in schema and len(variants := _variants(schema)) == 1:
        schema = variants[0]
    limits = [
        f"{label}: `{json.dumps(schema[key], ensure_ascii=False)}`."
        for key, label in LIMITS.items()
        if key in schema and (key, schema[key]) != ("minimum", 0)
    ]
    return " ".join([sentence(schema.get("description", "")), *limits]).strip()


class Api:
    """An OpenAPI document, in which the routes and schemas that all resource kinds share appear once."""

    def __init__(self, document: Json) -> None:
        self.tags: list[Json] = document["tags"]
        self.schemas: Json = document["components"]["schemas"]
        # Maps the plural in paths to the prefix of schema names, such as alert-rules to AlertRule.
        self.kinds: dict[str, str] = {}
        for path, item in document["paths"].items():
            if found := re.fullmatch(r"/api/v1/([a-z-]+)/\{name\}/revisions", path):
                body = item["get"]["responses"]["200"]["content"]["application/json"]["schema"]
                self.kinds[found[1]] = _target(body).removesuffix("Revisions")
        self._per_kind = re.compile(
            f"(?:{'|'.join(self.kinds.values())})((?:Definition|Spec)(?:Patch)?|Resources?|Revisions)"
        )
        self.operations: list[tuple[str, str, Json]] = [
            (method.upper(), path, operation)
            for path, item in document["paths"].items()
            for method in ("get", "post", "put", "patch", "delete", "head")
            if (operation := item.get(method))
        ]
        errors = Counter(error for *_, operation in self.operations for error in self._errors(operation))
        self.common_errors = sorted(error for error, count in errors.items() if count > len(self.operations) / 10)

    @staticmethod
    def _errors(operation: Json) -> list[tuple[str, str]]:
        return [(status, one["description"]) for status, one in operation["responses"].items() if status >= "400"]

    def _shared_name(self, name: str) -> str:
        found = self._per_kind.fullmatch(name)
        return f"Kind{found[1]}" if found else name

    def _inline(self, schema: Json) -> Json:
        """Return a schema in which every reference is replaced by its target."""
        if name := _target(schema):
            return self._inline(self.schemas[name] | {key: value for key, value in schema.items() if key != "$ref"})
        result = dict(schema)
        for key, value in schema.items():
            if key == "properties":
                result[key] = {name: self._inline(one) for name, one in value.items()}
            elif key in ("oneOf", "allOf"):
                result[key] = [self._inline(one) for one in value]
            elif key in ("items", "additionalProperties") and isinstance(value, dict):
                result[key] = self._inline(value)
        return result

    def _type(self, schema: Json, schemas_page: str = "http-schemas.md") -> str:
        if name := self._shared_name(_target(schema)):
            if name.endswith("Patch"):
                return f"merge patch of {self._type({'$ref': name.removesuffix('Patch')}, schemas_page)}"
            return "[spec of the kind](resources.md)" if name == "KindSpec" else link(name, schemas_page)
        if "type" not in schema and schema.get("x-format") in SHORTHANDS:
            return SHORTHANDS[schema["x-format"]]
        if "enum" in schema:
            return ", ".join(f"`{value}`" for value in schema["enum"])
        if "oneOf" in schema:
            return " or ".join(dict.fromkeys(self._type(one, schemas_page) for one in schema["oneOf"]))
        names = schema.get("type", "object" if "allOf" in schema else "any")
        words = {"array": "list"}
        if schema.get("items"):
            words["array"] = f"list of {self._type(schema['items'], schemas_page)}"
        if isinstance(values := schema.get("additionalProperties"), dict) and values:
            words["object"] = f"map of {self._type(values, schemas_page)}"
        return " or ".join(words.get(name, name) for name in ([names] if isinstance(names, str) else names))

    def _fields(self, schema: Json, schemas_page: str, prefix: str = "") -> Iterator[list[str]]:
        for part in schema.get("allOf", []):
            yield from self._fields(self.schemas.get(_target(part), part), schemas_page, prefix)
        if len(variants := _variants(schema)) == 1:
            yield from self._fields(variants[0], schemas_page, prefix)
        if isinstance(items := schema.get("items"), dict):
            yield from self._fields(items, schemas_page, prefix.removesuffix(".") + "[].")
        if isinstance(values := schema.get("additionalProperties"), dict):
            yield from self._fields(values, schemas_page, prefix + "*.")
        for name, field in schema.get("properties", {}).items():
            required = "Required. " if name in schema.get("required", []) else ""
            yield [f"`{prefix}{name}`", self._type(field, schemas_page), (required + _description(field)).strip()]
            yield from self._fields(field, schemas_page, f"{prefix}{name}.")

    def _content(self, body: Json) -> str:
        return ", ".join(
            f"{self._type(one['schema'])} (`{media_type}`)" if one.get("schema") else f"`{media_type}`"
            for media_type, one in body.get("content", {}).items()
        )

    def _operation(self, operation: Json) -> Iterator[str]:
        yield sentence(operation["summary"])
        yield sentence(operation.get("description", ""))
        rows = []
        for one in operation.get("parameters", []):
            required = "Required. " if one.get("required") and one["in"] != "path" else ""
            text = required + _description(one["schema"] | one)
            rows.append([f"`{one['name']}`", one["in"], self._type(one["schema"]), text])
        yield table(["Parameter", "In", "Type", "Description"], rows)
        if body := operation.get("requestBody"):
            yield f"Request body: {self._content(body)}. {sentence(body.get('description', ''))}".strip()
            for content in body["content"].values():
                yield table(FIELDS, self._fields(content.get("schema", {}), "http-schemas.md"))
        responses = (
            [status, self._content(one), prose(one["description"])]
            for status, one in operation["responses"].items()
            if (status, one["description"]) not in self.common_errors
        )
        yield table(["Status", "Body", "Description"], responses)

    def _sections(self, tag: str) -> Iterator[tuple[str, str]]:
        """Yield the heading and text of each operation. A kind has its own section only if its text is unusual."""
        kind_route = rf"^/api/v1/({'|'.join(self.kinds)})(?=(/\{{name\}}(/revisions)?)?$)"
        groups: dict[str, dict[str, str]] = {}
        for method, path, operation in self.operations:
            if tag == operation["tags"][0]:
                shared = re.sub(kind_route, "/api/v1/{kinds}", path)
                text = "\n\n".join(filter(None, self._operation(operation)))
                groups.setdefault(f"`{method} {shared}`", {})[f"`{method} {path}`"] = text
        for heading, texts in groups.items():
            usual, count = Counter(texts.values()).most_common(1)[0]
            if count > 1:
                yield heading, usual
            yield from ((own, text) for own, text in texts.items() if count == 1 or text != usual)

    def render_operations(self) -> str:
        """Return the page of operations."""
        # Includes tags that an operation uses but the document does not declare.
        tags = {tag["name"]: tag["description"] for tag in self.tags}
        tags |= {name: "" for *_, operation in self.operations if (name := operation["tags"][0]) not in tags}
        blocks = [
            API_INTRODUCTION,
            table(["Section", "Contents"], ([link(name.capitalize()), prose(text)] for name, text in tags.items())),
            "## Errors",
            f"The body of an error is a {link('Problem', 'http-schemas.md')} (RFC 9457). "
            "Many operations share these errors, so their sections do not repeat them.",
            table(["Status", "Description"], ([status, prose(text)] for status, text in self.common_errors)),
        ]
        for name, description in tags.items():
            sections = list(self._sections(name))
            blocks += [f"## {name.capitalize()}", sentence(description)]
            blocks.append("\n".join(f"* {link(heading)}" for heading, _ in sections))
            blocks += [f"### {heading}\n\n{text}" for heading, text in sections]
        return page("HTTP API reference", SOURCE, blocks)

    def render_schemas(self) -> str:
        """Return the page of schemas."""
        blocks = [
            "This page lists the JSON bodies of the [HTTP API](http-api.md). "
            "Schemas whose names begin with `Kind` are the same for all [resource kinds](resources.md)."
        ]
        schemas = {self._shared_name(name): one for name, one in self.schemas.items() if not name.endswith("Patch")}
        del schemas["KindSpec"]
        for name, schema in sorted(schemas.items()):
            blocks += [f"## {name}", _description(schema)]
            fields = table(FIELDS, self._fields(schema, ""))
            blocks.append(fields or f"Type: {self._type(schema, '')}.")
            for number, variant in enumerate(_variants(schema), 1):
                if "properties" in variant:
                    blocks += [f"Variant {number}: {_description(variant)}", table(FIELDS, self._fields(variant, ""))]
        return page("HTTP API schemas", SOURCE, blocks)

    def render_resources(self) -> str:
        """Return the page of resource kinds."""
        overview, sections = [], []
        for plural, prefix in self.kinds.items():
            kind = re.sub(r"(?<=.)(?=[A-Z])", "-", prefix).lower()
            spec = self._inline(self.schemas[f"{prefix}Spec"])
            overview.append([link(f"`{kind}`"), f"`/api/v1/{plural}`"])
            sections += [f"## `{kind}`", _description(spec), table(FIELDS, self._fields(spec, "http-schemas.md"))]
        blocks = [RESOURCES_INTRODUCTION, table(["Kind", "Path in the HTTP API"], overview), *sections]
        return page("Resource kinds", SOURCE, blocks)
