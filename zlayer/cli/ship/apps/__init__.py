"""Apps without a Dockerfile: their files, the first ship, and the checks of later ones."""
