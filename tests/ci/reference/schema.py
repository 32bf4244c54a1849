"""Derives the tables and keys of a TOML file from the serde declarations that parse it."""

import re
from dataclasses import dataclass, field

import rust
from layout import SourceError, code_list
from rig import REPOSITORY

# The types that are neither a derived struct nor a plain enum, as a user writes them.
SCALARS = {
    **dict.fromkeys(["String", "ShortName", "SourceId", "TargetId", "TargetName"], "string"),
    **dict.fromkeys(["u32", "u64", "i32", "NonZeroU16", "NonZeroU32", "NonZeroU64"], "integer"),
    **dict.fromkeys(["NamesText", "StringOrList"], "string or list"),
    **dict.fromkeys(["RowText", "TargetLabels"], "table"),
    "AttributeLiteral": "value",
    "bool": "boolean",
    "Decimal": "number",
    "DurationText": "duration",
    "KeyText": "public key",
    "LimitText": "integer or formula",
    "MissingText": "number or string",
    "PageLinks": "list of pairs",
    "PathBuf": "path",
    "SilenceLimit": "number or duration",
    "SocketAddr": "address",
    "Value": "string or date",
}
# The crates that declare the values of keys. A file's own crate is searched first.
SHARED_CRATES = ("src/engines/reader", "src/documents", "src/paging/io", "src/runtime", "src/types")


@dataclass(eq=False)
class Key:
    name: str
    is_required: bool
    # The containers around the value, from the outside: "list" or "map".
    containers: list[str]
    value: "Table | str"
    description: str = ""
    # The value in the example file.
    example: str = ""


@dataclass(eq=False)
class Table:
    """The keys of one struct. Several keys can share a table."""

    keys: dict[str, Key] = field(default_factory=dict)
    # The path at which the example file describes the table.
    home: str | None = None


class SchemaReader:
    def __init__(self, crate: str) -> None:
        self.tables: dict[str, Table] = {}
        self.declarations: dict[str, list[rust.Declaration]] = {}
        for directory in (*SHARED_CRATES, crate):
            paths = sorted((REPOSITORY / directory).rglob("*.rs"))
            texts = (path.read_text(encoding="utf-8") for path in paths)
            found = [it for text in texts for it in rust.declarations(text) if "Deserialize" in it.attributes]
            self.declarations |= {it.name: [same for same in found if same.name == it.name] for it in found}

    def table(self, name: str) -> Table:
        if name not in self.tables:
            struct = self.declaration(name)
            options = re.findall(r"#\[serde\((.*)\)\]", struct.attributes)
            if not re.fullmatch(rf"deny_unknown_fields(, expecting = {rust.STRING})?", " ".join(options)):
                raise SourceError(f"{name} must have `deny_unknown_fields`, and no other serde option")
            fields = rust.members(name, struct.body, r"(?:pub\S* )?(?P<name>\w+): (?P<type>.+),\n")
            self.tables[name] = Table({key.name: key for key in map(self.key, fields)})
        return self.tables[name]

    def declaration(self, name: str) -> rust.Declaration:
        found = self.declarations.get(name, [])
        if len(found) != 1:
            raise SourceError(f"found {len(found)} declarations of {name}; see SCALARS in {__file__}")
        return found[0]

    def key(self, member: re.Match[str]) -> Key:
        name = member["name"]
        is_required = not member["type"].startswith("Option<")
        for option in re.findall(r"#\[serde\((.*)\)\]", member["preamble"]):
            if option == "default":
                is_required = False
            elif renamed := re.fullmatch(r'rename = "(\w+)"', option):
                name = renamed[1]
            else:
                raise SourceError(f"cannot describe the serde option `{option}` of the key {name}")
        containers = []
        inner = member["type"]
        while generic := re.fullmatch(r"(Option|Spanned|Vec|BTreeSet|BTreeMap)<(.*)>", inner):
            inner = generic[2]
            if generic[1] == "BTreeMap":
                containers.append("map")
                inner = inner.split(", ", 1)[1]
            elif generic[1] in ("Vec", "BTreeSet"):
                containers.append("list")
        return Key(name, is_required, containers, self.value(inner.split("::")[-1]))

    def value(self, name: str) -> Table | str:
        if name in SCALARS:
            return SCALARS[name]
        declared = self.declaration(name)
        if declared.is_struct:
            return self.table(name)
        return code_list(variant.name for variant in rust.variants(declared))
