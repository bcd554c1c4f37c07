"""Redis: stored outcomes and their quotas, cached model outputs, trial records, and the fleet's figures."""
