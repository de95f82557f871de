"""Describe HSMs and their consumers."""
