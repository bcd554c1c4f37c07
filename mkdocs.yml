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
      - Handle errors and retries: docs/retries.md
      - Test your application: docs/testing.md
      - Positions in a web application: docs/tutorial-web.md
      - Keep every fix: docs/archive.md
      - Replace the inference service: docs/switching.md
      - Reference:
          - The wire protocol: docs/wire.md
          - SigMF extension: schemas/heimdall.sigmf-ext.md
          - The gateway: docs/gateway.md
          - Errors: docs/errors.md
          - Warnings: docs/warnings.md
          - Python API: docs/api.md
          - Commands: docs/commands.md
          - Glossary: docs/glossary.md
          - Changes: CHANGELOG.md
  - Operating it:
      - Operate a worker: docs/tutorial-operator.md
      - Deploy: docs/deployment.md
      - Roll out a model: docs/rollout.md
      - Runbook: docs/runbook.md
      - Scaling and high availability: docs/scaling.md
      - Batching and overload: docs/batching.md
      - Dead letters: docs/dead-letters.md
      - Receiver health: docs/receiver-health.md
      - Reference:
          - Health checks, tools and logs: docs/operations.md
          - Settings: docs/configuration.md
          - Metrics: docs/metrics.md
          - Roll-out rules: docs/rollout-reference.md
          - Users and permissions: docs/permissions.md
          - Compatibility: docs/compatibility.md
      - What to expect:
          - Reliability: docs/reliability.md
          - Security: docs/security.md
          - Benchmarks: docs/benchmarks.md
  - Bringing a model:
      - From PyTorch to production: docs/tutorial-model.md
      - The model contract: docs/model-contract.md
      - Evaluate a model: docs/evaluation.md
      - Serve a network faster: docs/faster-inference.md
      - Beacons and retraining: docs/beacons.md
      - The demo network and its model: examples/README.md
  - Locating without servers:
      - Recordings to fixes: docs/quickstart.md
      - Diagnose a bad fix: docs/bad-fix.md
      - Timestamps instead of IQ: docs/arrivals.md
      - Receivers without GPS: docs/clocks.md
      - Every transmitter in a band: docs/band.md
      - Live receivers: docs/live.md
      - Tracks: docs/tracks.md
      - Maps: docs/map.md
      - Reference:
          - File formats: docs/formats.md
          - Output formats: docs/outputs.md
          - The built-in model: docs/builtin-model.md
          - Methods: docs/methods.md
  - Contributing:
      - Contribute: CONTRIBUTING.md
      - Architecture: docs/architecture.md
      - Design: docs/design.md
      - Real data: docs/data.md
      - Add a file reader: docs/new-reader.md
      - Cut a release: docs/releasing.md
      - Report a vulnerability: SECURITY.md
