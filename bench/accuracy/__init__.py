"""Programs that measure the errors and ellipses which the manual states."""
