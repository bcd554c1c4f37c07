"""Read task folders, on a disk or in S3. Each holds one file per receiver, and gives one job."""
