"""Verifies a plan offline, as spec/documents.md says: python3 verify.py ROOT PLAN [HEAD] [--next-root ROOT]... [--proposal FILE [--proposer-key HEX]...]
--proposal also checks that the plan applies or undoes a signed proposal. FILE is its envelope, or the requests.jsonl of `quorate audit export`.
The signer must be an operator of the root, or have a given proposer public key. Approvals and a proposer's grant are not checked.
Exit code 0 verified, 4 refused, 2 usage."""
import base64, fnmatch, hashlib, json, re, sys
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
P, EIGHT = 2**255 - 19, 0x05FC536D880238B13933C6D305ACDFD5F098EFF289F4C345B027B2C28F95E826  # y of a point of order 8
D, SMALL_ORDER = -121665 * pow(121666, -1, P), {0, 1, P - 1, EIGHT, P - EIGHT}
# Shapes: dict: these fields, optional with a "?"; list: such items; tuple: one of these; set: one of these values; range: an integer; str: a pattern.
U16, U32, U64, I64, HEX, TEXT = range(2**16), range(2**32), range(2**64), range(-2**63, 2**63), "[0-9a-f]{64}", "(?s:.*)"
SHORT = "[A-Za-z0-9._/:-]{1,64}"
NAME, STATE = "[A-Za-z0-9._/:-]{1,128}", ({"kind": {"slots"}, "slots": U32}, {"kind": {"paused", "running", "untold"}}, {"kind": {"retried"}, "after": U64, "until": U64},
               {"kind": {"number"}, "value": U32}, {"kind": {"chosen"}, "choice": SHORT}, {"kind": {"told"}, "policy": SHORT, "since": U64})
LIMITS = ({"kind": {"slots"}, "min": U32, "max": U32, "max_step": U32}, {"kind": {"switch", "notice"}}, {"kind": {"tasks"}, "most": U32, "within": U64},
          {"kind": {"number"}, "unit": TEXT, "min": U32, "max": U32, "max_step": U32}, {"kind": {"choice"}, "values": [SHORT]})
ENVELOPE = {"payload": TEXT, "payloadType": TEXT, "signatures": [{"keyid": HEX, "sig": TEXT}]}
SCOPE = {"targets?": [TEXT], "requests?": [{"stop", "resume", "approve", "reject", "agents", "policies", "conduct", "propose"}]}
FIRST_ROOT = {"v": {1}, "cluster": {"0" * 64}, "epoch": {1}, "prev": {"0" * 64},
              "replicas": [{"keyid": HEX, "ed25519": HEX, "owner": TEXT, "address?": TEXT, "api?": TEXT}], "owners": [{"name": TEXT, "ed25519": HEX}],
              "operators": [{"name": "[A-Za-z0-9._/:@-]{1,64}", "ed25519": HEX, "owner": TEXT, "scope?": SCOPE}], "owner_threshold": U32, "genesis": HEX, "not_after": U64}
LATER_ROOT = FIRST_ROOT | {"v": {2}, "cluster": HEX, "epoch": range(2, 2**64), "prev": HEX, "rules": U32, "standby?": {"on"},
                           "replicas": [{"keyid": HEX, "ed25519": HEX, "owner": TEXT, "address": TEXT, "api?": TEXT}],
                           "protocol?": {"chained-hotstuff", "pbft"},
                           "parameters?": {"window?": U64, "series_limit?": U32, "checkpoint_interval?": U64},
                           "recovery?": {"height": U64, "state": HEX, "chunks": U32, "bytes": U64}}
ORDER = ("v cluster epoch replicas owners operators owner_threshold genesis not_after prev rules protocol parameters recovery standby "
         "keyid name ed25519 owner address api scope targets requests window series_limit checkpoint_interval height state chunks bytes").split()  # of the fields in a later root
HEAD = {"v": {1}, "shard": U16, "number": U64, "time": U64, "log_size": U64, "log_root": HEX,
        "targets": [{"target": NAME, "seq": U64, "plan": HEX, "mode": {"act", "waiting", "hold", "revoked"}}]}
HEAD_OF_RULES_3 = HEAD | {"roster": HEX, "stale_after": U64}
VERIFY = {"series": TEXT, "op": {"at_most", "at_least", "present", "ended"}, "by": U64, "else": {"finding"}, "value": {"value": I64, "scale": U32, "unit": TEXT}}
PLAN = {"v": {1}, "target": NAME, "seq": U64, "prev": HEX, "issued_at": U64, "not_before": U64, "expires_at": U64, "desired": STATE,
        "preconditions": {"state": STATE}, "limits": LIMITS, "verify": VERIFY, "rollback": STATE, "evidence": HEX, "policy": HEX,
        "on_stale": {"hold", "rollback"}, "risk": {"low", "medium", "high"},
        "reason": {"threshold", "absence", "capacity", "detector", "expression", "fallback", "rollback", "proposal"}}
