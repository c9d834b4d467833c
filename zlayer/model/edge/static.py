"""Static sites: services whose replicas are zlayer's own file server. Pure."""

import msgspec

SITE_PATH = "/site"  # where the image of a folder has its files
DEFAULT_PORT = 8080
MAX_IMMUTABLE = 64  # ZL_SITE_IMMUTABLE_MAX in csrc/files/site.h
FORMER_SITES = 2
GUARDED_HEADER = "Zlayer-Guarded"  # the proxy tells the file server that the endpoint has `auth`


class FormerSite(msgspec.Struct, frozen=True, kw_only=True):
    """The files that a service had in an earlier revision."""

    image: str
    digest: str
    path: str


class Static(msgspec.Struct, frozen=True, kw_only=True):
    """The files to serve. Exactly one of `folder` and `path` is set."""

    folder: str | None = None  # only in files: the server stores the image that was made of it, and `path`
    include: tuple[str, ...] = ()  # only in files, with `folder`: paths that would be left out, but are published
    path: str | None = None  # a folder of the image
    fallback: str | None = None
    immutable: tuple[str, ...] = ()  # paths in the site
    former: tuple[FormerSite, ...] = ()  # not in the file: newest first. Their files below `immutable` still answer
