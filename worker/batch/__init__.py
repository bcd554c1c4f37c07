"""Process jobs in micro-batches, from delivery to acknowledgement.

`intake` queues a delivery, `scheduling` forms the batches, and `pipeline` takes each through `admission`, `executor`
and `answers`. `settle` then stores, replies and acknowledges.
"""
