"""The daily check of an estate that has a kit."""
