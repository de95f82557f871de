"""The quicker decorator gives what Python's own gives."""

import copy
import dataclasses
import importlib
import inspect
import pickle
import pkgutil
from dataclasses import KW_ONLY, FrozenInstanceError, InitVar, field

import pytest

import drengine
from drengine.quick_dataclass import dataclass


@dataclass(frozen=True, slots=True)
class Key:
    name: str
    size: int = 2048
    material: bytes = field(default=b"", repr=False)
    tags: dict = field(default_factory=dict, hash=False)
    _: KW_ONLY
    seen_ms: int = field(default=0, compare=False)


@dataclass(frozen=True, slots=True)
class Nothing:
    pass


@dataclass(frozen=True, slots=True)
class NothingElse:
    pass


def test_a_value_takes_its_defaults_and_a_new_result_of_each_factory():
    first, second = Key("a"), Key("a")
    assert dataclasses.astuple(first) == ("a", 2048, b"", {}, 0)
    assert first.tags is not second.tags


@pytest.mark.parametrize(
    ("given", "named"), [((), {}), (("a", 1, b"", {}, 5), {}), (("a",), {"colour": 1})]
)
def test_wrong_arguments_are_refused_with_the_name_of_the_class(given, named):
    with pytest.raises(TypeError, match=r"Key\.__init__\(\)"):
        Key(*given, **named)


def test_values_are_compared_and_hashed_by_the_fields_that_count():
    assert Key("a", seen_ms=1) == Key("a", seen_ms=2)
    assert Key("a") != Key("a", 3072)
    assert Key("a") != Key("a", tags={"x": 1})
    assert hash(Key("a", seen_ms=1)) == hash(Key("a", tags={"x": 1})) != hash(Key("b"))
    assert Nothing() == Nothing() != NothingElse()


def test_a_hidden_field_is_not_shown():
    assert repr(Key("a", material=b"secret")) == "Key(name='a', size=2048, tags={}, seen_ms=0)"


def test_a_value_cannot_be_changed():
    key = Key("a")
    with pytest.raises(FrozenInstanceError, match="'name'"):
        key.name = "b"
    with pytest.raises(FrozenInstanceError, match="'size'"):
        del key.size
    assert key == Key("a")


@pytest.mark.parametrize("value", [Key("a", 3072, b"x", {"t": 1}, seen_ms=4), Nothing()])
def test_a_value_can_be_replaced_copied_and_pickled(value):
    unpickled = pickle.loads(pickle.dumps(value))  # noqa: S301 - just pickled
    for other in (dataclasses.replace(value), copy.copy(value), copy.deepcopy(value), unpickled):
        assert (other, dataclasses.asdict(other)) == (value, dataclasses.asdict(value))


@pytest.mark.parametrize("decorator", [dataclass, dataclasses.dataclass])
def test_a_subclass_is_made_with_either_decorator(decorator):
    @decorator(frozen=True, slots=True)
    class Versioned(Key):
        version: str = ""

    assert Versioned("a", version="1") == Versioned("a", version="1") != Versioned("a")


def test_a_copy_of_a_subclass_without_slots_has_all_fields():
    @dataclasses.dataclass(frozen=True)
    class Versioned(Key):
        version: int = 0

    assert copy.deepcopy(Versioned("a", version=7)).version == 7


def test_a_class_with_more_than_ordinary_fields_gets_all_of_it():
    class Checked:
        __slots__ = ()

        def __post_init__(self):
            raise ValueError("checked")

    @dataclass(frozen=True, slots=True)
    class Inherits(Checked):
        name: str

    @dataclass(frozen=True, slots=True)
    class Hides:
        count: int = field(init=False, default=3)

    @dataclass(frozen=True, slots=True)
    class Passes:
        seed: InitVar[int]

    with pytest.raises(ValueError, match="checked"):
        Inherits("a")
    assert (_parameters(Hides), Hides().count) == ([], 3)
    assert dataclasses.astuple(Passes(1)) == ()


def test_every_value_of_the_package_takes_the_parameters_that_python_would_give_it():
    found = pkgutil.walk_packages(drengine.__path__, "drengine.")
    modules = [importlib.import_module(each.name) for each in found if "__main__" not in each.name]
    kinds = {
        kind
        for module in modules
        for kind in vars(module).values()
        if isinstance(kind, type) and dataclasses.is_dataclass(kind)
    }
    assert len(kinds) > 300
    for kind in kinds:
        fields = [(each.name, each.type, copy.copy(each)) for each in dataclasses.fields(kind)]
        assert _parameters(kind) == _parameters(dataclasses.make_dataclass("Twin", fields)), kind


def _parameters(kind):
    found = inspect.signature(kind).parameters.values()
    return [(each.name, each.kind, each.default is each.empty) for each in found]
