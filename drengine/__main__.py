"""Start the command line with `python -m drengine`."""

from drengine.cli.main import main

main()
