"""How a deployment keeps its volumes when `zlayer ship` guesses its file again."""
