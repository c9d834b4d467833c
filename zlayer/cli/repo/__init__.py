"""`zlayer repo`: deploys from a repository. `job/` is the program that the server runs for each of them."""
