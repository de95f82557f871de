"""Set up a kit and its people: `drengine init`, `join`, `people`."""
