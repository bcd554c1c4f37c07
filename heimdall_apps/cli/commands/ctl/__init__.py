"""`heimdall ctl`: change which model versions serve, and check that the workers apply the change."""
