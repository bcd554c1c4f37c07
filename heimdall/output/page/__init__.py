"""The page of `--map`: one HTML file with maps and evidence. It has no scripts, and loads nothing."""
