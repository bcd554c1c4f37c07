"""From the user's files and tables to a job.

`files` reads IQ recordings in every supported format, and `timestamps` reads tables of times of arrival.
"""
