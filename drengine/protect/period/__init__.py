"""Read the report of a period from this machine and the kit. `evidence/period` defines it.

read          the whole report
read_events   the events, one at a time; also for `trends`
drills        the results that this machine's drills have left
checks        the results of the daily checks
package       the signed file for an auditor
coverage      the controls that all events support, for `coverage`
"""
