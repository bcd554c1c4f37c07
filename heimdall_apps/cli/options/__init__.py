"""Options that several commands share, and the rules for combining them."""
