"""The command line: parses arguments, calls the API through `zlayer.client`, and prints the result.

`main` has the table of commands. Each folder has the commands of one topic and their helpers.
"""

API_OPTIONS = ("socket", "host", "context")  # options that select an API; here because completion starts without click
TYPED_WORDS = "zlayer.typed-words"  # key in `Context.meta`: the command line after the global options
