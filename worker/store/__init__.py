"""Redis: stored outcomes and their quotas, cached model outputs, and the fleet's figures."""
