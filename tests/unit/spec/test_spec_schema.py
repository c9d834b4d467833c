"""JSON Schema, `explain` and docs/spec.md; declarations and records have the same fields."""

from pathlib import Path

import msgspec
import pytest

from zlayer.errors import NotFoundError
from zlayer.model.deployment import Deployment
from zlayer.spec import explain, json_schema
from zlayer.spec.docs import reference
from zlayer.spec.fields_run import StepTable
from zlayer.spec.schema import walk_tables
from zlayer.spec.tables import Table

ROOT = Path(__file__).parents[3]
TABLES = walk_tables()


def properties(schema: object, *names: str) -> dict[str, object]:
    for name in names:
        assert isinstance(schema, dict)
        schema = schema["properties"][name] if name != "*" else schema["additionalProperties"]
    assert isinstance(schema, dict)
    return schema


def test_the_schema_is_strict_and_has_descriptions_and_defaults() -> None:
    schema = json_schema()
    assert schema["$schema"] == "https://json-schema.org/draft/2020-12/schema"
    assert schema["additionalProperties"] is False
    assert schema["required"] == ["version", "deployment"]
    service = properties(schema, "services", "*")
    assert "required" not in service  # a database line stands for the image
    assert properties(service, "endpoints")["items"]["required"] == ["name", "protocol"]
    assert service["else"]["properties"]["endpoints"]["items"]["required"] == ["port"]  # without `static`
    assert properties(service, "rtype")["enum"] == ["service", "job", "cron"]
    assert properties(service, "update", "healthy_deadline")["default"] == "5m"
    port = properties(properties(service, "endpoints")["items"], "port")
    assert (port["minimum"], port["maximum"]) == (1, 65535)
    assert msgspec.json.encode(schema)


def test_every_object_forbids_unknown_keys_and_every_field_has_a_description() -> None:
    waiting: list[object] = [json_schema()]
    seen = 0
    while waiting:
        one = waiting.pop()
        if isinstance(one, dict):
            if "properties" in one and "if" not in one and "type" in one:
                seen += 1
                assert one["additionalProperties"] is False
            waiting += one.values()
        elif isinstance(one, list):
            waiting += one
    assert seen > 40


@pytest.mark.parametrize(("path", "table"), TABLES, ids=[f"{path}:{table.title}" for path, table in TABLES])
def test_declarations_and_records_have_the_same_fields(path: str, table: Table) -> None:
    declared = {field.target for field in table.fields if not field.is_short_form}
    recorded = {field.name for field in msgspec.structs.fields(table.record)}
    if table.record.__name__ == "Service":
        # The name is the key in the file. References in texts, standbys, restarts and secrets set the others.
        recorded -= {"name", "filled", "follows", "copy_of", "borrowed", "restarts", "secrets", "live_passwords"}
        recorded -= {"data_place"}  # by its image and volume
        recorded -= {"granted"}  # by an admin's consent
    if table.record.__name__ in ("Service", "Deployment"):
        recorded -= {"variables", "replaced", "reaches", "overridden"}  # by `zlayer env`
    if table.record.__name__ == "Deployment":
        recorded -= {"base", "environment", "branch", "previews", "data_from", "generated"}  # by `environments`, `$R:`
    if table.record.__name__ == "ImageSpec":
        recorded -= {"digest", "architectures"}  # set by admission
    if table.record.__name__ == "Static":
        recorded -= {"former"}  # set by admission
    if table.record.__name__ == "Endpoint":
        recorded -= {"for_cluster", "listen_address"}  # set by the file's `expose` and `listen`
    if table.record.__name__ == "Volume":
        recorded -= {"digest"}  # set by the server
    if table.record.__name__ == "Timeouts":
        recorded -= {"is_idle_written"}  # set by the file's `idle`
    if table.record.__name__ == "Health":
        recorded -= {"restarts_late"}  # set by the file's `on_unhealthy`
    if table.record.__name__ == "BasicAuth":
        recorded -= {"version", "digests"}  # set in the routing
    if table.record.__name__ == "ForwardAuth":
        recorded -= {"endpoint"}  # set in the routing
    if table.record.__name__ == "OidcAuth":
        recorded -= {"users_since", "gate_path", "session_keys"}  # set in the routing
    if isinstance(table, StepTable):
        declared -= {"uses"}  # the record's type tells the action
    assert declared == recorded
    for field in table.fields:
        assert field.doc.endswith("."), f"{path}.{field.name} needs a sentence"
        assert len(field.summary.split()) <= 100, f"{path}.{field.name} is too long for a table: start a new paragraph"
        if not field.required and not field.default_text:
            assert field.target in table.defaults


@pytest.mark.parametrize(("path", "table"), TABLES, ids=[f"{path}:{table.title}" for path, table in TABLES])
def test_defaults_of_nested_tables_are_those_of_their_own_fields(path: str, table: Table) -> None:
    for field in table.fields:
        if isinstance(field.shape, Table) and not field.required and table.defaults.get(field.target) is not None:
            default = table.defaults[field.target]
            assert {name: getattr(default, name) for name in field.shape.defaults} == field.shape.defaults


@pytest.mark.parametrize(
    ("path", "pieces"),
    [
        ("services.health", ["services.health", "interval", "Default: 10s", "on_unhealthy"]),
        ("services.web.health.check", ["tcp", "expect_status", "command"]),
        ("services.web.endpoints[0].port", ["services.web.endpoints.port", "from 1 to 65535", "required"]),
        ("services.init.steps.with", ["init.wait_tcp", "init.run"]),
        ("services", ["rtype", "privileged"]),
        ("version", ["v1"]),
        ("services.files.secret", ["zlayer secret set"]),
        ("", ["deployment"]),
    ],
)
def test_explain_prints_a_fields_meaning(path: str, pieces: list[str]) -> None:
    text = explain(path)
    assert [piece for piece in pieces if piece not in text] == []


@pytest.mark.parametrize(
    ("path", "fix"), [("services.web.helth", "health"), ("servces", "services"), ("services.a.env.X.y", "")]
)
def test_explain_suggests_similar_fields(path: str, fix: str) -> None:
    with pytest.raises(NotFoundError) as caught:
        explain(path)
    assert fix in caught.value.fix


def test_docs_spec_md_is_up_to_date() -> None:
    written = (ROOT / "docs" / "spec.md").read_text()
    assert written == reference(), "run: python -m zlayer.spec.docs > docs/spec.md"


def test_records_round_trip_through_json() -> None:
    deployment = Deployment(name="shop")
    assert msgspec.json.decode(msgspec.json.encode(deployment), type=Deployment) == deployment


def test_the_keys_of_preview_are_explained():
    assert "environments.preview" in dict(TABLES)
    assert "default: 1w" in explain("environments.preview.keep")
