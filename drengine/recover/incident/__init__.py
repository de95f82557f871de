"""Carry a recovery through its runs, and list, report and seal incidents."""
