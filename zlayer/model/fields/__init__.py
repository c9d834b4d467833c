"""What zlayer knows about each field of a service, apart from its syntax."""
