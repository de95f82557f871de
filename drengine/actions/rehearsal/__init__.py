"""Rehearse on a copy of an HSM or practise on a small one, and delete it afterwards."""
