"""From the jobs of a micro-batch to the model's raw outputs."""
