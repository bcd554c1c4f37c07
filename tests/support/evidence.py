"""A stand-in for the store of trial records."""


class Evidence(dict):
    """The fleet's shared evidence, in memory."""

    async def update(self, name, change):
        """Change a value, and return the verdict."""
        self[name], verdict = change(self.get(name, b""))
        return verdict
