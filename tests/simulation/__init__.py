"""A fleet of workers on virtual time. Their code is real, from the consumers to the acknowledgement."""
