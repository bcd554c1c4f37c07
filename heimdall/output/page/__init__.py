"""The HTML report of `--map`: a self-contained file with maps and diagnostic plots."""
