"""From a job to its result. The worker and `heimdall locate --local` share this code.

In the order of a job: `parsing` reads its message, `run_plan` divides its items into `runs`, `features` computes what
the `contract` asks for, `runner` calls the `model`, `fixes` reads the outputs and has their `quality` assessed, and
`results` writes the JSON.
"""
