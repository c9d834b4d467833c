"""A whole app on a real node, and the incidents that happen to it."""
