"""The live map: shows workers' results on a web page."""

import warnings

# On import, NiceGUI gives FastAPI two deprecated arguments. A user of the map can do nothing about that.
warnings.filterwarnings("ignore", message="The `(docs|redoc)_url` parameter is deprecated", module=r"nicegui\.")
