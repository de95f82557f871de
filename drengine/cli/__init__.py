"""Run the commands that people type: read arguments, call the rest of the program, print.

`main` is the entry point, and its `COMMANDS` names the module of each command. `layout` arranges
rows and tables, `output` prints, and `asking` prompts.

    recover/     recover; `answers` asks for gates and the security domain if there is no kit
    kit/         init, join, people
    check/       scan, check, recovery-plan
    runs/        plan, run, resume, status, journal
    decisions/   approve, deliver, pause, cancel, skip, note
    custodians/  the prompts of a ceremony, which approve and ceremony share
    evidence/    report, verify, evidence, inventory, actions
    runbooks/    runbooks, new, validate, explain
    ceremony/, fleet/, lab/
                 the command groups of these names; also ready and drill

May import every package. Only this package imports click and rich.
"""
