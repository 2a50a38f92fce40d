"""An owner's mistakes, and the properties that must hold after them. They run on real and on simulated nodes."""
