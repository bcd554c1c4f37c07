"""`heimdall publish`: cut recordings into windows, and publish each as a job."""
