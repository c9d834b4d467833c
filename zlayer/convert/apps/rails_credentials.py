"""Finds out whether the encrypted credentials of a Rails app have the key that signs its cookies and IDs."""

import base64
import re

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from zlayer.convert.apps.project import Project

# Rails takes the first one of each that exists
_CONTENTS = ("config/credentials/production.yml.enc", "config/credentials.yml.enc")
_KEYS = ("config/credentials/production.key", "config/master.key")


def read_master_key(project: Project) -> str:
    """Return the key of the credentials for production, or nothing. Raises InvalidError."""
    return next(filter(None, (project.read(file).strip() for file in _KEYS)), "")


def has_secret_key_base(project: Project, *, is_key_stored: bool) -> bool:
    """Return whether the app will find `secret_key_base` in its credentials. `is_key_stored`: the server has their key,
    which cannot be read back. Raises InvalidError."""
    files, key = project.select(*_CONTENTS), read_master_key(project)
    if not files:
        return False
    try:
        # The format of ActiveSupport::EncryptedFile: AES-128-GCM, around a text in Ruby's Marshal format
        data, nonce, tag = map(base64.b64decode, project.read(files[0]).strip().split("--"))
        text = AESGCM(bytes.fromhex(key)).decrypt(nonce, data + tag, b"")
    except (ValueError, InvalidTag):
        return is_key_stored  # `rails new` writes that entry
    return re.search(rb"(?m)^[^#\n]*secret_key_base: *\S", text) is not None
