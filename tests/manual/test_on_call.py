"""Follows docs/on-call.md through an incident in which a pool reaches its maximum."""

import http.server
import json
import threading

import rig
from incident import REPLICA_URLS, IncidentTest


class OnCall(IncidentTest):
    page = "on-call.md"

    def receive_posts(self, port):
        """Returns a list that collects the path and body of each request to the port."""
        posts = []

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                posts.append((self.path, self.rfile.read(int(self.headers["content-length"]))))
                self.send_response(200)
                self.send_header("content-length", "0")
                self.end_headers()

            def log_message(self, *_):
                pass

        server = self.enterContext(http.server.HTTPServer(("127.0.0.1", port), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        return posts

    def restart_with_chat_and_traces(self):
        self.stop_replica("r3")
        config = self.directory / "cluster/replicas/r3/replica.toml"
        config.with_name("webhook.url").write_text("http://127.0.0.1:14319/chat")
        settings = self.block("webhook_url_file").text + self.block("otlp_traces").text
        config.write_text(settings + config.read_text())
        self.start(f"exec quorate run --config {config}", "r3.log")
        rig.wait_until(lambda: rig.fetch(f"{REPLICA_URLS[3]}/readyz") is not None, "r3 to be ready")

    def test_page(self):
        traces, chat = self.receive_posts(14318), self.receive_posts(14319)
        self.start_cluster()
        self.restart_with_chat_and_traces()
        # In a new cluster, a reading is only a lower bound.
        rig.wait_until(lambda: "reads 0;" in self.shell("quorate why backlog"), "an exact reading")

        self.queued = 80
        self.poll_block("quorate review")
        self.shell(f"quorate plan approve {self.waiting_plan()}")
        self.poll_block("quorate why")
        self.poll_block("quorate status")
        self.run_block("quorate stop")
        self.run_block("quorate resume")
        self.poll_block("quorate history")
        self.run_block("quorate audit")
        self.start_block("quorate console", "console.log")
        self.shell("quorate debug bundle --out bundle")

        rig.wait_until(lambda: any("applied" in json.loads(body)["text"] for _, body in chat), "a message")
        self.assertTrue(any(path == "/v1/traces" and b"quorate.cycle" in body for path, body in traces))

        (self.directory / "dashboards").symlink_to(rig.REPOSITORY / "dashboards")
        self.save("scrape_configs", "prometheus.yml")
        self.assertIn("rules found", self.shell("promtool check config prometheus.yml"))
        self.finish()

    def waiting_plan(self):
        """Returns the number of the plan that waits for approval."""
        return self.shell("quorate review --list").split("\nplan ")[1].split()[0]
