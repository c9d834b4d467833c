"""Container images of real applications, built from Debian, conda-forge, PyPI and npm."""
