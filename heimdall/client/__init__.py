"""What a user's program calls: the clients of a queue of workers, and locating in one's own process.

`asynchronous` and `blocking` are the clients, and `local` is their counterpart without a broker. All of them run
the `steps`.
"""
