"""From raw outputs to outcomes that are stored, sent and acknowledged."""
