"""MongoDB."""

from zlayer.model.databases.traits import NEW_VALUE, WANTED_VALUE, Account, Traits
from zlayer.model.storage.database_logins import SETTING

_LOGIN = f"""\
{SETTING}exec mongodump --db admin --collection none --archive=/dev/null --authenticationDatabase admin \\
  --username "$(setting MONGO_INITDB_ROOT_USERNAME)" --config /dev/fd/3 3<<end
password: '$(printf %s "${NEW_VALUE}" | sed "s/'/''/g")'
end
"""
_CHANGE = f"""\
{SETTING}ROOT=$(setting MONGO_INITDB_ROOT_USERNAME) exec mongosh --quiet admin --eval \\
  'db.auth(process.env.ROOT, process.env.{NEW_VALUE})
  db.changeUserPassword(process.env.ROOT, process.env.{WANTED_VALUE})'
"""
_ROOT = Account(_LOGIN, _CHANGE, "mongosh -u USER admin", "db.changeUserPassword('USER', passwordPrompt())")

TRAITS = Traits(
    product="MongoDB",
    port=27017,
    images={"mongo": "", "mongodb": ""},
    versions={"mongo": ("MongoDB", "MONGO_VERSION")},
    servers=("mongod",),
    folder="/data/db",
    marker="WiredTiger",
    user_variable="MONGO_INITDB_ROOT_USERNAME",
    accounts={"MONGO_INITDB_ROOT_PASSWORD": _ROOT},
    describe="exec mongod --version",
)
