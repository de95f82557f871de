"""Hold the ceremony that a run requests, through the kit or by offline transfer of files."""
