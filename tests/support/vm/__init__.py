"""A cluster whose node is a guest under qemu."""
