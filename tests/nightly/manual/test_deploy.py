"""Follows docs/deploy.md as four parties on loopback addresses, and checks the output that the page shows."""

import re
import shutil

import rig
from page import PageTest, interrupt

SHARED = ("draft.toml", "root.json", "next.toml", "root-2.json", "root-3.json")
POOL = """#!/bin/sh\necho '{"kind":"slots","slots":3}'\n"""
PARTIES = ("acme", "bravo", "cargo", "delta")


class Deploy(PageTest):
    page = "deploy.md"

    def go_to(self, machine):
        """Continues in a machine's directory, and takes the shared files along."""
        home = self.top / str(machine)
        if home != self.directory:
            home.mkdir(exist_ok=True)
            for name in SHARED:
                if (self.directory / name).exists():
                    shutil.copy(self.directory / name, home)
        self.directory = home
        self.environment["HOME"] = str(home)

    def wait_for_output(self, command, pattern):
        self.assertTrue(rig.eventually(lambda: re.search(pattern, self.shell(command, range(256)))), pattern)

    def fingerprint(self, command):
        return {"FINGERPRINT": re.findall(r"ingerprint.*: (.*)", self.shell(command))[-1].replace(" ", "")}

    def start_replica(self, machine, fragment, files):
        self.go_to(machine)
        http = f"127.0.0.{machine + 1}:8100"
        self.replicas[machine] = self.start_block(
            fragment, "replica.log", files | {"--dir .": f"--dir . --http {http}"}
        )

    def create(self):
        for machine, party in enumerate(PARTIES):
            self.go_to(machine)
            operator = f"{party}-operator=" if machine else "ada="
            self.run_block(
                "--owner owner.key", {"10.0.0.1": f"127.0.0.{machine + 1}", "acme": party, "ada=": operator}
            )
        self.go_to(0)
        self.save("[[policy]]", "policy.toml")
        self.run_block("--policy policy.toml")
        fingerprint = self.fingerprint("quorate root show draft.toml")
        self.run_block("root sign draft.toml", fingerprint)
        for machine in (1, 2):
            self.go_to(machine)
            self.shell(self.substitute(self.block("root sign draft.toml"), fingerprint))
        for machine in range(4):
            self.start_replica(machine, "join draft.toml", {})
            self.run_block("profile new")
        self.go_to(0)
        (self.directory / "pool.sh").touch(0o700)
        (self.directory / "pool.sh").write_text(POOL)
        for index, command in enumerate(self.block("agent run").text.splitlines()):
            self.start(command, f"client-{index}.log")
        self.wait_for_output("quorate doctor", "ok +replicas(.|\n)*0 failures, 2 warnings")
        self.run_block("quorate doctor", codes=(3,))

    def sign_and_submit(self, files):
        self.go_to(0)
        replace = files | self.fingerprint("quorate cluster propose next.toml")
        sign = self.substitute(self.block("cluster submit"), replace).splitlines()[0]
        for machine in (1, 2):
            self.go_to(machine)
            self.shell(sign)
        self.go_to(0)
        self.run_block("cluster submit", replace)

    def start_new_replica(self, machine, files):
        shutil.copy(self.top / "0/genesis.toml", self.top / str(machine))
        self.start_replica(machine, "--next-root", files)
        rig.wait_until(lambda: rig.fetch(f"http://127.0.0.{machine + 1}:8100/readyz"), "the new replica")
        self.go_to(0)

    def grow(self):
        self.shell("quorate stop --all --reason migration")
        self.run_block("cluster propose next.toml\n")
        self.run_block("--protocol pbft")
        self.go_to(4)
        self.run_block("10.0.0.5", {"10.0.0.5": "127.0.0.5"})
        self.sign_and_submit({})
        self.start_new_replica(4, {})
        self.assertIn("5 replicas run pbft", self.shell("quorate cluster show"))

    def lose_quorum(self):
        interrupt(self.replicas[3])
        interrupt(self.replicas[4])
        (self.directory / "next.toml").unlink()
        for machine in range(3):
            self.go_to(machine)
            interrupt(self.replicas[machine])
            self.run_block("cluster close", {"--epoch 3": "--epoch 2"})
            self.start("quorate run --config replica.toml", "replica.log")
        self.go_to(8)
        after = {"--after root.json": "--after root-2.json"}
        self.run_block("cluster replace", after | {"10.0.0.9": "127.0.0.9"})
        survivors = ",".join(f"https://127.0.0.{host}:7200" for host in (1, 2, 3))
        self.go_to(0)
        self.environment |= {"QUORATE_REPLICAS": survivors, "QUORATE_PROFILE": "default"}
        self.wait_for_output("quorate cluster show", "epoch 2")
        # The page shows the first change of epoch. This is the second, and only three replicas are left.
        self.expect_instead("root-2.json: signed", "root-3.json: signed")
        self.expect_instead("2 has started, confirmed by 3 of 4", "3 has started, confirmed by 2 of 3")
        self.sign_and_submit({"root-2.json": "root-3.json"} | after)
        del self.environment["QUORATE_REPLICAS"], self.environment["QUORATE_PROFILE"]
        self.start_new_replica(8, {"root-2.json": "root-3.json"})
        self.wait_for_output("quorate status", "by a lost quorum(.|\n)*migration")

    def test_page(self):
        self.top, self.replicas = self.directory, {}
        self.create()
        self.grow()
        self.lose_quorum()
        self.not_tested("apt-get install", "systemctl enable")
        self.finish()
