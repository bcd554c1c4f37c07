"""Watch folders that receivers write their files to, and group simultaneous recordings into "scenes"."""
