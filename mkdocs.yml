# `make docs` builds this from a copy of the pages; see docs/site.py.
site_name: Heimdall worker
site_description: Radio localisation on a message queue
docs_dir: out/docs/source
site_dir: out/docs/site
use_directory_urls: false # So that it is read from a folder as well.

theme:
  name: material
  font: false # Nothing is fetched from elsewhere.
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: { icon: material/weather-night, name: Dark }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: { icon: material/weather-sunny, name: Light }
  features: [navigation.tabs, navigation.top, toc.follow, content.code.copy, search.highlight]

extra_css: [docs/site.css]

plugins:
  - search # It works only on a served site. The plugin `offline` would mend that with a script from unpkg.com.
  - mkdocstrings:
      handlers:
        python:
          options:
            docstring_style: google
            show_source: false
            show_root_heading: true
            show_root_full_path: false
            members: false # docs/api.py lists them.
            separate_signature: true
            show_signature_annotations: true
            signature_crossrefs: true
            line_length: 80
            docstring_section_style: list

markdown_extensions:
  - admonition
  - attr_list
  - tables
  - toc: { permalink: true }
  - pymdownx.highlight
  - pymdownx.superfences

validation:
  links:
    anchors: warn
    unrecognized_links: warn

nav:
  - Start: README.md
  - Using the service:
      - Call workers from Python: docs/python.md
      - Publish and read results: docs/publishing.md
      - The HTTP gateway: docs/gateway.md
      - Replace the inference service: docs/switching.md
      - Reference:
          - The wire protocol: docs/wire.md
          - SigMF extension: schemas/heimdall.sigmf-ext.md
          - Errors: docs/errors.md
          - Warnings: docs/warnings.md
          - Python API: docs/api.md
          - Commands: docs/commands.md
          - Glossary: docs/glossary.md
          - Changes: CHANGELOG.md
  - Operating it:
      - Operate workers: docs/operations.md
      - Deploy: docs/deployment.md
      - Roll out a model: docs/rollout.md
      - Runbook: docs/runbook.md
      - Scaling and high availability: docs/scaling.md
      - Batching and overload: docs/batching.md
      - Receiver health: docs/receiver-health.md
      - Security and permissions: docs/security.md
      - Reference:
          - Settings: docs/configuration.md
          - Metrics: docs/metrics.md
          - Log events: docs/log-events.md
      - What to expect:
          - Reliability: docs/reliability.md
          - Benchmarks: docs/benchmarks.md
  - Bringing a model:
      - From PyTorch to production: docs/tutorial-model.md
      - The model contract: docs/model-contract.md
      - Evaluate a model, and make it faster: docs/evaluation.md
      - Run a version over stored recordings: docs/stored.md
      - Beacons and retraining: docs/beacons.md
      - The demo network and its model: examples/README.md
  - Locating without servers:
      - Recordings to fixes: docs/quickstart.md
      - Diagnose a bad fix: docs/bad-fix.md
      - Timestamps instead of IQ: docs/arrivals.md
      - Receivers without GPS: docs/clocks.md
      - Every transmitter in a band: docs/band.md
      - Maps and tracks: docs/map.md
      - Reference:
          - Input and output formats: docs/formats.md
          - The built-in model: docs/builtin-model.md
          - Methods: docs/methods.md
  - Contributing:
      - Contribute: CONTRIBUTING.md
      - Architecture: docs/architecture.md
      - Report a vulnerability: SECURITY.md
      - Measurements:
          - Speed: bench/README.md
          - Accuracy: bench/accuracy/README.md
          - Fault scenarios: tests/chaos/README.md
          - Tested systems: deploy/local/matrix/README.md
