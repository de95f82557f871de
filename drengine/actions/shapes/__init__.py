"""Declare the members of what discoveries and facts return, with a module for each subject.

A shape is a `TypedDict`, so it is stored as the plain JSON that it is. The code that produces it,
the rules that judge it and the code that words it share the type. Nothing checks a shape when a
plan or journal is read: a member that an earlier release didn't write must be `NotRequired`.
"""
