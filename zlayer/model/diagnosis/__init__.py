"""What is notable about a service, and the advice for it."""
