"""The S3 client behind all of Heimdall's own reads and writes.

boto3 works out where a bucket is and who asks, and aiohttp makes the requests, for a fraction of boto3's CPU time.
"""
