"""What an engine's module declares. Its shell scripts run in the server's container, whose address is their $1."""

import msgspec

NEW_VALUE = "TESTED_PASSWORD"  # the variable with the password to log in with
WANTED_VALUE = "WANTED_PASSWORD"  # the variable with the password that replaces it, which is in no argument and no log


class Account(msgspec.Struct, frozen=True):
    """An account whose password a variable sets."""

    login: str  # a shell script that exits with 0 if NEW_VALUE is the password
    change: str  # a shell script that replaces NEW_VALUE by WANTED_VALUE; STATEMENT stands for `statement`
    client: str  # the command that opens the server's prompt; USER stands for the account
    statement: str  # changes the password
    default_user: str = "USER"


class Traits(msgspec.Struct, frozen=True, kw_only=True):
    """An engine, by the conventions of its official images."""

    product: str
    port: int
    images: dict[str, str]  # the last one or two parts of an image's name → its data folder; empty: `folder`
    versions: dict[str, tuple[str, str]] = {}  # an official image → its product, and the variable with its version
    servers: tuple[str, ...] = ()  # programs that identify the engine, if its folder does not
    folder: str
    owns_folder: bool = False  # no other program keeps its data there
    marker: str = ""  # a file in each data folder
    user_variable: str = ""
    database_variable: str = ""
    accounts: dict[str, Account] = {}  # by the variable with the password; the last one is that of applications
    describe: str  # prints the server's version in its first line
    log_in: str = ""  # opens the application's database with NEW_VALUE
    list_names: str = ""  # prints `user NAME` and `database NAME` for all that the server has
