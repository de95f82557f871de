"""The worker processes of a campaign."""

import multiprocessing
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor


def forked_pool(jobs: int, initializer: Callable[[], object] | None = None) -> ProcessPoolExecutor:
    """Return a pool of forks; other workers can't find the functions of a package's `__main__`."""
    return ProcessPoolExecutor(jobs, multiprocessing.get_context("fork"), initializer)
