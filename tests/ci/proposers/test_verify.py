"""Tests `examples/verify.py --proposal` on the documents of a real cluster, and on altered copies."""

import base64
import hashlib
import json
import subprocess
import sys
import unittest

from cluster import EXAMPLES, shared_cluster
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from rig import wait_until

BY_DIGEST = "application/vnd.quorate.operator-request-by-digest.v1+json"


def body(envelope):
    return json.loads(base64.b64decode(envelope["payload"]))


def digest(envelope):
    return hashlib.sha256(base64.b64decode(envelope["payload"])).hexdigest()


def reissue(envelope, key_file, kind=None, **fields):
    """Returns the document with these fields replaced, signed with this key."""
    key = Ed25519PrivateKey.from_private_bytes(bytes.fromhex(key_file.read_text()))
    data = json.dumps(body(envelope) | fields, separators=(",", ":"), ensure_ascii=False).encode()
    kind = kind or envelope["payloadType"]
    covered = hashlib.sha256(data).hexdigest().encode() if kind == BY_DIGEST else data
    signature = key.sign(f"DSSEv1 {len(kind)} {kind} {len(covered)} ".encode() + covered)
    keyid = hashlib.sha256(key.public_key().public_bytes_raw()).hexdigest()
    return {
        "payload": base64.b64encode(data).decode(),
        "payloadType": kind,
        "signatures": [{"keyid": keyid, "sig": base64.b64encode(signature).decode()}],
    }


class VerifyTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cluster = shared_cluster()
        cls.replica_key = cluster.data / "replicas/r0/replica.key"
        cls.root = json.loads(cluster.root.read_text())
        cls.proposer_key = ["--proposer-key", cluster.public_key("direct")]
        flags = ["--slots=4", "--reason=März \u202e"]
        cluster.check("propose", "pools/verify-proposer", *flags, "--for=1s", key=cluster.key("direct"))
        cluster.check("propose", "pools/verify-operator", *flags)
        cluster.await_state("pools/verify-proposer", "restored")
        cls.export = cluster.directory / "export"
        cls.plan, cls.restoring_plan, cls.operator_plan = wait_until(cls.export_plans, "the exported plans")
        requests = {digest(it): it for it in cls.read_export("requests.jsonl")}
        cls.request = requests[body(cls.plan)["policy"]]
        cls.operator_request = requests[body(cls.operator_plan)["policy"]]

    @classmethod
    def export_plans(cls):
        """Returns the three plans, once the replica's database has them all."""
        cls.export = cls.export.with_name(cls.export.name + "_")
        if cls.cluster.request("audit", "export", cls.export)[0] != 0:
            return None
        targets = ("pools/verify-proposer", "pools/verify-operator")
        exported = cls.read_export("plans.jsonl")
        plans = [plan for target in targets for plan in exported if body(plan)["target"] == target]
        return plans if len(plans) == 3 else None

    @classmethod
    def read_export(cls, name):
        return list(map(json.loads, (cls.export / name).read_text().splitlines()))

    def expect(self, code, text, plan, request, *flags, root=None):
        """Runs the verifier. `request` is an envelope, the path of a file, or `None`."""
        paths = {}
        for name, document in {"root": root or self.root, "plan": plan, "request": request}.items():
            paths[name] = document
            if isinstance(document, dict):
                paths[name] = self.cluster.directory / f"verified-{name}.json"
                paths[name].write_text(json.dumps(document, indent=2))
        command = [sys.executable, EXAMPLES / "verify.py", paths["root"], paths["plan"], *flags]
        command += ["--proposal", paths["request"]] if request else []
        result = subprocess.run(command, capture_output=True, text=True)
        self.assertEqual(result.returncode, code, result.stdout + result.stderr)
        self.assertIn(text, result.stdout + result.stderr)

    def plan_for(self, request):
        """Returns a certified plan that names this request, as dishonest replicas could issue."""
        return reissue(self.plan, self.replica_key, policy=digest(request))

    def test_real_plans_belong_to_their_proposals(self):
        requests = self.export / "requests.jsonl"
        self.expect(0, "verified: plan", self.plan, None)
        self.expect(0, "applies proposal", self.plan, requests, *self.proposer_key)
        self.expect(0, r'"M\u00e4rz \u202e"', self.plan, self.request, *self.proposer_key)
        self.expect(0, "undoes proposal", self.restoring_plan, requests, *self.proposer_key)
        self.expect(0, "signed by operator operator-0", self.operator_plan, requests)

    def test_a_signature_over_the_digest_is_accepted(self):
        request = reissue(self.request, self.cluster.key("direct"), BY_DIGEST)
        self.expect(0, "applies proposal", self.plan, request, *self.proposer_key)

    def test_the_signer_must_be_an_operator_or_a_given_proposer(self):
        self.expect(4, "is not an operator", self.plan, self.request)
        other = ["--proposer-key", self.cluster.public_key("shadow")]
        self.expect(4, "is not an operator", self.plan, self.request, *other)
        self.expect(4, "hexadecimal", self.plan, self.request, "--proposer-key", "direct.key.pub")
        self.expect(2, "--proposal FILE", self.plan, None, *self.proposer_key)

    def test_altered_requests_are_refused(self):
        (signature,) = self.request["signatures"]
        (other,) = self.operator_request["signatures"]
        edited = base64.b64decode(self.request["payload"]).replace(b'"slots":4', b'"slots":5')
        for text, fields in [
            ("has no request", self.operator_request),
            ("has no request", {"payload": base64.b64encode(edited).decode()}),
            ("refused", {"signatures": [signature | {"sig": other["sig"]}]}),
            ("refused", {"signatures": [signature | {"keyid": other["keyid"]}]}),
            ("refused", {"payloadType": BY_DIGEST}),
            ("another type", {"payloadType": self.plan["payloadType"]}),
            ("exactly one", {"signatures": []}),
            ("exactly one", {"signatures": [signature, other]}),
        ]:
            self.expect(4, text, self.plan, self.request | fields, *self.proposer_key)

    def test_a_certified_plan_that_differs_from_its_proposal_is_refused(self):
        three = {"kind": "slots", "slots": 3}
        for text, fields in [
            ("not those of the plan", {"target": "pools/other"}),
            ("not those of the plan", {"desired": three}),
            ("not those of the plan", {"preconditions": {"state": three}}),
            ("not those of the plan", {"reason": "rollback"}),
            ("does not come from a proposal", {"reason": "threshold"}),
        ]:
            plan = reissue(self.plan, self.replica_key, **fields)
            self.expect(4, text, plan, self.request, *self.proposer_key)

    def test_a_signed_request_must_be_a_proposal_for_this_cluster(self):
        for text, fields in [
            ("another cluster", {"cluster": "1" * 64}),
            ("later epoch", {"epoch": 2}),
            ("not those of the format", {"request": {"kind": "stop", "targets": "all", "mode": "hold"}}),
        ]:
            request = reissue(self.request, self.cluster.operator_key, **fields)
            self.expect(4, text, self.plan_for(request), request)

    def test_the_scope_of_an_operator_must_allow_the_proposal(self):
        (operator,) = body(self.root)["operators"]
        for code, text, scope in [
            (0, "applies proposal", {"targets": ["pools/*"], "requests": ["stop", "propose"]}),
            (4, "scope", {"requests": ["stop"]}),
            (4, "scope", {"targets": ["switches/*"]}),
        ]:
            owner_key = self.cluster.data / "owners/owner-0.key"
            root = reissue(self.root, owner_key, operators=[operator | {"scope": scope}])
            request = reissue(self.request, self.cluster.operator_key, cluster=digest(root))
            plan = reissue(self.plan_for(request), self.replica_key, cluster=digest(root))
            self.expect(code, text, plan, request, root=root)
