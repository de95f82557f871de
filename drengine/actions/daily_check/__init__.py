"""Check readiness, rehearse on a copy, practise on a small HSM, and clean up afterwards."""
