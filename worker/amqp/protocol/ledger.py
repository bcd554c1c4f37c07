"""Track the unsettled deliveries of a channel, so that one acknowledgement can cover many deliveries."""


class AckLedger:
    """The unsettled delivery tags of one channel.

    `basic.ack` with `multiple` settles all tags up to the given one, so it is sent only once all those jobs are done.
    """

    def __init__(self) -> None:
        self._open: dict[int, bool] = {}  # In order of delivery, which is also the order of tags.

    def __len__(self) -> int:
        return len(self._open)

    def __contains__(self, tag: int) -> bool:
        return tag in self._open

    def deliver(self, tag: int) -> None:
        """Record a new delivery. Tags must be added in increasing order, as a channel delivers them."""
        self._open[tag] = True

    def finish(self, tags: set[int]) -> list[tuple[int, bool]]:
        """Mark deliveries as finished, and work out the fewest acknowledgements that cover them.

        Returns:
            The acknowledgements to send, as (tag, multiple). Tags that are already settled are ignored.
        """
        finished = tags & self._open.keys()
        prefix = None
        while self._open and (first := next(iter(self._open))) in finished:
            prefix = first
            finished.discard(first)
            del self._open[first]
        for tag in finished:
            del self._open[tag]
        return ([] if prefix is None else [(prefix, True)]) + [(tag, False) for tag in sorted(finished)]

    def drop(self, tag: int) -> bool:
        """Remove a tag without acknowledging it. Return False if the tag was already settled."""
        return self._open.pop(tag, False)