CHANGE = {"target": NAME, "from": STATE, "to": STATE, "reason": r"[^\x00-\x1f\x7f-\x9f]+", "hold?": U64, "finding?": TEXT}
PROPOSAL = {"v": {1}, "cluster": HEX, "epoch": U64, "counter": U64, "expires_at": U64, "request": {"kind": {"proposal"}, "action": {"submit": CHANGE}}}
def need(holds, why):
    if not holds: raise ValueError(why)
def fits(value, shape):
    if isinstance(shape, dict):
        fields = isinstance(value, dict) and {k.rstrip("?"): one for k, one in shape.items() if k[-1] != "?" or k[:-1] in value}
        return isinstance(value, dict) and value.keys() == fields.keys() and all(fits(value[k], fields[k]) for k in fields)
    if isinstance(shape, list): return isinstance(value, list) and all(fits(item, shape[0]) for item in value)
    if isinstance(shape, tuple): return any(fits(value, one) for one in shape)
    if isinstance(shape, str): return isinstance(value, str) and re.fullmatch(shape, value) and value.encode() is not None
    if isinstance(shape, range): return type(value) is int and value in shape  # a text would be looked for one number at a time
    return type(value) in ((str, int) if isinstance(shape, set) else (int,)) and value in shape
def parse(data, shape, what):
    def once(pairs): return need(len(dict(pairs)) == len(pairs), f"{what}: a field stands twice") or dict(pairs)
    def never(text): raise ValueError(f"{what}: {text} is no integer")
    def integer(text): return never(text) if text == "-0" else int(text)
    value = json.loads(data.decode("utf-8"), object_pairs_hook=once, parse_float=never, parse_constant=never, parse_int=integer)
    return need(fits(value, shape), f"{what}: its fields are not those of the format") or value
def unbase64(text):
    return need(base64.b64encode(data := base64.b64decode(text, validate=True)).decode() == text, "base64 is not canonical") or data
