"""`make matrix`: run the demo, the tests and the cluster fault scenarios on several Debian releases."""
