"""Which files of a folder a static site publishes, its rules, and how they get to the node."""
