"""A stand-in for the read calls of AWS IoT. Unlike moto, it has any shadow version, and fails chosen calls."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

from stand_ins import certificate, policy


class Account:
    def __init__(self, node, number, region="eu-central-1"):
        self.node, self.region, self.arn = node, region, f"arn:aws:iot:{region}:{number:012}:"
        self.things, self.shadows, self.policies, self.certificates = {}, {}, {}, {}
        self.groups, self.types, self.rules, self.templates = {}, {}, {}, {}
        self.events, self.jobs, self.forbidden = [], {}, set()
        self.targets = {}
        account = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version, wbufsize = "HTTP/1.1", -1

            def do_GET(self):
                url = urlsplit(self.path)
                path = [unquote(part) for part in url.path.strip("/").split("/")]
                query = dict(parse_qsl(url.query), principal=self.headers.get("x-amzn-principal"))
                try:
                    status, body = (403, {}) if url.path in account.forbidden else (200, account.read(path, query))
                except KeyError:
                    status, body = 401 if path[0] == "rules" else 404, {}
                data = json.dumps(body).encode()
                self.send_response(status)
                self.send_header("content-length", str(len(data)))
                self.end_headers()
                self.wfile.write(data)

            def do_POST(self):
                self.do_GET()

            def log_message(self, *_):
                pass

        class Server(ThreadingHTTPServer):
            request_queue_size = 64

        server = Server(("127.0.0.1", 0), Handler)
        self.url, self.runs = f"http://127.0.0.1:{server.server_port}", 0
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def policy(self, name, *statements):
        text = json.dumps(policy(*statements))
        self.policies[name] = json.loads(text.replace("arn:aws:iot:eu-central-1:123456789012:", self.arn))
        return name

    def thing(self, name, groups=(), **fields):
        self.things[name] = {"thingName": name, "thingArn": f"{self.arn}thing/{name}", "groups": groups, **fields}
        return name

    def group(self, name, policies=(), parent=None, **fields):
        metadata = {"thingGroupArn": f"{self.arn}thinggroup/{name}", "thingGroupMetadata": {"parentGroupName": parent}}
        self.groups[name] = {"thingGroupName": name, "policies": policies, **metadata, **fields}
        return name

    def shadow(self, thing, version, name=None, at=None, **state):
        self.shadows[thing, name] = {"state": state, "version": version}
        if at:
            times = {section: {field: {"timestamp": at} for field in state[section]} for section in state}
            self.shadows[thing, name]["metadata"] = times

    def certificate(self, things, policies, **options):
        new = certificate(self.node.folder, **options)
        new.things, new.policies, new.status = things, policies, "ACTIVE"
        self.certificates[new.id] = new
        return new

    def device(self, name, *policies, **options):
        return self.certificate([self.thing(name)], list(policies), **options)

    def rule(self, name, sql, *actions, **fields):
        self.rules[name] = {
            "ruleName": name,
            "sql": sql,
            "actions": actions,
            "awsIotSqlVersion": "2016-03-23",
            **fields,
        }

    def run(self, *options, code=0):
        """Imports with a new state directory, so that only the cluster can remember earlier runs."""
        self.runs += 1
        source = ["--region", self.region, "--endpoint-url", self.url, "--state", f"state-{id(self)}-{self.runs}"]
        output = self.node.run("import", "aws", *source, "--output", "json", *options, code=code)
        return json.JSONDecoder().raw_decode(output)[0]

    def migrate(self, *options, code=0):
        """Checks that the dry run predicts the import. Returns the summary."""
        predicted, actual = self.run("--dry-run", *options, code=code), self.run(*options, code=code)
        for field in ["imported", "deleted", "problems", "warning_count"]:
            assert predicted[field] == actual[field]
        return actual

    def describe(self, one):
        arn = f"{self.arn}cert/{one.id}"
        return {"certificateId": one.id, "certificateArn": arn, "status": one.status, "certificatePem": one.pem}

    def read(self, path, query):
        match path:
            case ["things", name]:
                body = self.things[name]
            case ["things", name, "shadow"]:
                body = self.shadows[name, query.get("name")]
            case ["policies", name]:
                body = {"policyDocument": json.dumps(self.policies[name])}
            case ["certificates", name]:
                body = {"certificateDescription": self.describe(self.certificates[name])}
            case ["thing-groups", name]:
                body = self.groups[name]
            case ["thing-types", name]:
                body = self.types[name]
            case ["provisioning-templates", name]:
                body = self.templates[name]
            case ["rules", name]:
                body = {"rule": self.rules[name]}
            case ["event-configurations"]:
                body = {"eventConfigurations": {name: {"Enabled": True} for name in self.events}}
            case _:
                field, items = self.collection(path, query)
                start = int(query.get("marker", query.get("nextToken", 0)))
                end = start + int(query.get("pageSize", query.get("maxResults", 25)))
                token = "nextMarker" if field in ("policies", "certificates", "targets") else "nextToken"
                body = {field: items[start:end], token: str(end) if end < len(items) else None}
        return body

    def collection(self, path, query):
        def policies(names):
            return "policies", [{"policyName": name, "policyArn": f"{self.arn}policy/{name}"} for name in names]

        match path:
            case ["things", name, "thing-groups"]:
                return "thingGroups", [{"groupName": group} for group in self.things[name]["groups"]]
            case ["api", "things", "shadow", _, name]:
                return "results", [shadow for thing, shadow in self.shadows if thing == name and shadow]
            case ["attached-policies", arn]:
                name = arn.split("/")[1]
                return policies(self.certificates[name].policies if ":cert/" in arn else self.groups[name]["policies"])
            case ["policy-targets", name]:
                targets = [f"{self.arn}cert/{c.id}" for c in self.certificates.values() if name in c.policies]
                return "targets", self.targets.get(name, targets)
            case ["principals", "things"]:
                return "things", self.certificates[query["principal"].split("/")[1]].things
        return {
            "things": ("things", list(self.things.values())),
            "policies": policies(self.policies),
            "certificates": ("certificates", [self.describe(one) for one in self.certificates.values()]),
            "thing-groups": ("thingGroups", [{"groupName": name} for name in self.groups]),
            "thing-types": ("thingTypes", list(self.types.values())),
            "provisioning-templates": ("templates", [{"templateName": name} for name in self.templates]),
            "rules": ("rules", list(self.rules.values())),
            "jobs": ("jobs", [{"jobId": job} for job, status in self.jobs.items() if status == query.get("status")]),
        }[path[0]]
