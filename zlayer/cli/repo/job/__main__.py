"""Starts the job. Its order comes from the leader, so it has no arguments."""

import sys

from zlayer.cli.repo.job.ship_run import main

sys.exit(main())
