"""Whole incidents, played by people who know only what drengine shows them."""
