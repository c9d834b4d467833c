"""Real applications on zlayer, judged by their own clients: `make test-apps`."""
