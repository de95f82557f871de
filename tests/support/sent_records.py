"""The records of a step that has sent a request."""

from drengine.engine.state.records import RecordType as R


def step_records(step, *records):
    return [(kind, {"step": step, **(body[0] if body else {})}) for kind, *body in records]


def sent(step="create-hsm"):
    return step_records(
        step,
        (R.STEP_BEGUN, {"attempt": 1}),
        (R.PROBE_ABSENT,),
        (R.GUARDS_HELD,),
        (R.INTENT, {"action": "hsm.create"}),
    )


def unknown(step="create-hsm"):
    error = {"message": "not known"}
    return [
        *sent(step),
        *step_records(
            step, (R.ANSWER_LOST, {"why": "reset"}), (R.OUTCOME_UNKNOWN, {"error": error})
        ),
    ]
