"""`zlayer env set NAME` gives the sample projects the variables of `docker compose config`, or is refused."""

from pathlib import Path

import pytest
from rig.convert.compose_projects import NAMES, PROJECTS
from rig.convert.inserted_names import CHANGED, WRONG, change_each_name

WITH_NAMES = [name for name in NAMES if any("${" in file.read_text() for file in (PROJECTS / name).glob("*.y*ml"))]
ALL_FORMS = """\
services:
  web:
    image: shop:${TAG:-1}
    env_file: .env
    environment:
      - PLAIN=$BARE and ${BRACED} for $$5
      - DEFAULTS=${UNSET:-a}${EMPTY:-b}${EMPTY-c}${NESTED:-${INNER:-d}/e}
      - ALTERNATIVES=${FLAG:+--flag=${FLAG}} ${BRACED+on}
      - REQUIRED=${BRACED:?set it}
      - MAIL_URL=smtp://${MAIL_USER}:${MAIL_PASSWORD}@mail
      - MAILER_DSN=smtp://${DSN_USER}:${DSN_PASSWORD}@${DSN_HOST:-mail}
      - AUTH_HEADER=Bearer ${HOOK_KEY}
      - FIRST_SECRET=${FIRST}
      - SECOND_SECRET=${SECOND}
      - INDIRECT=${CALLBACK} ${DOMAIN}
      - DB_DSN=postgres://${DB_USER}:${DB_PASSWORD}@db/shop
  db:
    image: postgres:17
    environment: {POSTGRES_USER: $DB_USER, POSTGRES_PASSWORD: $DB_PASSWORD}
  cache:
    image: redis:7
    command: redis-server --requirepass ${CACHE_PASSWORD}
    environment: {CACHE_URL: "redis://:${CACHE_PASSWORD}@cache"}
"""
DOTENV = """\
BARE=a
BRACED=b
EMPTY=
MAIL_USER=shop
MAIL_PASSWORD=p%40ss-1182
DSN_USER=mailer
DSN_PASSWORD=weak
HOOK_KEY=hook-5521
FIRST=same-value-77
SECOND=same-value-77
DOMAIN=shop.test
CALLBACK=https://$DOMAIN/cb
DB_USER=shop
DB_PASSWORD=moss-7120
CACHE_PASSWORD=fern-3310
"""


@pytest.mark.parametrize("name", WITH_NAMES)
def test_each_name_of_a_sample_changes_as_with_docker_compose(name: str) -> None:
    assert [outcome for outcome in change_each_name(PROJECTS / name) if outcome.kind == WRONG] == []


def test_all_forms_change_but_an_image_and_a_database_setting(tmp_path: Path) -> None:
    (folder := tmp_path / "shop").mkdir()
    (folder / "compose.yaml").write_text(ALL_FORMS)
    (folder / ".env").write_text(DOTENV)
    outcomes = change_each_name(folder)
    assert len(outcomes) == 21
    assert [one.name for one in outcomes if one.kind != CHANGED] == ["DB_USER", "TAG"], outcomes
    assert all(one.kind == CHANGED or one.kind.startswith("refused") for one in outcomes), outcomes
