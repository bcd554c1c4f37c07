"""Process jobs in micro-batches, from delivery to acknowledgement.

`intake` queues a delivery, `scheduling` forms the batches, and `pipeline` takes each through the steps. Begin with
`pipeline`, and with `job`, which is the record that the steps share.
"""
