"""A worker checks its settings before it takes a run."""


def test_a_worker_refuses_an_unknown_way_to_sign_in(command, monkeypatch):
    monkeypatch.setenv("DRENGINE_AUTH", "managed_identity")
    ended = command("fleet", "worker")
    said = " ".join(ended.err.split())
    assert ended.code == 3
    assert "DRENGINE_AUTH is 'managed_identity', which is not a way to sign in" in said
    assert "azure-cli, environment, managed-identity" in said