def key(raw):
    y = int.from_bytes(raw, "little") % 2**255
    x_squared = (y * y - 1) * pow(D * y * y + 1, -1, P)  # the curve is -x^2 + y^2 = 1 + D x^2 y^2
    need(y < P and y not in SMALL_ORDER and pow(x_squared, (P - 1) // 2, P) == 1, "a key is no point, weak or not canonical")
    return Ed25519PublicKey.from_public_bytes(raw)
def opened(path, kind):
    data, document_type = open(path, "rb").read(2**20), f"application/vnd.quorate.{kind}.v1+json"
    data = data.decode("utf-16" if data[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig").encode()
    need(len(data) <= 64 * 1024 // 3 * 4 + 32 * 1024, f"{kind}: too large")
    envelope = parse(data, ENVELOPE, f"{kind}: envelope")
    body, signatures = unbase64(envelope["payload"]), [(one["keyid"], unbase64(one["sig"])) for one in envelope["signatures"]]
    need(envelope["payloadType"] == document_type and len(body) <= 64 * 1024, f"{kind}: too large or of another type")
    return body, signatures, f"DSSEv1 {len(document_type)} {document_type} {len(body)} ".encode() + body
def signed(kind, signatures, message, keys, threshold):
    ids = [keyid for keyid, _ in signatures]
    need(ids == sorted(set(ids)) and set(ids) <= set(keys), f"{kind}: signers are unknown, twice or not in order")
    for keyid, signature in signatures:  # OpenSSL, which does the rest, accepts an R of small order
        need(len(signature) == 64 and int.from_bytes(signature[:32], "little") % 2**255 % P not in SMALL_ORDER, f"{kind}: R has a small order")
        keys[keyid].verify(signature, message)
    need(len(ids) >= threshold >= 1, f"{kind}: {len(ids)} of at least {threshold} signatures")
def digest(data): return hashlib.sha256(data).hexdigest()
def canonical(root):
    def ordered(value):
        if isinstance(value, dict): return {k: ordered(value[k]) for k in ORDER if k in value}
        return [ordered(one) for one in value] if isinstance(value, list) else value
    return json.dumps(ordered(root), separators=(",", ":"), ensure_ascii=False).encode()
def read_root(path):
    body, signatures, message = opened(path, "root")
    root = parse(body, (FIRST_ROOT, LATER_ROOT), "root")
    need(root["v"] > 1 or all(("address" in one) == ("api" in one) for one in root["replicas"]), "root: a first root has addresses only with API addresses")
    need(root.get("parameters") != {}, "root: its parameters are empty")
    owners, replicas, operators = ([bytes.fromhex(one["ed25519"]) for one in root[role]] for role in ("owners", "replicas", "operators"))
    names, n = {one["name"] for one in root["owners"]}, len(replicas)
    need(len(set(owners + replicas + operators)) == len(owners) + n + len(operators) and len(names) == len(owners) >= root["owner_threshold"] and n <= 100, "root: a key or name stands twice")
    need(all(one["keyid"] == digest(raw) and one["owner"] in names for one, raw in zip(root["replicas"], replicas)), "root: a wrong keyid or owner")
    need(len({one["name"] for one in root["operators"]}) == len([key(raw) for raw in operators]) <= 64, "root: too many operators, or two of one name")
    need(all(one["owner"] in names for one in root["operators"]), "root: an operator of nobody")
    owners, replicas = ({digest(raw): key(raw) for raw in keys} for keys in (owners, replicas))
    # A later root also has signatures of the owners and replicas before it, who are not known here.
    signed("root", [one for one in signatures if root["v"] == 1 or one[0] in owners], message, owners, root["owner_threshold"])
    return root | {"cluster": digest(body) if root["v"] == 1 else root["cluster"], "digest": digest(body if root["v"] == 1 else canonical(root)), "owners": owners,
                   "addresses": [one.get("address") for one in root["replicas"]], "replicas": replicas, "signatures": signatures, "message": message}
def read_chain(pinned_file, other_files):
    pinned, others = read_root(pinned_file), [read_root(path) for path in other_files]
    roots = sorted({root["digest"]: root for root in others + [pinned]}.values(), key=lambda root: root["epoch"])
    for old, new in zip(roots, roots[1:]):
        follows = (new["epoch"], new["prev"], new["cluster"], new["genesis"]) == (old["epoch"] + 1, old["digest"], old["cluster"], old["genesis"])
        need(follows, f"root: that of epoch {new['epoch']} does not follow that of epoch {old['epoch']}")
        if new["epoch"] > pinned["epoch"]:  # up to the pinned root, the digests prove the chain
            ports = [re.fullmatch(r"(?=.{3,260}$)[A-Za-z0-9.:\[\]_-]+:([0-9]+)", address) for address in new["addresses"]]
            need(all(port and 0 < int(port[1]) < 2**16 for port in ports), "root: an address is not HOST:PORT")
            signed("root", new["signatures"], new["message"], old["owners"] | old["replicas"] | new["owners"], 1)
            signed("root", [one for one in new["signatures"] if one[0] in old["owners"]], new["message"], old["owners"], old["owner_threshold"])
    return {root["epoch"]: root for root in roots}
def find_request(path, wanted):
    """Returns the body, the signatures and the signed message of the request whose body has the digest `wanted`."""
    data = open(path, "rb").read()
    text = data.decode("utf-16" if data[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig").strip()
    for line in re.split(r"(?<=\})\s*\n(?=\{)", text):  # one envelope in any layout, or one on each line
        envelope = parse(line.encode(), ENVELOPE, "proposal: envelope")
        if digest(body := unbase64(envelope["payload"])) != wanted: continue
        kind = envelope["payloadType"]
        covered = {"application/vnd.quorate.operator-request.v1+json": body, "application/vnd.quorate.operator-request-by-digest.v1+json": wanted.encode()}.get(kind)
        need(covered and len(body) <= 64 * 1024, "proposal: too large or of another type")
        return body, [(one["keyid"], unbase64(one["sig"])) for one in envelope["signatures"]], f"DSSEv1 {len(kind)} {kind} {len(covered)} ".encode() + covered
    raise ValueError(f"proposal: {path} has no request with the digest {wanted}, which the plan names")
def check_proposal(plan, roots, path, proposer_keys):
    """Checks that the plan applies or undoes a signed proposal, and returns a line that describes the proposal."""
    need(plan["reason"] in ("proposal", "rollback"), f"plan: its reason is {plan['reason']}, so it does not come from a proposal")
    body, signatures, message = find_request(path, plan["policy"])
    request = parse(body, PROPOSAL, "proposal")
    change = request["request"]["action"]["submit"]
    need(change["reason"].strip(" ") and len(change["reason"].encode()) <= 256, "proposal: its reason is empty or too long")
    need(request["cluster"] == plan["cluster"] and request["epoch"] <= plan["epoch"], "proposal: it is of another cluster, or of a later epoch than the plan")
    need(request["epoch"] in roots, f"proposal: it is of epoch {request['epoch']}: add each root from that one on with --next-root")
    need(all(re.fullmatch(HEX, one) for one in proposer_keys), "--proposer-key: expected 64 lower-case hexadecimal digits, as in the key's .pub file")
    authors = {digest(bytes.fromhex(one["ed25519"])): one for one in [{"ed25519": raw} for raw in proposer_keys] + roots[request["epoch"]]["operators"]}
    need(len(signatures) == 1, "proposal: it must have exactly one signature")
    need(author := authors.get(keyid := signatures[0][0]), f"proposal: its signer {keyid} is not an operator: if it is a proposer, pass its public key with --proposer-key")
    signed("proposal", signatures, message, {keyid: key(bytes.fromhex(author["ed25519"]))}, 1)
    scope = {"requests": ["propose"], "targets": ["*"]} | author.get("scope", {})
    is_covered = any(fnmatch.fnmatchcase(change["target"], pattern) for pattern in scope["targets"])  # `*` is the only special character that a pattern can have
    need("propose" in scope["requests"] and is_covered, "proposal: the operator's scope does not allow it")
    verb, old, new = ("applies", change["from"], change["to"]) if plan["reason"] == "proposal" else ("undoes", change["to"], change["from"])
    need((plan["target"], plan["preconditions"]["state"], plan["desired"]) == (change["target"], old, new), "proposal: its target or states are not those of the plan")
    signer = f"operator {author['name']}" if "name" in author else f"proposer key {author['ed25519']}"
    return f"\n  it {verb} proposal {plan['policy'][:12]}, signed by {signer}, with the untrusted reason {json.dumps(change['reason'])}"
def main(other_roots, proposal_files, proposer_keys, root_file, plan_file, head_file=None):
    roots = read_chain(root_file, other_roots)
    def certified(path, kind, *shapes):
        body, signatures, message = opened(path, kind)
        document = parse(body, tuple(shape | {"cluster": {roots[min(roots)]["cluster"]}, "epoch": U64} for shape in shapes), kind)
        need(document["epoch"] in roots, f"{kind}: it is of epoch {document['epoch']}: add each root up to that one with --next-root")
        n = len(keys := roots[document["epoch"]]["replicas"])
        signed(kind, signatures, message, keys, quorum := (n + (n - 1) // 3) // 2 + 1)
        return document, digest(body), len(signatures), n, quorum
    plan, plan_digest, count, n, quorum = certified(plan_file, "plan", PLAN)
    need(plan["issued_at"] <= plan["not_before"] <= plan["expires_at"], "plan: its times contradict each other")
    states, limits = (plan["preconditions"]["state"], plan["desired"], plan["rollback"]), plan["limits"]
    kinds = {"slots": {"slots"}, "switch": {"paused", "running"}, "tasks": {"retried"}, "number": {"number"}, "choice": {"chosen"},
             "notice": {"untold", "told"}}[limits["kind"]]
    need(all(one["kind"] in kinds for one in states), "plan: its states are not of one kind")
    (old, new, back), low, high = (one.get("slots", one.get("value", 0)) for one in states), limits.get("min", 0), limits.get("max", 0)
    need(low <= new <= high and abs(new - old) <= limits.get("max_step", 0) and (back == old or low <= back <= high), "plan: breaks its limits")
    (old, new, back) = states
    need("within" not in limits or old["until"] <= new["after"] < new["until"] <= new["after"] + limits["within"] and back == old, "plan: breaks its limits")
    need("values" not in limits or new["choice"] in limits["values"] and (back == old or back["choice"] in limits["values"]), "plan: breaks its limits")
    need(limits["kind"] != "notice" or new["kind"] == "told" and back == old, "plan: breaks its limits")
    if head_file:
        lines = [one for one in certified(head_file, "head", HEAD, HEAD_OF_RULES_3)[0]["targets"] if one["target"] == plan["target"]]
        need(len(lines) == 1 and (lines[0]["seq"], lines[0]["plan"]) == (plan["seq"], plan_digest), "head: it names another plan")
    origin = "".join(check_proposal(plan, roots, path, proposer_keys) for path in proposal_files)
    print(f"verified: plan {plan['seq']} for {plan['target']}, signed by {count} of {n} replicas ({quorum} needed): {states[0]} -> {states[1]}{origin}")
files, other_roots = sys.argv[1:], []
options = {"--next-root": other_roots, "--proposal": [], "--proposer-key": []}
for flag, values in options.items():
    while flag in files[:-1]: values.append(files.pop(at := files.index(flag)) and files.pop(at))
if len(files) not in (2, 3) or options.keys() & files or options["--proposer-key"] and not options["--proposal"]: sys.exit(print(__doc__, file=sys.stderr) or 2)
try: main(*options.values(), *files)
except Exception as why: sys.exit(print(f"refused: {why or type(why).__name__}", file=sys.stderr) or 4)  # whatever goes wrong, the answer is no
