"""Functions that build the components of a node's engine, layer by layer."""
