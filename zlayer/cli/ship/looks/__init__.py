"""What `zlayer ship` observes of the running app, and how it corrects the files that it has written."""
