"""Build images of real applications. Needs root. Usage: PYTHONPATH=tests python3 -m apps.images [NAME...]"""

import argparse
import os
import sys
from pathlib import Path

from apps.images.catalog import IMAGES
from apps.images.layers import BuildError, build, unpack
from apps.images.publish import build_image, write_layout, write_to_registry


def main() -> None:
    """Build the images, and write them in the forms that the options name."""
    parser = argparse.ArgumentParser(prog="python3 -m apps.images", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"default: all of {', '.join(IMAGES)}")
    parser.add_argument("--layout", type=Path, help="write an OCI image layout into this folder")
    parser.add_argument("--registry", type=Path, help="add the images to this storage folder of docker-registry")
    parser.add_argument("--root", type=Path, help="unpack the files of one image into this folder")
    options = parser.parse_args()
    names = options.names or list(IMAGES)
    if unknown := [name for name in names if name not in IMAGES]:
        parser.error(f"no image {', '.join(unknown)}; there are {', '.join(IMAGES)}")
    if options.root and len(names) != 1:
        parser.error("--root needs exactly one NAME")
    os.umask(0o022)
    for name in names:
        build_image(name)
        if options.registry:
            write_to_registry(options.registry, name)
    if options.layout:
        write_layout(options.layout, names)
    for layer in IMAGES[names[0]].layers if options.root else ():
        unpack(build(layer), options.root)


if __name__ == "__main__":
    try:
        main()
    except BuildError as error:
        sys.exit(str(error))
