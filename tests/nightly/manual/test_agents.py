import http.server
import json
import threading
import time

import rig
from page import PageTest, interrupt

POOL = """
[[target]]
id = "etl/NAME"
pool = { initial = 2, min = 1, max = 8, max_step = 2 }
cooldown = "1m"
plans_per_hour = 6

[[policy]]
name = "NAME-backlog"
series = { source = "etl", name = "NAME" }
statistic = "last"
when = { above = 20, until = 5, for = "10s" }
then = { target = "etl/NAME", set_slots = 4, risk = "low", mode = "act" }
"""
NOTICE = """
[[target]]
id = "chat"
notice = true
cooldown = "1m"
plans_per_hour = 6

[[policy]]
name = "notify"
series = { source = "etl", name = "remote" }
statistic = "last"
when = { above = 20, until = 5, for = "10s" }
then = { target = "chat", notify = true, risk = "low", mode = "act" }
"""
HTTP_TARGETS = """
[[engine.target]]
id = "etl/{name}"
http_file = "pool.toml"

[[engine.target]]
id = "chat"
http_file = "chat.toml"
"""


class Engine(http.server.BaseHTTPRequestHandler):
    """A pool that needs a token, and a webhook."""

    def do_GET(self):
        documents = self.server.documents
        is_allowed = self.path == "/hook" or self.headers["Authorization"] == "Bearer secret"
        if is_allowed and self.command != "GET":
            documents[self.path] = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(200 if is_allowed else 401)
        self.end_headers()
        self.wfile.write(json.dumps(documents.get(self.path)).encode())

    def do_PATCH(self):
        self.do_GET()

    def do_POST(self):
        self.do_GET()

    def log_message(self, *arguments):
        pass


def report_backlog(name):
    sample = {"name": name, "kind": "gauge", "value": 40, "at_ms": int(time.time() * 1000)}
    rig.post_json("http://127.0.0.1:4318/v1/samples", {"source": "etl", "samples": [sample]})


class AgentsTest(PageTest):
    page = "agents.md"

    def test_page(self):
        policy = POOL.replace("NAME", "workers") + POOL.replace("NAME", "remote") + NOTICE
        (self.directory / "policy.toml").write_text(policy)
        flags = "--no-agents --speed 5 --ready-file ready.json"
        self.start(f"quorate dev --data-dir cluster --policy policy.toml {flags}", "dev.log")
        rig.wait_until((self.directory / "ready.json").exists, "the cluster to start")
        self.shell("cp cluster/root.json .; cp cluster/operators/operator-0.key operator.key")
        self.check_command()
        self.check_http()
        self.finish()

    def check_command(self):
        self.save("#!/bin/sh", "scale")
        self.save("root_file", "agent.toml")
        self.shell("chmod +x scale; echo 2 > workers")
        self.run_block("agent enroll")
        self.poll_block("agent check")
        reporter = self.start(
            "while sleep 1; do curl -s -H 'content-type: application/json' 127.0.0.1:4318/v1/samples -d "
            """'{"source": "etl", "samples": [{"name": "workers", "kind": "gauge", "value": 40, """
            """"at_ms": '$(date +%s)'000}]}'; done""",
            "reporter.log",
        )
        agent = self.start_block("agent run", "agent.log")
        self.assertEqual((self.directory / "workers").read_text(), "4\n")
        interrupt(reporter)
        interrupt(agent)

    def check_http(self):
        server = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Engine))
        server.documents = documents = {"/api/pools/remote": {"slots": 2}}
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        url = f"http://127.0.0.1:{server.server_port}"
        self.save("[read]", "pool.toml")
        self.save("[tell]", "chat.toml")
        self.shell(f"""
            umask 077; echo secret > engine.token; echo {url}/hook > webhook.url
            sed -i s,https://engine.example,{url}, pool.toml
            echo '{HTTP_TARGETS}' >> agent.toml
            quorate agent enroll --root root.json --target '*' \\
                --agent-key agent.key.pub --operator-key operator.key""")
        self.start("quorate agent run --config agent.toml", "http.log")

        def has_acted():
            report_backlog("remote")
            return documents["/api/pools/remote"] == {"slots": 4} and "/hook" in documents

        self.assertTrue(rig.eventually(has_acted), (self.directory / "http.log").read_text())
        self.assertRegex(documents["/hook"]["text"], r"^notify: .*remote.*, since \d")
