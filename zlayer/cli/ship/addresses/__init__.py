"""The hosts and ports of a deployment file that `zlayer ship` writes."""
