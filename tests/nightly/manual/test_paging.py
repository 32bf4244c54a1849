"""Follows docs/paging.md with one replica of a cluster whose pool cannot grow."""

import rig
from incident import REPLICA_URLS, IncidentTest
from page import find_blocks

SERVER = "http://127.0.0.1:14319"


def watcher_block(fragment):
    """Returns a block of the watcher's guide, which a replica's file also accepts."""
    blocks = find_blocks((rig.REPOSITORY / "docs/watch.md").read_text())
    return next(block.text for block in blocks if fragment in block.text)


class Paging(IncidentTest):
    page = "paging.md"

    def test_page(self):
        requests = self.receive_requests(14319)

        def wait_for(path, text):
            rig.wait_until(lambda: any(it == path and text in body for it, body in requests), text, 300)

        self.start_cluster()
        replica = self.directory / "cluster/replicas/r3"
        (replica / "slack.url").write_text(f"{SERVER}/slack")
        (replica / "heartbeat.url").write_text(f"{SERVER}/heartbeat")
        (replica / "pagerduty.key").write_text("0" * 32)
        keys = 'page_after = "5s"\n' + self.block("page_links").text + watcher_block("heartbeat_url_file")
        tables = watcher_block("[[destination]]") + f'url = "{SERVER}"\n' + watcher_block("[[route]]")
        self.restart_replica("r3", before=keys, after=tables)
        self.exports += f"export QUORATE_REPLICAS={REPLICA_URLS[3]}\n"

        self.expect_instead("http://127.0.0.1:7102", REPLICA_URLS[3])
        self.run_block("quorate test-page")
        wait_for("/heartbeat", b"")
        self.queued = 80
        wait_for("/slack", b"Approval needed")
        plan = self.shell("quorate review --list").split("\nplan ")[1].split()[0]
        key = "--operator-key cluster/operators/operator-0.key"
        self.shell(f"QUORATE_REPLICAS={','.join(REPLICA_URLS)} quorate plan approve {plan} {key}")
        wait_for("/slack", b"*Applied*")
        wait_for("/v2/enqueue", b"is too high")
        wait_for("/slack", b"https://airflow.example")

        self.run_block("quorate silence airflow --for")
        wait_for("/slack", b"silenced, so its page has ended")
        self.assertIn("Airflow upgrade", self.shell("quorate status", codes=(0, 3)))
        requests.clear()
        self.run_block("quorate silence airflow --end")
        wait_for("/slack", b"Needs a person now")
        self.finish()
