"""Programs that measure the position errors and ellipse coverage quoted in the manual."""
