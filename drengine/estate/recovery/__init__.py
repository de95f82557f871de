"""Convert what earlier releases recorded only as sentences, when it is read.

The patterns in this package must keep matching those releases' words. They are never applied to
what this version records: code that needs a new fact records it as data.
"""
