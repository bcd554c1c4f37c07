"""How a model is fed and read: contract, features, session, outputs."""
